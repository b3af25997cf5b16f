// SPDX-License-Identifier: Apache-2.0
//! Refuses a write that asks for server-side encryption if the store would ignore that.
//!
//! Such a store answers 200 and keeps the data in the clear. Its response merely lacks the header,
//! and by then it is too late. So a probe asks for the same encryption of a scratch object first.
//! The client calls the check for each request that creates an object, whoever set the header.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, Method, Response, StatusCode};
use larder_async_trait::async_trait;
use larder_core::{Error, FixedCache, Result, attribute::field};

use super::{
    client::{EncryptionCheck, S3Call, ServerKind},
    store::S3Store,
    xml,
};

/// How long the result of a probe is used.
const VERDICT_LIFETIME: Duration = Duration::from_secs(600);
/// Maximum number of algorithms whose verdicts are remembered.
const ALGORITHMS_MAX: usize = 16;
/// The headers that name an algorithm: for a key that the store has, and for the client's (SSE-C).
const ALGORITHM_HEADERS: [&str; 2] =
    [field::S3_ENCRYPTION, "x-amz-server-side-encryption-customer-algorithm"];
/// The weakest algorithm, in place of which any other will do.
const AES256: &str = "AES256";

/// What the latest probe of each algorithm has found.
#[derive(Debug, Default)]
pub(super) struct EncryptionVerdicts(FixedCache<String, Verdict, ALGORITHMS_MAX>);

#[derive(Debug, Clone, Copy)]
struct Verdict {
    /// `false` also if the store rejects the header.
    is_ignored: bool,
    probed_at: Duration,
}

#[async_trait]
impl EncryptionCheck for S3Store {
    async fn check_encryption(&self, name: &str, asked: &HeaderMap) -> Result<()> {
        let named = |name| Some((name, asked.get(name)?.to_str().ok()?));
        let Some((header, algorithm)) = ALGORITHM_HEADERS.into_iter().find_map(named) else {
            return Ok(());
        };
        // Google encrypts every object, and does not say so in S3's terms.
        let is_google = self.authority().ends_with("storage.googleapis.com");
        if self.is_amazon()
            || self.client.server() == ServerKind::Minio
            || (is_google && header == field::S3_ENCRYPTION && algorithm == AES256)
        {
            return Ok(());
        }
        let is_applied = |response: &HeaderMap| {
            response.get(header).is_some_and(|it| it == algorithm || algorithm == AES256)
        };
        let now = self.client.http.clock().elapsed();
        let probe = async {
            let is_ignored = Box::pin(self.ignores(name, asked, is_applied)).await?;
            Ok::<_, Error>(Verdict { is_ignored, probed_at: now })
        };
        let verdicts = &self.encryption_verdicts.0;
        let wish = format!("{header}: {algorithm}");
        verdicts.remove_if(&wish, |it| it.probed_at + VERDICT_LIFETIME <= now);
        match verdicts.get_or_insert_async(&wish, probe).await?.is_ignored {
            false => Ok(()),
            true => Err(Error::unsupported(format!(
                "the store ignores `{wish}`, and would keep the file without that encryption; \
                 remove the header from the client or from write_headers, or write to another store"
            ))
            .permanent()),
        }
    }
}

impl S3Store {
    /// Probes under the writer's request permit, which may be the mount's last.
    async fn ignores(
        &self,
        name: &str,
        asked: &HeaderMap,
        is_applied: impl Fn(&HeaderMap) -> bool,
    ) -> Result<bool> {
        let headers: Vec<(HeaderName, &str)> =
            asked.iter().filter_map(|(name, it)| Some((name.clone(), it.to_str().ok()?))).collect();
        match self.probe_put(&headers, &is_applied).await {
            Ok(is_confirmed) => Ok(!is_confirmed),
            Err(error) if error.is_transient() => Err(error),
            // Where a scratch object is not allowed, an upload of the writer's object is.
            Err(_) => {
                let response = self.probe_upload(name, asked.clone(), &is_applied).await?;
                if response.status() == StatusCode::FORBIDDEN {
                    let cause = self.error(&response, name);
                    return Err(cause.context("failed to check that the store encrypts"));
                }
                Ok(response.status().is_success() && !is_applied(response.headers()))
            }
        }
    }

    /// Begins an upload of `name`, and returns the response, which names the encryption.
    /// Some stores name it only for a part, so an empty one follows unless `is_enough` accepts that
    /// response. The upload is aborted, and leaves nothing.
    pub(super) async fn probe_upload(
        &self,
        name: &str,
        headers: HeaderMap,
        is_enough: impl Fn(&HeaderMap) -> bool,
    ) -> Result<Response<Bytes>> {
        let call = S3Call::new(Method::POST, Some(name)).query(&[("uploads", "")]);
        let reply = self.request("write", S3Call { headers, is_probe: true, ..call }).await?;
        let Some(id) = xml::parse(reply.body()).ok().and_then(|it| it.find_text("UploadId")) else {
            return Ok(reply);
        };
        let query = [("partNumber", "1"), ("uploadId", id.as_str())];
        let call = |method, query| S3Call::new(method, Some(name)).query(query);
        let reply = match is_enough(reply.headers()) {
            true => Ok(reply),
            false => self.request("write", call(Method::PUT, &query[..])).await,
        };
        self.request("delete", call(Method::DELETE, &query[1..])).await?;
        reply
    }
}
