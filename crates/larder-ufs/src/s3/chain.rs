// SPDX-License-Identifier: Apache-2.0
//! The AWS credential provider chain. It follows botocore's order: environment, the profile's role,
//! web identity, single sign-on, keys in the credentials file, `credential_process`, keys in the
//! config file, container role, instance role.
//!
//! The first configured provider is used. If it fails, the chain does not fall back to the next
//! one, because that would change identity: a brief STS outage must not switch a mount from one
//! account to the instance role of another.
//!
//! Some providers come from the `reqsign` crate. Loading credentials is always bounded by a
//! timeout.

use std::{
    fmt,
    path::PathBuf,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use bytes::Bytes;
use http::{Request, Response, Uri, header::AUTHORIZATION};
use larder_core::{Clock, Error, Result};
use reqsign_aws_v4::{
    AssumeRoleWithWebIdentityCredentialProvider, Credential, ECSCredentialProvider,
    EnvCredentialProvider, SSOCredentialProvider,
};
use reqsign_core::{Context, HttpSend, ProvideCredential, ProvideCredentialDyn, StaticEnv};
use reqsign_file_read_tokio::TokioFileRead;

use crate::{
    environment::Environment,
    http::{StoreHttpClient as HttpClient, authenticate::FileStamps, headers::sanitize},
    profile::{self, Profile, ProfileFiles, ProfileKeys},
    settings::S3Config,
};

use super::{credential_process::ProcessProvider, imds::ImdsProvider};

/// Timeout for one request to the instance metadata service, which is local.
const IMDS_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for one request to STS, single sign-on or a container agent (which calls remote services
/// itself).
const REMOTE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a credential response, in bytes.
const REPLY_MAX: usize = 1 << 20;
/// The profile setting that holds the path of the web identity token.
const TOKEN_FILE: &str = "web_identity_token_file";

type Provider = Box<dyn ProvideCredentialDyn<Credential = Credential>>;

/// The credential providers of one mount.
pub(super) struct CredentialChain {
    /// The providers in order of precedence, each with its name for error messages.
    sources: Vec<(&'static str, Provider)>,
    /// Index of the provider that last returned credentials, or `sources.len()` if none has.
    last_provider: AtomicUsize,
    runs_program: bool,
    /// The profile files, which another program may rewrite.
    files: Vec<PathBuf>,
    context: Context,
}

impl CredentialChain {
    pub(super) fn new(
        settings: &S3Config,
        environment: &Environment,
        http: HttpClient,
        clock: Clock,
    ) -> Self {
        let named = profile::selected_name(settings, environment);
        let name = named.unwrap_or("default");
        let mut files = ProfileFiles::from_environment(environment);
        let mut sources = ProviderList::default();
        let mut runs_program = false;
        // The mount's explicit settings take precedence over the environment.
        if let Some(file) = &settings.credentials_file {
            files.credentials = Some(file.clone());
            sources.push(
                "the profile",
                ProfileFileProvider::new(name, &files, ProfileKeys::from_credentials_file),
            );
        } else {
            let profile = Profile::read(name, &files);
            let is_own = settings.profile.is_some();
            if !is_own {
                sources.push("the environment", EnvCredentialProvider::new());
            }
            let token_file = environment.first(&["AWS_WEB_IDENTITY_TOKEN_FILE"]);
            let token_file = token_file.filter(|_| !is_own).or(profile.get(TOKEN_FILE));
            if profile.get("role_arn").is_some() && profile.get(TOKEN_FILE).is_none() {
                sources.push("the profile", requires_cli("role_arn", name));
            }
            if let Some(file) = token_file {
                let role = environment.first(&["AWS_ROLE_ARN"]).filter(|_| !is_own);
                let role = role.or(profile.get("role_arn"));
                sources.push("the web identity", web_identity(role, file, settings, environment));
            }
            if profile.get("sso_session").is_some() {
                sources.push("the profile", requires_cli("sso_session", name));
            } else if let Some(sign_on) = sso_provider(&profile) {
                sources.push("single sign-on", sign_on);
            }
            sources.push(
                "the profile",
                ProfileFileProvider::new(name, &files, ProfileKeys::from_credentials_file),
            );
            if let Some(line) = profile.get("credential_process") {
                runs_program = true;
                let (line, clock) = (line.to_owned(), clock.clone());
                sources.push("the profile's credential_process", ProcessProvider { line, clock });
            }
            sources.push(
                "the profile",
                ProfileFileProvider::new(name, &files, ProfileKeys::from_config_file),
            );
            if named.is_some() && !profile.is_known {
                let text = format!("'{name}' is not defined in any profile file");
                sources.push("the profile", FailingProvider(text));
            }
            sources.push("the container's role", ECSCredentialProvider::new());
            sources.push("the instance's role", ImdsProvider);
        }
        Self {
            last_provider: AtomicUsize::new(sources.0.len()),
            sources: sources.0,
            runs_program,
            files: files.credentials.into_iter().chain(files.config).collect(),
            context: context(environment, http),
        }
    }

    /// Returns the reqsign context that is needed for signing.
    pub(super) fn context(&self) -> &Context {
        &self.context
    }

    /// Returns whether loading credentials may spawn a process, which is more expensive than a file
    /// read or a request.
    pub(super) fn runs_program(&self) -> bool {
        self.runs_program
    }

    /// Returns the current state of the profile files.
    pub(super) async fn file_stamps(&self) -> FileStamps {
        FileStamps::read(&self.files).await
    }

    /// Returns the credentials of the first configured provider, or `None` if there is none.
    ///
    /// # Errors
    /// Returns `Unavailable` if a retry may help, otherwise `Denied`.
    pub(super) async fn credential(&self) -> Result<Option<Credential>> {
        for (index, (name, source)) in self.sources.iter().enumerate() {
            match source.provide_credential_dyn(&self.context).await {
                Ok(Some(credential)) => {
                    self.last_provider.store(index, Ordering::Relaxed);
                    return Ok(Some(credential));
                }
                // This provider returned credentials before, so it is probably only unreachable, or
                // its file is being rewritten. Fail instead of falling back to another identity.
                Ok(None) if self.last_provider.load(Ordering::Relaxed) == index => {
                    return Err(Error::unavailable(format!(
                        "{name} no longer provides credentials"
                    )));
                }
                Ok(None) => {}
                Err(error) => {
                    let why = format!(
                        "failed to load credentials from {name} ({})",
                        sanitize(&error.to_string(), 200)
                    );
                    let is_retryable = error.is_retryable();
                    return Err(if is_retryable {
                        Error::unavailable(why)
                    } else {
                        Error::denied(why)
                    });
                }
            }
        }
        Ok(None)
    }
}

#[derive(Default)]
struct ProviderList(Vec<(&'static str, Provider)>);

impl ProviderList {
    fn push(
        &mut self,
        name: &'static str,
        source: impl ProvideCredential<Credential = Credential>,
    ) {
        self.0.push((name, Box::new(source)));
    }
}

/// Provides static keys from a profile file. The file is reread on every load, to pick up rotated
/// keys.
struct ProfileFileProvider {
    name: String,
    files: ProfileFiles,
    read: ReadKeys,
}

type ReadKeys = fn(&str, &ProfileFiles) -> Result<Option<ProfileKeys>, String>;

impl ProfileFileProvider {
    fn new(name: &str, files: &ProfileFiles, read: ReadKeys) -> Self {
        Self { name: name.to_owned(), files: files.clone(), read }
    }
}

impl fmt::Debug for ProfileFileProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProfileFileProvider").field("files", &self.files).finish_non_exhaustive()
    }
}

impl ProvideCredential for ProfileFileProvider {
    type Credential = Credential;

    async fn provide_credential(&self, _: &Context) -> reqsign_core::Result<Option<Credential>> {
        let (read, name, files) = (self.read, self.name.clone(), self.files.clone());
        let keys = tokio::task::spawn_blocking(move || read(&name, &files)).await;
        let keys =
            keys.map_err(|_| reqsign_core::Error::unexpected("failed to read the profile file"))?;
        Ok(keys.map_err(reqsign_core::Error::config_invalid)?.map(|keys| Credential {
            access_key_id: keys.id,
            secret_access_key: keys.secret,
            session_token: keys.token,
            expires_in: None,
        }))
    }
}

/// Returns a provider that assumes a role with the web identity token in `file`.
fn web_identity(
    role: Option<&str>,
    file: &str,
    settings: &S3Config,
    environment: &Environment,
) -> AssumeRoleWithWebIdentityCredentialProvider {
    let provider = AssumeRoleWithWebIdentityCredentialProvider::new();
    let mut provider = provider.with_web_identity_token_file(file);
    if let Some(role) = role {
        provider = provider.with_role_arn(role);
    }
    // Prefer the regional STS endpoint, which keeps working when the global one is unreachable.
    let is_legacy = environment.first(&["AWS_STS_REGIONAL_ENDPOINTS"]) == Some("legacy");
    match settings.region.clone() {
        Some(region) if is_legacy => provider.with_region(region),
        Some(region) => provider.with_region(region).with_regional_sts_endpoint(),
        None => provider,
    }
}

/// Returns a provider for the legacy single sign-on configuration (without `sso_session`).
fn sso_provider(profile: &Profile) -> Option<SSOCredentialProvider> {
    let provider = SSOCredentialProvider::new()
        .with_account_id(profile.get("sso_account_id")?)
        .with_role_name(profile.get("sso_role_name")?)
        .with_region(profile.get("sso_region")?)
        .with_start_url(profile.get("sso_start_url")?);
    Some(provider)
}

fn requires_cli(setting: &str, name: &str) -> FailingProvider {
    FailingProvider(format!(
        "{setting} requires the AWS CLI: use a profile with credential_process = aws configure \
         export-credentials --profile {name}"
    ))
}

/// A provider that always fails with the given reason. It stops the chain, because later providers
/// would supply a different identity than the profile specifies.
#[derive(Debug)]
struct FailingProvider(String);

impl ProvideCredential for FailingProvider {
    type Credential = Credential;

    async fn provide_credential(&self, _: &Context) -> reqsign_core::Result<Option<Credential>> {
        Err(reqsign_core::Error::config_invalid(self.0.clone()))
    }
}

fn context(environment: &Environment, http: HttpClient) -> Context {
    let sts = environment.first(&["AWS_ENDPOINT_URL_STS"]).and_then(|e| e.parse().ok());
    let variables = environment.variables().iter();
    // Treat empty variables as unset.
    let set = variables.filter(|(_, value)| !value.is_empty());
    let envs = set.map(|(name, value)| (name.clone(), value.clone())).collect();
    Context::new()
        .with_file_read(TokioFileRead)
        .with_http_send(CredentialTransport { http, sts })
        .with_env(StaticEnv { home_dir: environment.home().cloned(), envs })
}

/// The HTTP transport for credential providers, with time and size limits. Never logs request or
/// response contents.
#[derive(Debug)]
struct CredentialTransport {
    http: HttpClient,
    /// A custom STS endpoint, if configured.
    sts: Option<Uri>,
}

impl CredentialTransport {
    /// Redirects an STS request to the custom endpoint. Signed requests are left unchanged, because
    /// the host is part of the signature.
    fn redirect<B>(&self, request: &mut Request<B>) {
        let Some(sts) = &self.sts else { return };
        let named = request.uri().host().is_some_and(|host| host.starts_with("sts."));
        if !named || request.headers().contains_key(AUTHORIZATION) {
            return;
        }
        let mut parts = request.uri().clone().into_parts();
        parts.scheme = sts.scheme().cloned();
        parts.authority = sts.authority().cloned();
        if let Ok(uri) = Uri::from_parts(parts) {
            *request.uri_mut() = uri;
        }
    }
}

impl HttpSend for CredentialTransport {
    async fn http_send(&self, request: Request<Bytes>) -> reqsign_core::Result<Response<Bytes>> {
        let is_imds = request.uri().path().starts_with("/latest/");
        let timeout = if is_imds { IMDS_TIMEOUT } else { REMOTE_TIMEOUT };
        let mut request = request;
        self.redirect(&mut request);
        let reply = self.http.exchange(request, REPLY_MAX, timeout).await;
        // Transport errors are retryable.
        reply.map_err(|error| reqsign_core::Error::unexpected(error.message()).set_retryable(true))
    }
}
