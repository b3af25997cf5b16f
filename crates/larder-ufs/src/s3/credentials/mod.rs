// SPDX-License-Identifier: Apache-2.0
//! AWS credentials, found as the AWS CLI finds them.
//!
//! `signer` signs with them. `chain` chooses their source, and `source` loads from it: through
//! `sts`, `sso`, `imds` or `process`. The first three call AWS with `aws-config` and the clients of
//! the AWS SDK, which `sdk` configures to send their requests through `transport`.
//!
//! The chain of `aws-config` 1.15, with its profile provider, is not used, because it differs from
//! botocore's:
//! - It prefers a `credential_process` to the keys in the credentials file, and ignores
//!   `mfa_serial`.
//! - It has no IMDSv1, and runs a `credential_process` only in a shell, which the image lacks.
//! - It fails if it cannot write a refreshed single sign-on token to the cache.
//! - It does not trim a token file.

mod chain;
mod imds;
mod process;
mod sdk;
mod signer;
mod source;
mod sso;
mod sts;
mod transport;

pub(super) use signer::{AwsAuthenticator, S3Signer};
