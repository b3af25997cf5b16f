// SPDX-License-Identifier: Apache-2.0
//! Instance role credentials from the EC2 instance metadata service (IMDS).
//!
//! Larder uses IMDSv2, and falls back to IMDSv1 if it gets no session token, because container
//! proxies and older IMDS emulators only support IMDSv1. A container beyond the instance's hop
//! limit also gets no token, and its fallback fails if the instance requires IMDSv2. That case has
//! its own error message because it is hard to diagnose.
//!
//! Expired credentials stay in use while the service has no newer ones, because AWS keeps accepting
//! credentials that it is unable to renew.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, StatusCode};
use reqsign_aws_v4::Credential;
use reqsign_core::{Context, Error, ProvideCredential, Result, time::Timestamp};
use serde::Deserialize;

use super::transport::ImdsLimits;
use crate::environment::Environment;
use crate::profile::Profile;

const ADDRESS: &str = "http://169.254.169.254";
const ADDRESS_IPV6: &str = "http://[fd00:ec2::254]";
const ROLES: &str = "/latest/meta-data/iam/security-credentials/";
/// How much longer expired credentials are used when the metadata service has no newer ones.
const EXPIRY_EXTENSION: Duration = Duration::from_secs(600);

/// Provides the credentials of the instance's IAM role.
#[derive(Debug)]
pub(super) struct ImdsProvider {
    address: String,
    limits: ImdsLimits,
    needs_token: bool,
}

/// The credentials document of a role. See "Retrieve security credentials from instance metadata"
/// in the EC2 user guide.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ImdsCredentials {
    access_key_id: String,
    secret_access_key: String,
    token: String,
    expiration: String,
}

impl ProvideCredential for ImdsProvider {
    type Credential = Credential;

    async fn provide_credential(&self, context: &Context) -> Result<Option<Credential>> {
        if is_true(context.env_var("AWS_EC2_METADATA_DISABLED").as_deref()) {
            return Ok(None);
        }
        let token = self.token(context).await;
        if token.is_none() && self.needs_token {
            return Ok(None);
        }
        // If the service does not respond or names no role, assume that this machine has no
        // instance role.
        let Ok(reply) = self.get(context, "", token.as_deref()).await else { return Ok(None) };
        if reply.status() == StatusCode::UNAUTHORIZED && token.is_none() {
            return Err(Error::config_invalid(
                "the instance requires an IMDSv2 token, but the token response does not reach \
                 the container; set the instance's HttpPutResponseHopLimit to 2",
            ));
        }
        let role = String::from_utf8_lossy(reply.body()).trim().to_owned();
        if reply.status() != StatusCode::OK || role.is_empty() {
            return Ok(None);
        }
        let reply = self.get(context, &role, token.as_deref()).await?;
        let document: ImdsCredentials = serde_json::from_slice(reply.body()).map_err(|_| {
            let code = reply.status();
            Error::unexpected(format!("no credentials for the role {role} ({code})"))
                .set_retryable(true)
        })?;
        document.credential().map(Some)
    }
}

impl ImdsCredentials {
    fn credential(self) -> Result<Credential> {
        let mut end: Timestamp = self.expiration.parse()?;
        let now = Timestamp::now();
        if end <= now {
            tracing::warn!("instance credentials have expired and no newer ones are available yet");
            end = now + EXPIRY_EXTENSION;
        }
        Ok(Credential {
            access_key_id: self.access_key_id,
            secret_access_key: self.secret_access_key,
            session_token: Some(self.token),
            expires_in: Some(end),
        })
    }
}

fn is_true(value: Option<&str>) -> bool {
    value.is_some_and(|it| it.eq_ignore_ascii_case("true"))
}

impl ImdsProvider {
    pub(super) fn new(profile: &Profile, environment: &Environment) -> Self {
        let get = |name| profile.setting(environment, name);
        let number = |name| get(name).and_then(|it| it.parse().ok()).unwrap_or(1_u32).max(1);
        let mode = get("ec2_metadata_service_endpoint_mode").unwrap_or_default();
        let usual = if mode.eq_ignore_ascii_case("ipv6") { ADDRESS_IPV6 } else { ADDRESS };
        let address = get("ec2_metadata_service_endpoint").unwrap_or(usual).trim_end_matches('/');
        let timeout = Duration::from_secs(number("metadata_service_timeout").into());
        let limits = ImdsLimits { timeout, attempts: number("metadata_service_num_attempts") };
        let needs_token = is_true(get("ec2_metadata_v1_disabled"));
        Self { address: address.to_owned(), limits, needs_token }
    }

    /// Fetches an IMDSv2 session token, or returns `None` if none is available.
    async fn token(&self, context: &Context) -> Option<String> {
        let request = Request::builder()
            .extension(self.limits)
            .method(Method::PUT)
            .uri(format!("{}/latest/api/token", self.address))
            .header("content-length", "0")
            .header("x-aws-ec2-metadata-token-ttl-seconds", "300")
            .body(Bytes::new());
        let reply = context.http_send(request.ok()?).await.ok()?;
        let is_given = reply.status() == StatusCode::OK;
        is_given.then(|| String::from_utf8_lossy(reply.body()).into_owned())
    }

    async fn get(
        &self,
        context: &Context,
        role: &str,
        token: Option<&str>,
    ) -> Result<http::Response<Bytes>> {
        let mut request =
            Request::builder().extension(self.limits).uri(format!("{}{ROLES}{role}", self.address));
        if let Some(token) = token {
            request = request.header("x-aws-ec2-metadata-token", token);
        }
        let wrong = |_| Error::config_invalid("invalid instance metadata service address");
        context.http_send(request.body(Bytes::new()).map_err(wrong)?).await
    }
}
