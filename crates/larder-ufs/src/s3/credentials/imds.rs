// SPDX-License-Identifier: Apache-2.0
//! Instance role credentials from the EC2 instance metadata service (IMDS).
//!
//! `aws-config` speaks IMDSv2. If it gets no session token, Larder falls back to IMDSv1, which is
//! all that container proxies and older emulators support. A container beyond the instance's hop
//! limit also gets no token, and its fallback fails if the instance requires IMDSv2. That case has
//! its own error message because it is hard to diagnose.
//!
//! Expired credentials stay in use while the service has no newer ones, because AWS keeps accepting
//! credentials that it is unable to renew.

use std::time::Duration;

use aws_config::{
    BehaviorVersion,
    imds::{self, client::error::ImdsError},
    provider_config::ProviderConfig,
};
use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header::CONTENT_LENGTH};
use larder_core::{Error, Result};
use reqsign_aws_v4::Credential;
use reqsign_core::{Context, HttpSend, time::Timestamp};
use serde::Deserialize;

use super::{
    sdk::{Connector, transport_error},
    transport::{CredentialTransport, ImdsLimits, invalid_request, send},
};
use crate::{environment::Environment, http::StoreHttpClient as HttpClient, profile::Profile};

const ADDRESS: &str = "http://169.254.169.254";
const ADDRESS_IPV6: &str = "http://[fd00:ec2::254]";
const ROLES: &str = "/latest/meta-data/iam/security-credentials/";
/// The header with the lifetime of a session token, in its request and in the response.
const TOKEN_TTL_HEADER: &str = "x-aws-ec2-metadata-token-ttl-seconds";
const TOKEN_TTL: Duration = Duration::from_secs(300);
/// The SDK's time limit, which lies above those of the transport.
const SDK_TIMEOUT: Duration = Duration::from_secs(3600);
/// How much longer expired credentials are used when the metadata service has no newer ones.
const EXPIRY_EXTENSION: Duration = Duration::from_secs(600);

/// Provides the credentials of the instance's IAM role.
pub(super) struct ImdsProvider {
    address: String,
    /// Sends requests with the limits that the profile sets for the metadata service.
    context: Context,
    needs_token: bool,
}

/// The version of the protocol in which the service has responded.
enum Protocol {
    V2(imds::Client),
    V1,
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

impl ImdsProvider {
    pub(super) fn new(profile: &Profile, environment: &Environment, http: HttpClient) -> Self {
        let get = |name| profile.setting(environment, name);
        let number = |name| get(name).and_then(|it| it.parse().ok()).unwrap_or(1_u32).max(1);
        let mode = get("ec2_metadata_service_endpoint_mode").unwrap_or_default();
        let usual = if mode.eq_ignore_ascii_case("ipv6") { ADDRESS_IPV6 } else { ADDRESS };
        let address = get("ec2_metadata_service_endpoint").unwrap_or(usual).trim_end_matches('/');
        let timeout = Duration::from_secs(number("metadata_service_timeout").into());
        let limits = ImdsLimits { timeout, attempts: number("metadata_service_num_attempts") };
        let transport = ImdsTransport(CredentialTransport { http, imds: Some(limits) });
        Self {
            address: address.to_owned(),
            context: Context::new().with_http_send(transport),
            needs_token: is_true(get("ec2_metadata_v1_disabled")),
        }
    }

    /// Returns `None` if the service does not respond or names no role: the machine then has no
    /// instance role.
    pub(super) async fn load(&self, environment: &Context) -> Result<Option<Credential>> {
        if is_true(environment.env_var("AWS_EC2_METADATA_DISABLED").as_deref()) {
            return Ok(None);
        }
        let client = self.client()?;
        let (protocol, role) = match client.get(ROLES).await {
            Err(ImdsError::FailedToLoadToken(_)) if !self.needs_token => {
                (Protocol::V1, self.role_without_token().await?)
            }
            reply => (Protocol::V2(client), reply.map(String::from).unwrap_or_default()),
        };
        match role.trim() {
            "" => Ok(None),
            role => self.credentials_of(role, &protocol).await?.credential().map(Some),
        }
    }

    fn client(&self) -> Result<imds::Client> {
        let config = ProviderConfig::empty()
            .with_behavior_version(Some(BehaviorVersion::latest()))
            .with_http_client(Connector(self.context.clone()))
            .with_sleep_impl(aws_smithy_async::rt::sleep::TokioSleep::new());
        let builder = imds::Client::builder().endpoint(&self.address).map_err(invalid_request)?;
        Ok(builder
            .configure(&config)
            .token_ttl(TOKEN_TTL)
            .max_attempts(1)
            .operation_timeout(SDK_TIMEOUT)
            .operation_attempt_timeout(SDK_TIMEOUT)
            .build())
    }

    /// Asks for the role's name with IMDSv1. Returns an empty name if there is no role.
    async fn role_without_token(&self) -> Result<String> {
        let Ok(reply) = send(&self.context, self.request(ROLES)?).await else {
            return Ok(String::new());
        };
        match reply.status() {
            StatusCode::OK => Ok(String::from_utf8_lossy(reply.body()).into_owned()),
            StatusCode::UNAUTHORIZED => Err(Error::denied(
                "the instance requires an IMDSv2 token, but the token response does not reach \
                 the container; set the instance's HttpPutResponseHopLimit to 2",
            )),
            _ => Ok(String::new()),
        }
    }

    async fn credentials_of(&self, role: &str, protocol: &Protocol) -> Result<ImdsCredentials> {
        let path = format!("{ROLES}{role}");
        // This also rejects a name that is no valid path, on which the SDK would panic.
        let request = self.request(&path)?;
        let missing = || Error::unavailable(format!("no credentials for the role {role}"));
        let document = match protocol {
            Protocol::V1 => send(&self.context, request).await?.into_body(),
            Protocol::V2(client) => match client.get(path).await {
                Ok(text) => String::from(text).into(),
                Err(error) => return Err(transport_error(&error).unwrap_or_else(missing)),
            },
        };
        serde_json::from_slice(&document).map_err(|_| missing())
    }

    fn request(&self, path: &str) -> Result<Request<Bytes>> {
        Request::get(format!("{}{path}", self.address)).body(Bytes::new()).map_err(invalid_request)
    }
}

impl ImdsCredentials {
    fn credential(self) -> Result<Credential> {
        let invalid = |_| Error::denied("the Expiration field is not a valid timestamp");
        let mut end: Timestamp = self.expiration.parse().map_err(invalid)?;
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

/// Lets the SDK get a session token from emulators of the service too. Some of those need the
/// length of the empty request, or do not repeat the token's lifetime in their response.
#[derive(Debug)]
struct ImdsTransport(CredentialTransport);

impl HttpSend for ImdsTransport {
    async fn http_send(
        &self,
        mut request: Request<Bytes>,
    ) -> reqsign_core::Result<Response<Bytes>> {
        if request.method() != Method::PUT {
            return self.0.http_send(request).await;
        }
        request.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(0));
        let mut reply = self.0.http_send(request).await?;
        if reply.status() == StatusCode::OK {
            reply.headers_mut().entry(TOKEN_TTL_HEADER).or_insert(TOKEN_TTL.as_secs().into());
        }
        Ok(reply)
    }
}

fn is_true(value: Option<&str>) -> bool {
    value.is_some_and(|it| it.eq_ignore_ascii_case("true"))
}
