// SPDX-License-Identifier: Apache-2.0
//! Credentials from IAM Identity Center, in exchange for the token that `aws sso login` has cached.
//!
//! The token of an `sso_session` is refreshed before it expires. A refresh may void the previous
//! refresh token, so the result is written to the cache, where the AWS CLI finds it too.

use std::{collections::BTreeMap, fmt::Display, path::PathBuf, time::Duration};

use aws_sdk_sso::types::RoleCredentials;
use larder_atomic_file::{AtomicFile, Durability};
use larder_core::{Error, Result};
use reqsign_aws_v4::Credential;
use reqsign_core::{Context, time::Timestamp};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use serde_json::Value;
use tokio::sync::Mutex;

use crate::{environment::Environment, profile::Profile};

use super::sdk::{ServiceEndpoint, transport_error};

/// The status with which the portal rejects a token.
const UNAUTHORIZED: u16 = 401;
/// How long before its expiry a token is refreshed.
const REFRESH_BEFORE: Duration = Duration::from_secs(900);

/// The tokens that this process has refreshed, for a cache that is read-only. The lock keeps mounts
/// that share a session from refreshing it at the same time.
static REFRESHED: Mutex<BTreeMap<PathBuf, Value>> = Mutex::const_new(BTreeMap::new());

/// The single sign-on settings of a profile.
pub(super) struct SingleSignOn {
    profile: String,
    account_id: String,
    role_name: String,
    cache_file: PathBuf,
    /// The service that exchanges a token for credentials.
    portal: ServiceEndpoint,
    /// The service that refreshes a token. Unset for a profile without `sso_session`.
    oidc: Option<ServiceEndpoint>,
}

impl SingleSignOn {
    /// Returns `None` if the profile does not use single sign-on. `endpoint` locates a service in
    /// a region.
    pub(super) fn new(
        name: &str,
        profile: &Profile,
        environment: &Environment,
        endpoint: impl Fn(&str, &str) -> ServiceEndpoint,
    ) -> Result<Option<Self>, String> {
        if profile.get("sso_account_id").or(profile.get("sso_role_name")).is_none() {
            return Ok(None);
        }
        let get = |setting| {
            let missing = || format!("'{name}' has no {setting}; run `aws configure sso`");
            profile.sso_setting(setting).ok_or_else(missing)
        };
        let session = profile.get("sso_session");
        let region = get("sso_region")?;
        let cached_as = session.unwrap_or(get("sso_start_url")?);
        let file = hex::encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, cached_as.as_bytes()));
        let home = environment.home().ok_or("single sign-on needs a home directory; set HOME")?;
        Ok(Some(Self {
            profile: name.to_owned(),
            role_name: get("sso_role_name")?.to_owned(),
            account_id: get("sso_account_id")?.to_owned(),
            cache_file: home.join(format!(".aws/sso/cache/{file}.json")),
            portal: endpoint("sso", region),
            oidc: session.map(|_| endpoint("sso_oidc", region)),
        }))
    }

    pub(super) async fn load(&self, context: &Context) -> Result<Credential> {
        let token = self.token(context).await?;
        let request = aws_sdk_sso::Client::new(&self.portal.sdk_config(context))
            .get_role_credentials()
            .account_id(&self.account_id)
            .role_name(&self.role_name)
            .set_access_token(text(&token, "accessToken"));
        let reply = Box::pin(request.send()).await.map_err(|error| {
            transport_error(&error).unwrap_or_else(|| match error.raw_response() {
                Some(reply) if reply.status().as_u16() != UNAUTHORIZED => no_role(reply.status()),
                _ => self.needs_login(),
            })
        })?;
        reply.role_credentials.and_then(credential).ok_or_else(|| no_role("no credentials"))
    }

    /// Returns the cache entry of a token that has not expired.
    async fn token(&self, context: &Context) -> Result<Value> {
        let mut refreshed = REFRESHED.lock().await;
        let cached = tokio::fs::read(&self.cache_file).await.map_err(|_| self.needs_login())?;
        let cached: Value = serde_json::from_slice(&cached).unwrap_or_default();
        let own = refreshed.get(&self.cache_file).into_iter();
        let token = own.chain([&cached]).max_by_key(|it| expiry(it)).unwrap_or(&cached).clone();
        let is_valid_for = |time| expiry(&token) > Some(Timestamp::now() + time);
        if is_valid_for(REFRESH_BEFORE) {
            return Ok(token);
        }
        let new = match self.refresh(context, &token).await {
            Err(_) if is_valid_for(Duration::ZERO) => return Ok(token),
            new => new?,
        };
        refreshed.insert(self.cache_file.clone(), new.clone());
        let file = self.cache_file.clone();
        let text = new.to_string();
        let temporary = file.with_extension(std::process::id().to_string());
        let save = move || {
            AtomicFile::new(&file, Durability::SyncFile)
                .private()
                .with_temporary(temporary)
                .write(text)
        };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(save).await {
            tracing::warn!(%error, "cannot cache the refreshed single sign-on token");
        }
        Ok(new)
    }

    /// Returns the cache entry that replaces `token`.
    async fn refresh(&self, context: &Context, token: &Value) -> Result<Value> {
        let oidc = self.oidc.as_ref().ok_or_else(|| self.needs_login())?;
        let refresh_token = text(token, "refreshToken").ok_or_else(|| self.needs_login())?;
        let request = aws_sdk_ssooidc::Client::new(&oidc.sdk_config(context))
            .create_token()
            .grant_type("refresh_token")
            .refresh_token(refresh_token)
            .set_client_id(text(token, "clientId"))
            .set_client_secret(text(token, "clientSecret"));
        let reply = Box::pin(request.send())
            .await
            .map_err(|error| transport_error(&error).unwrap_or_else(|| self.needs_login()))?;
        let access_token = reply.access_token.ok_or_else(|| self.needs_login())?;
        let seconds = u64::try_from(reply.expires_in).map_err(|_| self.needs_login())?;
        let expiry = Timestamp::now() + Duration::from_secs(seconds);
        let mut new = token.clone();
        new["accessToken"] = access_token.into();
        new["expiresAt"] = expiry.format_rfc3339_zulu().into();
        if let Some(refresh_token) = reply.refresh_token {
            new["refreshToken"] = refresh_token.into();
        }
        Ok(new)
    }

    fn needs_login(&self) -> Error {
        let profile = &self.profile;
        Error::denied(format!(
            "no valid session; run `aws sso login --profile {profile}` as this user"
        ))
    }
}

fn credential(keys: RoleCredentials) -> Option<Credential> {
    Some(Credential {
        access_key_id: keys.access_key_id?,
        secret_access_key: keys.secret_access_key?,
        session_token: Some(keys.session_token?),
        expires_in: Some(Timestamp::from_millisecond(keys.expiration).ok()?),
    })
}

fn no_role(cause: impl Display) -> Error {
    Error::denied(format!("{cause}; check the profile's sso_account_id and sso_role_name"))
}

/// Returns a text field of a cache entry.
fn text(token: &Value, name: &str) -> Option<String> {
    token[name].as_str().map(str::to_owned)
}

fn expiry(token: &Value) -> Option<Timestamp> {
    // Early versions of the AWS CLI wrote the time zone's name.
    super::process::timestamp(token["expiresAt"].as_str()?).ok()
}
