// SPDX-License-Identifier: Apache-2.0
//! AWS credentials, found as the AWS CLI finds them.
//!
//! `signer` signs with them. `chain` chooses their source, and `source` loads from
//! it: through `sts`, `sso`, `process` or `imds`, whose requests pass through `transport`.
//!
//! `aws-config` would replace at most 1,400 lines, but add 43 crates of 320,000 lines to the build.

mod chain;
mod imds;
mod process;
mod signer;
mod source;
mod sso;
mod sts;
mod transport;

pub(super) use signer::{AwsAuthenticator, S3Signer};
