// SPDX-License-Identifier: Apache-2.0
//! AWS credentials, found as the AWS CLI finds them.
//!
//! `signer` signs with them. `chain` chooses their source, and `source` loads from
//! it: through `sts`, `sso`, `process` or `imds`, whose requests pass through `transport`.
//!
//! `aws-config` 1.15 is not used, because it lacks behaviour that users rely on:
//! - It has no IMDSv1, and runs a `credential_process` only in a shell, which the image lacks.
//! - It fails if it cannot write a refreshed single sign-on token to the cache.
//! - It does not trim a token file.

mod chain;
mod imds;
mod process;
mod signer;
mod source;
mod sso;
mod sts;
mod transport;

pub(super) use signer::{AwsAuthenticator, S3Signer};
