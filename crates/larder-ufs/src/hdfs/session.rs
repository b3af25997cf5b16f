// SPDX-License-Identifier: Apache-2.0
//! Authentication to WebHDFS: a user name, a delegation token, or Kerberos by SPNEGO (RFC 4559).
//!
//! Larder uses Kerberos once a server requests it. The server then sets the `hadoop.auth` cookie,
//! and Larder sends that cookie instead of a Kerberos token until the server rejects it.
//!
//! DataNodes accept neither Kerberos nor the cookie, so the NameNode includes a delegation token
//! when it redirects to one. Larder reuses the first such token for later reads and writes.
//! Otherwise the NameNode would issue a new token for every redirect, and retain each for a day.

use std::{
    collections::HashMap,
    ffi::CString,
    os::unix::ffi::OsStrExt,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use http::{
    HeaderMap, Method, StatusCode,
    header::{SET_COOKIE, WWW_AUTHENTICATE},
    request::Parts,
};
use larder_core::{Error, Random, Result, UnixMillis};
use parking_lot::Mutex;
use tokio::{task::spawn_blocking, time::timeout};

use super::{
    credentials::{self, HadoopCredentials},
    gssapi::{self, GssapiError, Initiator},
    token,
};
use crate::{
    adapter::rest::{self, Reply, RestClient, query},
    environment::Environment,
    http::{OutgoingBody, headers::sanitize},
    settings::S3Config,
};

const KDC_WAIT_MAX: Duration = Duration::from_secs(30);
/// How long an issued token is reused; well below Hadoop's one-day validity without renewal.
const TOKEN_REUSE_MAX: Duration = Duration::from_secs(3600);

/// The identity of a mount, and the cookies and tokens that servers have issued to it.
pub(super) struct HdfsSession {
    rest: RestClient,
    user: Option<String>,
    principal: Option<String>,
    /// The mount's credentials file. It is re-read for every request, because another process
    /// renews it.
    credentials_file: Option<PathBuf>,
    /// The token file of the Hadoop job that started Larder; used if the mount configures no
    /// identity.
    job_tokens: Option<PathBuf>,
    /// The service names by which a delegation token may refer to this HDFS cluster.
    authorities: Vec<String>,
    /// The in-memory ticket cache for a keytab, separate from those of other mounts.
    memory_cache: String,
    /// Whether a server has requested Kerberos.
    is_secured: AtomicBool,
    /// The authentication cookie for each endpoint.
    cookies: Mutex<HashMap<String, String>>,
    issued_token: Mutex<Option<(String, UnixMillis)>>,
    /// Held during GSSAPI calls, so that an unresponsive KDC blocks only one thread.
    kerberos_lock: Arc<tokio::sync::Mutex<()>>,
}

impl HdfsSession {
    pub(super) fn new(
        rest: RestClient,
        authorities: Vec<String>,
        config: &S3Config,
        environment: &Environment,
    ) -> Self {
        let job_tokens = environment
            .first(&["HADOOP_TOKEN_FILE_LOCATION"])
            .filter(|_| config.profile.is_none() && config.credentials_file.is_none());
        Self {
            rest,
            user: environment.first(&["HADOOP_USER_NAME", "USER"]).map(str::to_owned),
            principal: config.profile.clone(),
            credentials_file: config.credentials_file.clone(),
            job_tokens: job_tokens.map(PathBuf::from),
            authorities,
            memory_cache: format!("MEMORY:larder-{:x}", Random::new().next()),
            is_secured: AtomicBool::new(false),
            cookies: Mutex::default(),
            issued_token: Mutex::default(),
            kerberos_lock: Arc::default(),
        }
    }

    /// Sends a request without a body to `endpoint`; `target` is its path and query.
    pub(super) async fn send(&self, method: Method, endpoint: &str, target: &str) -> Result<Reply> {
        if let Some(token) = self.configured_token()? {
            return self.send_with_token(method, endpoint, target, &token).await;
        }
        // Omit the user name once Kerberos is in use, because the NameNode rejects one that differs
        // from the principal's.
        let user = self.user.as_deref().filter(|_| !self.is_secured.load(Relaxed));
        let url = format!("{endpoint}{target}");
        let mut head =
            rest::request_head(method.clone(), &(url.clone() + &query(&[("user.name", user)])))?;
        if let Some(cookie) = self.cookies.lock().get(endpoint) {
            rest::set_header(&mut head, "cookie", cookie)?;
        }
        let reply = self.rest.send(head, OutgoingBody::empty()).await?;
        if reply.status() != StatusCode::UNAUTHORIZED || !offers_negotiate(reply.headers()) {
            self.save_cookie(endpoint, &reply);
            return Ok(reply);
        }
        // Drain the body so that the connection can be reused.
        drop(self.rest.bytes(reply).await);
        self.is_secured.store(true, Relaxed);
        if let Some(token) = self.configured_token()? {
            return self.send_with_token(method, endpoint, target, &token).await;
        }
        let mut head = rest::request_head(method, &url)?;
        self.negotiate(&mut head).await?;
        let reply = self.rest.send(head, OutgoingBody::empty()).await?;
        self.save_cookie(endpoint, &reply);
        Ok(reply)
    }

    pub(super) async fn send_with_token(
        &self,
        method: Method,
        endpoint: &str,
        target: &str,
        token: &str,
    ) -> Result<Reply> {
        let url = format!("{endpoint}{target}{}", query(&[("delegation", Some(token))]));
        self.rest.send(rest::request_head(method, &url)?, OutgoingBody::empty()).await
    }

    /// Authenticates the request that follows a redirect. If the redirect has no delegation token,
    /// it leads to HttpFS or a gateway. In that case a Kerberos token is sent without waiting for a
    /// challenge, because a request body cannot be sent twice.
    pub(super) async fn authenticate_redirect(&self, head: &mut Parts) -> Result<()> {
        if !self.is_secured.load(Relaxed) || self.configured_token()?.is_some() {
            return Ok(());
        }
        let query = head.uri.query().unwrap_or_default().to_owned();
        let token = url::form_urlencoded::parse(query.as_bytes())
            .find_map(|(name, value)| (name == "delegation").then(|| value.into_owned()));
        let Some(token) = token else { return self.negotiate(head).await };
        let mut issued = self.issued_token.lock();
        if issued.as_ref().is_none_or(|(known, _)| *known != token) {
            *issued = Some((token, self.rest.0.clock().now()));
        }
        Ok(())
    }

    /// Returns the token from an earlier redirect, if it is recent enough to reuse.
    pub(super) fn issued_token(&self) -> Option<String> {
        let (token, issued) = self.issued_token.lock().clone()?;
        (self.rest.0.clock().now().since(issued) < TOKEN_REUSE_MAX).then_some(token)
    }

    pub(super) fn clear_issued_token(&self) {
        *self.issued_token.lock() = None;
    }

    fn configured_token(&self) -> Result<Option<String>> {
        if let Some(file) = &self.credentials_file {
            return match HadoopCredentials::read(file)? {
                HadoopCredentials::Keytab | HadoopCredentials::TicketCache => Ok(None),
                HadoopCredentials::UrlString(token) => Ok(Some(token)),
                HadoopCredentials::TokenStorage(bytes) => {
                    credentials::select_token(file, &bytes, &self.authorities).map(Some)
                }
            };
        }
        // Look for a token in the Hadoop job's token file. If the file has none for this cluster,
        // fall back to Kerberos.
        let file = self.job_tokens.as_deref().filter(|_| self.is_secured.load(Relaxed));
        let Some(Ok(HadoopCredentials::TokenStorage(bytes))) = file.map(HadoopCredentials::read)
        else {
            return Ok(None);
        };
        let tokens = token::parse(&bytes).unwrap_or_default();
        Ok(token::find(&tokens, &self.authorities).map(token::DelegationToken::url_string))
    }

    /// Saves the authentication cookie, but only with Kerberos: with simple authentication it saves
    /// no work.
    fn save_cookie(&self, endpoint: &str, reply: &Reply) {
        let cookie = (reply.headers().get_all(SET_COOKIE).iter())
            .filter_map(|it| it.to_str().ok()?.split(';').next())
            .rfind(|it| {
                it.strip_prefix("hadoop.auth=").is_some_and(|it| !matches!(it, "" | "\"\""))
            });
        if let Some(cookie) = cookie.filter(|_| self.is_secured.load(Relaxed)) {
            self.cookies.lock().insert(endpoint.to_owned(), cookie.to_owned());
        }
    }

    async fn negotiate(&self, head: &mut Parts) -> Result<()> {
        let service = format!("HTTP@{}", head.uri.host().unwrap_or_default().to_lowercase());
        let initiator = self.initiator()?;
        let request_token = async {
            let guard = Arc::clone(&self.kerberos_lock).lock_owned().await;
            spawn_blocking(move || {
                let _guard = guard;
                gssapi::initial_token(&initiator, &service)
            })
            .await
        };
        let unreachable = |cause: &str| {
            Error::unavailable(format!(
                "failed to get a Kerberos ticket for HDFS ({}); check the KDC in krb5.conf",
                sanitize(cause, 300)
            ))
        };
        let token = (timeout(KDC_WAIT_MAX, request_token).await)
            .map_err(|_| unreachable("the KDC timed out"))?
            .map_err(|error| Error::internal("the GSSAPI call was aborted").with_source(error))?
            .map_err(|failure| match failure {
                GssapiError::NoLibrary => credentials::no_library(),
                GssapiError::KdcUnreachable(cause) => unreachable(&cause),
                GssapiError::NoTicket(cause) => credentials::no_ticket(&cause),
            })?;
        let authorization = format!("Negotiate {}", BASE64_STANDARD.encode(token));
        rest::set_header(head, "authorization", &authorization)
    }

    fn initiator(&self) -> Result<Initiator> {
        let mut initiator = Initiator { principal: self.principal.clone(), store: Vec::new() };
        let Some(file) = &self.credentials_file else { return Ok(initiator) };
        let text = |bytes: Vec<u8>| {
            CString::new(bytes).map_err(|error| credentials::unusable(file, error, "rename it"))
        };
        let name = text([b"FILE:".as_slice(), file.as_os_str().as_bytes()].concat())?;
        initiator.store = match HadoopCredentials::read(file)? {
            HadoopCredentials::Keytab => {
                vec![(c"client_keytab", name), (c"ccache", text(self.memory_cache.clone().into())?)]
            }
            _ => vec![(c"ccache", name)],
        };
        Ok(initiator)
    }
}

fn offers_negotiate(headers: &HeaderMap) -> bool {
    let values = headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|it| it.to_str().ok());
    values.flat_map(|it| it.split([',', ' '])).any(|it| it.eq_ignore_ascii_case("negotiate"))
}
