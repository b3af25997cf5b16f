// SPDX-License-Identifier: Apache-2.0
//! Signature Version 4, with the cached credentials of [`super::chain`].

use std::{sync::Arc, time::SystemTime};

use aws_sigv4::{
    http_request::{
        self, PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest,
        SigningSettings, UriPathNormalizationMode,
    },
    sign::v4::SigningParams,
};
use http::{HeaderValue, header::AUTHORIZATION, request::Parts};
use larder_core::{Clock, Credentials, Error, Result};
use reqsign_aws_v4::Credential;

use crate::{
    environment::Environment,
    http::{
        StoreHttpClient as HttpClient,
        authenticate::Authenticator,
        credentials::{CredentialCache, Secret},
    },
    settings::S3Config,
};

use super::chain::CredentialChain;

/// The header in which a caller may declare the hash of the payload, or its framing.
const CONTENT_SHA256: &str = "x-amz-content-sha256";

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
        if let Some(keys) = self.client_keys {
            self.sign_with(head, &keys.access_key_id, &keys.secret_access_key, None)?;
            return Ok(None);
        }
        let Some(cache) = self.cache() else { return Ok(None) };
        let credential = cache.get().await?;
        let Credential { access_key_id, secret_access_key, session_token, .. } = &*credential;
        self.sign_with(head, access_key_id, secret_access_key, session_token.clone())?;
        Ok(Some(credential))
    }

    fn cache(&self) -> Option<&Arc<CredentialCache<Credential>>> {
        self.signer.0.as_ref().filter(|_| self.client_keys.is_none())
    }
}

impl AwsAuthenticator<'_> {
    /// Fails with `Invalid` if a header is not UTF-8, or the credentials do not fit in a header.
    fn sign_with(
        &self,
        head: &mut Parts,
        key_id: &str,
        secret: &str,
        token: Option<String>,
    ) -> Result<()> {
        let identity =
            aws_credential_types::Credentials::new(key_id, secret, token, None, "larder").into();
        let mut settings = SigningSettings::default();
        // The path is already encoded, and `a/../b` is a key of its own.
        settings.percent_encoding_mode = PercentEncodingMode::Single;
        settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
        settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;
        #[expect(clippy::disallowed_methods, reason = "the store compares it with the real time")]
        let now = SystemTime::now();
        let parameters = SigningParams::builder()
            .identity(&identity)
            .name(self.service)
            .region(self.region)
            .time(now)
            .settings(settings)
            .build();
        let parameters = parameters.map_err(signing_failed)?.into();
        let signed = http_request::sign(signable(head)?, &parameters).map_err(signing_failed)?;
        // `apply_to_request_http1x` would panic on a control character in a key id.
        let (headers, _) = signed.into_parts().0.into_parts();
        for header in headers {
            let mut value = HeaderValue::from_str(header.value()).map_err(signing_failed)?;
            value.set_sensitive(header.sensitive() || header.name() == AUTHORIZATION);
            head.headers.insert(header.name(), value);
        }
        Ok(())
    }
}

fn signable(head: &Parts) -> Result<SignableRequest<'_>> {
    let mut headers = Vec::with_capacity(head.headers.len());
    let mut body = SignableBody::UnsignedPayload;
    for (name, value) in &head.headers {
        let value = str::from_utf8(value.as_bytes())
            .map_err(|_| Error::invalid(format!("the value of the header {name} is not UTF-8")))?;
        if name == CONTENT_SHA256 {
            body = SignableBody::Precomputed(value.to_owned());
        }
        headers.push((name.as_str(), value));
    }
    SignableRequest::new(head.method.as_str(), head.uri.to_string(), headers.into_iter(), body)
        .map_err(signing_failed)
}

fn signing_failed(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::invalid("failed to sign the request").with_source(error)
}

impl Secret for Credential {
    fn identity(&self) -> impl PartialEq {
        (&self.access_key_id, &self.secret_access_key, &self.session_token)
    }
}
