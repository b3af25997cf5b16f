// SPDX-License-Identifier: Apache-2.0
//! AWS credentials, found as the AWS CLI finds them.
//!
//! `signer` signs with them. `chain` chooses their source, and `source` loads from
//! it: through `sts`, `sso`, `process` or `imds`, whose requests pass through `transport`.
//!
//! The AWS SDK's own chain is not used, because it would add its runtime and three service clients
//! to the build for four requests.

mod chain;
mod imds;
mod process;
mod signer;
mod source;
mod sso;
mod sts;
mod transport;

pub(super) use signer::{AwsAuthenticator, S3Signer};
