// SPDX-License-Identifier: Apache-2.0
//! Refuses a write that asks for server-side encryption if the store would ignore that.
//!
//! Such a store answers 200 and keeps the data in the clear. Its response merely lacks the header,
//! and by then it is too late. So a probe asks for the same encryption of a scratch object first.

use std::time::Duration;

use http::{HeaderMap, HeaderName};
use larder_core::{Error, FixedCache, Result, attribute::field};

use super::{client::ServerKind, store::S3Store};

/// How long the result of a probe is used.
const VERDICT_LIFETIME: Duration = Duration::from_secs(600);
/// Maximum number of algorithms whose verdicts are remembered.
const ALGORITHMS_MAX: usize = 16;

/// What the latest probe of each algorithm has found.
#[derive(Debug, Default)]
pub(super) struct EncryptionVerdicts(FixedCache<String, Verdict, ALGORITHMS_MAX>);

#[derive(Debug, Clone, Copy)]
struct Verdict {
    /// `false` also if the probe has failed: a store that refuses the header does not ignore it.
    is_ignored: bool,
    probed_at: Duration,
}

impl S3Store {
    /// Fails with `Unsupported` if the store ignores the encryption that `headers` ask for. May
    /// probe the store, so the caller must hold no request permit.
    pub(crate) async fn check_encryption(&self, headers: &HeaderMap) -> Result<()> {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let Some(algorithm) = text(field::S3_ENCRYPTION) else { return Ok(()) };
        // Google encrypts every object, and does not say so in S3's terms.
        let is_google = self.authority().ends_with("storage.googleapis.com");
        if self.is_amazon()
            || self.client.server() == ServerKind::Minio
            || (is_google && algorithm == "AES256")
        {
            return Ok(());
        }
        let header = |name| Some((HeaderName::from_static(name), text(name)?));
        let asked =
            Vec::from_iter([field::S3_ENCRYPTION, field::S3_KEY].into_iter().filter_map(header));
        let now = self.client.http.clock().elapsed();
        let probe = async {
            let is_ignored = match self.with_permit(Box::pin(self.probe_put(&asked))).await {
                Ok(response) => !response.contains_key(field::S3_ENCRYPTION),
                Err(error) if error.is_transient() => return Err(error),
                Err(_) => false,
            };
            Ok(Verdict { is_ignored, probed_at: now })
        };
        let verdicts = &self.encryption_verdicts.0;
        verdicts.remove_if(algorithm, |it| it.probed_at + VERDICT_LIFETIME <= now);
        match verdicts.get_or_insert_async(algorithm, probe).await?.is_ignored {
            false => Ok(()),
            true => Err(Error::unsupported(format!(
                "the store ignores {}, and would keep the file unencrypted; remove the header, or \
                 write to another store",
                field::S3_ENCRYPTION
            ))),
        }
    }
}
