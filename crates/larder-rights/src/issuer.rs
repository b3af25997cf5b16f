// SPDX-License-Identifier: Apache-2.0
//! Verifies OpenID Connect tokens, such as those of Kubernetes service accounts.
//!
//! The location of an issuer's public keys comes from the configuration, never from a token.
//! Source: OpenID Connect Discovery 1.0 §4, RFC 7517, RFC 8725.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use jsonwebtoken::{
    AlgorithmFamily, DecodingKey, Validation,
    dangerous::insecure_decode_claims,
    decode, decode_header,
    jwk::{Jwk, JwkSet},
};
use larder_async_trait::async_trait;
use larder_core::{Clock, Error, ErrorKind, Result};
use serde::{Deserialize, de::DeserializeOwned};
use tokio::sync::Mutex;

use crate::{jws, policy::Pattern};

/// How long public keys are cached. A token with an unknown key triggers an earlier refresh.
const KEYS_TTL: Duration = Duration::from_secs(300);
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// How much of an unverified claim an error repeats.
const SHOWN_CHARS_MAX: usize = 256;

/// Fetches an issuer's discovery document and key set.
#[async_trait]
pub trait DocumentFetcher: Debug + Send + Sync {
    /// Fetches an entire document. Implementations must bound the request.
    async fn get(&self, url: &str) -> Result<Vec<u8>>;
}

/// The configuration of a trusted token issuer.
#[derive(Debug)]
pub struct IssuerSettings {
    /// The required `iss` claim.
    pub url: String,
    /// The required `aud` claim.
    pub audience: String,
    /// A local file with the public keys, used instead of fetching them.
    pub jwks_file: Option<PathBuf>,
    /// Where to fetch the public keys, instead of discovering that from `url`.
    pub jwks_url: Option<String>,
    /// Maps patterns for the `sub` claim to the key that matching subjects may assume.
    pub subjects: BTreeMap<String, String>,
}

/// An issuer and its public keys.
#[derive(Debug)]
pub struct Issuer {
    settings: IssuerSettings,
    documents: Arc<dyn DocumentFetcher>,
    clock: Clock,
    keys: Mutex<CachedKeys>,
}

/// An issuer's public keys, which are retained while the issuer is unavailable.
#[derive(Debug, Default)]
struct CachedKeys {
    keys: Vec<Jwk>,
    /// The time of the last attempt to fetch the keys, even if it failed.
    fetched_at: Option<Duration>,
}

#[derive(Deserialize)]
struct JwtClaims {
    iss: String,
    sub: String,
}

#[derive(Deserialize)]
struct OidcDiscovery {
    jwks_uri: String,
}

impl Issuer {
    /// Creates an issuer. Its keys are fetched on first use.
    pub fn new(
        settings: IssuerSettings,
        documents: Arc<dyn DocumentFetcher>,
        clock: Clock,
    ) -> Self {
        jws::install_provider();
        Self { settings, documents, clock, keys: Mutex::default() }
    }

    /// Verifies `token` against the issuers in `all`. Returns the token's subject if that subject
    /// may assume the key named `role`. If several issuers share a URL, the same issuer must accept
    /// both the token and the subject.
    ///
    /// Fails with `Invalid` for a bad token, `Denied` if the subject is not allowed, and
    /// `Unavailable` if there are no public keys.
    pub async fn subject(all: &[Self], token: &str, role: &str) -> Result<String> {
        let (subject, keys) = Self::assumable_keys(all, token, Some(role)).await?;
        match keys.is_empty() {
            false => Ok(subject),
            true => Err(Error::denied(format!(
                "{subject} may not assume {role}; add it to the issuer's subjects"
            ))),
        }
    }

    /// Verifies `token` against the issuers in `all`. Returns its subject, and the keys that the
    /// issuers which accept the token let that subject assume. If `role` is given, no other key is
    /// returned.
    ///
    /// Fails with `Invalid` for a bad token, and `Unavailable` if there are no public keys.
    pub async fn assumable_keys(
        all: &[Self],
        token: &str,
        role: Option<&str>,
    ) -> Result<(String, BTreeSet<String>)> {
        let claimed: JwtClaims = insecure_decode_claims(token).map_err(invalid_token)?;
        let mut keys = BTreeSet::new();
        let mut is_verified = false;
        let mut rejection = None;
        for issuer in all.iter().filter(|it| it.settings.url == claimed.iss) {
            match issuer.verify(token).await {
                Ok(JwtClaims { sub, .. }) => {
                    is_verified = true;
                    keys.extend(issuer.keys_of(&sub).filter(|key| role.is_none_or(|it| it == key)));
                }
                // Keep an earlier issuer's error, because `Invalid` (such as a wrong audience) is
                // the least informative.
                Err(error) if rejection.is_some() && error.kind() == ErrorKind::Invalid => {}
                Err(error) => rejection = Some(error),
            }
        }
        match rejection {
            // The issuer that could not be asked may be the one that names a key.
            Some(error) if keys.is_empty() && error.kind() != ErrorKind::Invalid => Err(error),
            _ if is_verified => Ok((claimed.sub, keys)),
            Some(error) => Err(error),
            None => Err(invalid_token(format_args!(
                "its issuer does not match any configured [[issuer]]; it is {:?}",
                claimed.iss.chars().take(SHOWN_CHARS_MAX).collect::<String>()
            ))),
        }
    }

    fn keys_of(&self, subject: &str) -> impl Iterator<Item = String> {
        let fits = move |pattern: &str, key: &str| {
            Pattern::parse(pattern, key, true).ok().flatten().is_some_and(|it| it.matches(subject))
        };
        let subjects = self.settings.subjects.iter();
        subjects.filter(move |(pattern, key)| fits(pattern, key)).map(|(_, key)| key.clone())
    }

    async fn verify(&self, token: &str) -> Result<JwtClaims> {
        let header = decode_header(token).map_err(invalid_token)?;
        let key = DecodingKey::from_jwk(&self.key(header.kid.as_deref()).await?)
            .map_err(invalid_token)?;
        if key.family() == AlgorithmFamily::Hmac {
            return Err(invalid_token("its signing key is symmetric; a public key is required"));
        }
        let mut validation = Validation::new_for_family(key.family());
        validation.set_audience(&[&self.settings.audience]);
        validation.set_required_spec_claims(&["exp", "aud"]);
        validation.validate_nbf = true;
        Ok(decode(token, &key, &validation).map_err(invalid_token)?.claims)
    }

    async fn key(&self, id: Option<&str>) -> Result<Jwk> {
        let find = |keys: &[Jwk]| {
            keys.iter().find(|it| id.is_none() || it.common.key_id.as_deref() == id).cloned()
        };
        let CachedKeys { keys, fetched_at } = &mut *self.keys.lock().await;
        let ttl = if find(keys).is_some() { KEYS_TTL } else { REFRESH_INTERVAL_MIN };
        if fetched_at.is_none_or(|fetched_at| self.clock.elapsed() >= fetched_at + ttl) {
            match self.fetch().await {
                Ok(set) => *keys = set.keys,
                Err(error) => {
                    tracing::warn!(
                        url = self.settings.url,
                        %error,
                        "failed to fetch the issuer's public keys"
                    )
                }
            }
            *fetched_at = Some(self.clock.elapsed());
        }
        if keys.is_empty() {
            return Err(Error::unavailable(
                "the issuer's public keys are unavailable; see Larder's log for details",
            ));
        }
        find(keys).ok_or_else(|| invalid_token("its signing key is not among the issuer's keys"))
    }

    async fn fetch(&self) -> Result<JwkSet> {
        if let Some(file) = &self.settings.jwks_file {
            let read_error = |error| Error::invalid("jwks_file can't be read").with_source(error);
            return parse(&tokio::fs::read(file).await.map_err(read_error)?);
        }
        if let Some(url) = &self.settings.jwks_url {
            return parse(&self.documents.get(url).await?);
        }
        let url =
            format!("{}/.well-known/openid-configuration", self.settings.url.trim_end_matches('/'));
        let found: OidcDiscovery = parse(&self.documents.get(&url).await?)?;
        parse(&self.documents.get(&found.jwks_uri).await?)
    }
}

fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    serde_json::from_slice(bytes)
        .map_err(|error| Error::invalid("malformed issuer document").with_source(error))
}

fn invalid_token(reason: impl std::fmt::Display) -> Error {
    Error::invalid(format!("invalid token: {reason}"))
}
