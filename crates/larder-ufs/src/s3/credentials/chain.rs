// SPDX-License-Identifier: Apache-2.0
//! Chooses the sources of a mount's credentials, in botocore's order: environment, the profile's
//! role, web identity, single sign-on, keys in the credentials file, `credential_process`, keys in
//! the config file, container role, instance role.

use std::{path::PathBuf, sync::Arc, time::Duration};

use larder_core::{Error, Result};
use reqsign_aws_v4::Credential;
use reqsign_core::{Context, StaticEnv};
use reqsign_crypto_rustcrypto::RustCryptoProvider;
use reqsign_file_read_tokio::TokioFileRead;

use crate::{
    environment::Environment,
    http::StoreHttpClient as HttpClient,
    profile::{self, Profile, ProfileFiles, ProfileKeys, ReadKeys},
    settings::S3Config,
};

use super::{
    imds::ImdsProvider,
    process::ProcessProvider,
    sdk::ServiceEndpoint,
    source::{Source, Sources},
    sso::SingleSignOn,
    sts::Role,
    transport::CredentialTransport,
};

/// The profile setting that holds the path of the web identity token.
const TOKEN_FILE: &str = "web_identity_token_file";

/// The credential sources of one mount.
pub(super) struct CredentialChain {
    sources: Sources,
    /// The profile files, which another program may rewrite.
    pub(super) files: Vec<PathBuf>,
    /// The mount's `credentials_file` and the profile in it, for error messages.
    named: Option<(PathBuf, String)>,
    context: Context,
}

struct ChainBuilder<'a> {
    settings: &'a S3Config,
    environment: &'a Environment,
    files: &'a ProfileFiles,
    /// The mount's own profile. Its endpoints also serve the profiles that it refers to.
    selected: &'a Profile,
    http: &'a HttpClient,
}

impl CredentialChain {
    pub(super) fn new(settings: &S3Config, environment: &Environment, http: HttpClient) -> Self {
        let mut files = ProfileFiles::from_environment(environment);
        files.credentials = settings.credentials_file.clone().or(files.credentials);
        let named = profile::selected_name(settings, environment);
        let selected = &Profile::read(named.unwrap_or("default"), &files);
        let sources = ChainBuilder { settings, environment, files: &files, selected, http: &http };
        // Treat empty variables as unset.
        let set = environment.variables().iter().filter(|(_, value)| !value.is_empty());
        let envs = set.map(|(name, value)| (name.clone(), value.clone())).collect();
        Self {
            sources: Sources::new(sources.build(named)),
            files: files.credentials.into_iter().chain(files.config).collect(),
            named: settings.credentials_file.clone().zip(Some(named.unwrap_or("default").into())),
            context: Context::new()
                .with_crypto(RustCryptoProvider)
                .with_file_read(TokioFileRead)
                .with_http_send(CredentialTransport { http, imds: None })
                .with_env(StaticEnv { home_dir: environment.home().cloned(), envs }),
        }
    }

    /// See [`Sources::load`].
    pub(super) async fn load(self: Arc<Self>) -> Result<Credential> {
        let error = match (self.sources.load(&self.context).await, &self.named) {
            (Ok(Some(credential)), _) => return Ok(credential),
            (Err(error), _) => error,
            (Ok(None), None) => Error::denied(
                "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, configure a profile or a \
                 credentials file, attach an IAM role, or set anonymous = true for a public bucket",
            ),
            (Ok(None), Some((file, profile))) => {
                let problem = match tokio::fs::File::open(file).await {
                    Err(error) => format!("can't be read: {error}"),
                    Ok(_) => format!("has no key pair for the profile '{profile}'"),
                };
                Error::denied(format!("the credentials file {} {problem}", file.display()))
            }
        };
        Err(error.context("no AWS credentials were found"))
    }
}

impl ChainBuilder<'_> {
    fn build(&self, named: Option<&str>) -> Vec<Source> {
        let name = named.unwrap_or("default");
        let profile = self.selected;
        // The mount's explicit settings take precedence over the environment.
        if self.settings.credentials_file.is_some() {
            return vec![self.keys(name, ProfileKeys::from_credentials_file)];
        }
        let environment = self.settings.profile.is_none().then_some(self.environment);
        let mut sources = Vec::from_iter(environment.map(|_| Source::Environment));
        sources.extend(has_role(profile).then(|| self.role(profile, &[name])));
        sources.extend(self.own_sources(name, profile, environment));
        if named.is_some() && !profile.is_known {
            sources.push(Source::Invalid(format!("'{name}' is not defined in any profile file")));
        }
        sources.extend([Source::Container, self.instance()]);
        sources
    }

    /// Returns the sources of a profile that need no other credentials.
    fn own_sources(
        &self,
        name: &str,
        profile: &Profile,
        environment: Option<&Environment>,
    ) -> Vec<Source> {
        let get = |variable, setting| {
            environment.and_then(|it| it.first(&[variable])).or(profile.get(setting))
        };
        let file = get("AWS_WEB_IDENTITY_TOKEN_FILE", TOKEN_FILE);
        let arn = get("AWS_ROLE_ARN", "role_arn");
        let web_identity = file.map(|file| {
            let half = "a web identity token file is set without AWS_ROLE_ARN or role_arn";
            let Some(arn) = arn else { return Source::Invalid(half.to_owned()) };
            let session = get("AWS_ROLE_SESSION_NAME", "role_session_name");
            Source::WebIdentity(Role::new(self.sts(), arn, session), file.into())
        });
        let endpoint = |service: &str, region: &str| {
            let variant = self.settings.variant;
            let url = self.selected.service_url(self.environment, service, region, variant);
            ServiceEndpoint { url, region: region.to_owned() }
        };
        let sign_on = SingleSignOn::new(name, profile, self.environment, endpoint).transpose();
        let process = |line: &str| ProcessProvider { line: line.to_owned() };
        let sources = [
            web_identity,
            sign_on.map(|it| it.map_or_else(Source::Invalid, |it| Source::SingleSignOn(it.into()))),
            Some(self.keys(name, ProfileKeys::from_credentials_file)),
            profile.get("login_session").map(|_| self.cli(name)),
            profile.get("credential_process").map(process).map(Source::Process),
            Some(self.keys(name, ProfileKeys::from_config_file)),
        ];
        sources.into_iter().flatten().collect()
    }

    /// Returns the role of `profile`. `path` names the profiles that lead to it, and ends with it.
    fn role(&self, profile: &Profile, path: &[&str]) -> Source {
        let name = path[path.len() - 1];
        let invalid = |problem: &str| Source::Invalid(format!("'{name}' {problem}"));
        let sources = match (profile.get("source_profile"), profile.get("credential_source")) {
            _ if profile.get("mfa_serial").is_some() => return self.cli(name),
            (Some(source), None) => {
                let other = Profile::read(source, self.files);
                let has_keys = other.get("aws_access_key_id").is_some();
                if !other.is_known {
                    return invalid(&format!(
                        "has the source_profile '{source}', which is missing"
                    ));
                } else if path.contains(&source) && !(source == name && has_keys) {
                    return invalid(&format!("and its source_profile '{source}' form a cycle"));
                } else if has_role(&other) && !has_keys {
                    vec![self.role(&other, &[path, &[source]].concat())]
                } else {
                    self.own_sources(source, &other, None)
                }
            }
            (None, Some(source)) => match source.to_ascii_lowercase().as_str() {
                "environment" => vec![Source::Environment],
                "ecscontainer" => vec![Source::Container],
                "ec2instancemetadata" => vec![self.instance()],
                _ => {
                    return invalid(
                        "needs Environment, EcsContainer or Ec2InstanceMetadata as its \
                         credential_source",
                    );
                }
            },
            _ => {
                return invalid(
                    "has a role_arn, and needs either source_profile or credential_source",
                );
            }
        };
        let arn = profile.get("role_arn").unwrap_or_default();
        let seconds = profile.get("duration_seconds").and_then(|it| it.parse::<u32>().ok());
        let mut role = Role::new(self.sts(), arn, profile.get("role_session_name"));
        role.external_id = profile.get("external_id").map(str::to_owned);
        role.session_length = seconds.map(|it| Duration::from_secs(it.into()));
        Source::Role(role, Sources::new(sources))
    }

    fn instance(&self) -> Source {
        Source::Instance(ImdsProvider::new(self.selected, self.environment, self.http.clone()))
    }

    fn keys(&self, name: &str, read: ReadKeys) -> Source {
        Source::Keys { profile: name.to_owned(), files: self.files.clone(), read }
    }

    /// Returns a source for a profile whose login needs a person. The AWS CLI caches the result.
    fn cli(&self, name: &str) -> Source {
        let name = shlex::try_quote(name).unwrap_or_default();
        let line = format!("aws configure export-credentials --format process --profile={name}");
        Source::Cli(ProcessProvider { line })
    }

    fn sts(&self) -> ServiceEndpoint {
        let Self { environment, settings, .. } = *self;
        let mode = self.selected.setting(environment, "sts_regional_endpoints");
        // Prefer the regional endpoint, which keeps working when the global one is unreachable.
        let region = match settings.region.as_deref() {
            Some(region) if mode != Some("legacy") || !profile::has_global_sts(region) => region,
            _ => profile::GLOBAL_REGION,
        };
        let url = self.selected.service_url(environment, "sts", region, settings.variant);
        let signing_region = if region == profile::GLOBAL_REGION { "us-east-1" } else { region };
        ServiceEndpoint { url, region: signing_region.to_owned() }
    }
}

fn has_role(profile: &Profile) -> bool {
    profile.get("role_arn").is_some() && profile.get(TOKEN_FILE).is_none()
}
