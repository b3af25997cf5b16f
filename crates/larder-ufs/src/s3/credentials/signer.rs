// SPDX-License-Identifier: Apache-2.0
//! Signature Version 4, with the cached credentials of [`super::chain`].

use std::sync::{Arc, LazyLock};

use http::{HeaderMap, HeaderValue, request::Parts};
use larder_core::{Clock, Credentials, Error, Result};
use reqsign_aws_v4::{Credential, RequestSigner};
use reqsign_core::{Context, SignRequest, SigningCredential, time::Timestamp};
use reqsign_crypto_rustcrypto::RustCryptoProvider;

use crate::{
    environment::Environment,
    http::{
        StoreHttpClient as HttpClient,
        authenticate::Authenticator,
        credentials::{CredentialCache, RENEW_BEFORE, Secret},
    },
    s3::unicode,
    settings::S3Config,
};

use super::chain::CredentialChain;

/// Signs requests, unless the mount is anonymous.
#[derive(derive_more::Debug)]
#[debug("S3Signer")]
pub(in crate::s3) struct S3Signer(Option<Arc<CredentialCache<Credential>>>);

/// Signs the requests to one service in one region with Signature Version 4. The payload is not
/// signed, because bodies are streamed.
pub(in crate::s3) struct AwsAuthenticator<'a> {
    pub(in crate::s3) signer: &'a S3Signer,
    pub(in crate::s3) service: &'static str,
    pub(in crate::s3) region: &'a str,
    /// An S3 client's credentials, to sign with instead of the mount's.
    pub(in crate::s3) client_keys: Option<&'a Credentials>,
}

impl S3Signer {
    pub(in crate::s3) fn new(
        settings: &S3Config,
        environment: &Environment,
        http: HttpClient,
        clock: Clock,
    ) -> Self {
        if settings.anonymous {
            return Self(None);
        }
        let chain = Arc::new(CredentialChain::new(settings, environment, http));
        Self(Some(CredentialCache::new(chain.files.clone(), clock, move || {
            Arc::clone(&chain).load()
        })))
    }
}

impl Authenticator for AwsAuthenticator<'_> {
    type Credential = Credential;

    async fn sign(&self, head: &mut Parts) -> Result<Option<Arc<Credential>>> {
        let scope = (self.service, self.region);
        if let Some(keys) = self.client_keys {
            return Box::pin(sign_as(keys, head, scope)).await.map(|()| None);
        }
        let Some(cache) = self.cache() else { return Ok(None) };
        let credential = cache.get().await?;
        sign(&credential, head, scope).await?;
        Ok(Some(credential))
    }

    fn cache(&self) -> Option<&Arc<CredentialCache<Credential>>> {
        self.signer.0.as_ref().filter(|_| self.client_keys.is_none())
    }
}

impl Secret for Credential {
    fn identity(&self) -> impl PartialEq {
        (&self.access_key_id, &self.secret_access_key, &self.session_token)
    }
}

/// Signs a request with an S3 client's credentials.
async fn sign_as(keys: &Credentials, parts: &mut Parts, scope: (&str, &str)) -> Result<()> {
    let credential = Credential {
        access_key_id: keys.access_key_id.to_string(),
        secret_access_key: keys.secret_access_key.to_string(),
        ..Credential::default()
    };
    sign(&credential, parts, scope).await
}

async fn sign(
    credential: &Credential,
    parts: &mut Parts,
    (service, region): (&str, &str),
) -> Result<()> {
    static CONTEXT: LazyLock<Context> =
        LazyLock::new(|| Context::new().with_crypto(RustCryptoProvider));
    // reqsign refuses a credential in its last seconds, but the store accepts it.
    let is_ending = !credential.is_valid_at(Timestamp::now() + RENEW_BEFORE);
    let lasting = is_ending.then(|| Credential { expires_in: None, ..credential.clone() });
    let credential = lasting.as_ref().unwrap_or(credential);
    let spaced = collapse_spaces(&mut parts.headers);
    let wide = unicode::take_non_ascii(&mut parts.headers);
    let signed = RequestSigner::new(service, region)
        .sign_request(&CONTEXT, parts, Some(credential), None)
        .await;
    unicode::restore_and_sign(parts, wide, &credential.secret_access_key);
    parts.headers.extend(spaced);
    signed.map_err(|error| {
        let what = "failed to sign the request";
        Error::invalid(what).with_source(error.to_string())
    })
}

/// Collapses runs of spaces in header values, which SigV4 requires and reqsign does not do. Returns
/// the original values, which are restored before sending.
fn collapse_spaces(headers: &mut HeaderMap) -> HeaderMap {
    let mut originals = HeaderMap::new();
    for (name, value) in headers.iter_mut() {
        if !value.as_bytes().windows(2).any(|pair| pair == b"  ") {
            continue;
        }
        let mut bytes = value.as_bytes().to_vec();
        bytes.dedup_by(|a, b| *a == b' ' && *b == b' ');
        if let Ok(collapsed) = HeaderValue::from_bytes(&bytes) {
            originals.insert(name, std::mem::replace(value, collapsed));
        }
    }
    originals
}
