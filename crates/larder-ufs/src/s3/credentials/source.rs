// SPDX-License-Identifier: Apache-2.0
//! Loads credentials from the first source that is configured.
//!
//! If that source fails, the next one is not tried, because that would change identity: a brief STS
//! outage must not switch a mount from one account to the instance role of another.

use std::{
    path::PathBuf,
    sync::atomic::{AtomicUsize, Ordering},
};

use futures::future::BoxFuture;
use larder_core::{Error, ErrorKind, Result, unblock};
use reqsign_aws_v4::{Credential, ECSCredentialProvider};
use reqsign_core::{Context, ProvideCredential};

use crate::{
    http::headers::sanitize,
    profile::{ProfileFiles, ReadKeys},
};

use super::{imds::ImdsProvider, process::ProcessProvider, sso::SingleSignOn, sts::Role};

/// Sources in order of precedence.
pub(super) struct Sources {
    all: Vec<Source>,
    /// The index of the source that last returned credentials, or `all.len()` if none has.
    last_used: AtomicUsize,
}

/// A place where credentials may come from.
pub(super) enum Source {
    Environment,
    /// Static keys. The file is read on every load, to pick up rotated keys.
    Keys {
        profile: String,
        files: ProfileFiles,
        read: ReadKeys,
    },
    /// A role, and the sources of the credentials that may assume it.
    Role(Role, Sources),
    /// A role, and the file with the token that may assume it.
    WebIdentity(Role, PathBuf),
    SingleSignOn(Box<SingleSignOn>),
    Process(ProcessProvider),
    Cli(ProcessProvider),
    Container,
    Instance(ImdsProvider),
    /// A profile that cannot work, and why.
    Invalid(String),
}

impl Sources {
    pub(super) fn new(all: Vec<Source>) -> Self {
        Self { last_used: AtomicUsize::new(all.len()), all }
    }

    /// Returns the credentials of the first configured source, or `None` if there is none.
    /// Returns `Unavailable` if a retry may help, otherwise `Denied`.
    pub(super) fn load<'a>(
        &'a self,
        context: &'a Context,
    ) -> BoxFuture<'a, Result<Option<Credential>>> {
        Box::pin(async move {
            for (index, source) in self.all.iter().enumerate() {
                if let Some(credential) = source.load(context).await? {
                    self.last_used.store(index, Ordering::Relaxed);
                    return Ok(Some(credential));
                }
                // A source that had credentials is probably only unreachable, or being rewritten.
                if self.last_used.load(Ordering::Relaxed) == index {
                    let name = source.name();
                    return Err(Error::unavailable(format!(
                        "{name} no longer provides credentials"
                    )));
                }
            }
            Ok(None)
        })
    }
}

impl Source {
    async fn load(&self, context: &Context) -> Result<Option<Credential>> {
        let loaded = match self {
            Self::Environment => from_environment(context),
            Self::Keys { profile, files, read } => read_keys(profile, files, *read).await,
            Self::Role(role, sources) => match sources.load(context).await? {
                Some(keys) => Box::pin(role.assume(context, keys)).await.map(Some),
                None => Err(Error::denied("its source_profile or credential_source has none")),
            },
            Self::WebIdentity(role, file) => role.assume_with_token(context, file).await.map(Some),
            Self::SingleSignOn(sign_on) => sign_on.load(context).await.map(Some),
            Self::Process(process) => provide(process, context).await,
            Self::Cli(process) => provide(process, context).await.map_err(|error| {
                let cause = error.message();
                let line = &process.line;
                Error::denied(format!("{cause}; log in by running `{line}` as this user"))
            }),
            Self::Container => provide(&ECSCredentialProvider::new(), context).await,
            Self::Instance(service) => Box::pin(service.load(context)).await,
            Self::Invalid(reason) => Err(Error::denied(reason)),
        };
        loaded.map_err(|error| {
            let kind =
                if error.is_transient() { ErrorKind::Unavailable } else { ErrorKind::Denied };
            let name = self.name();
            let cause = sanitize(error.message(), 500);
            Error::new(kind, format!("failed to load credentials from {name} ({cause})"))
        })
    }

    fn name(&self) -> &'static str {
        match self {
            Self::Environment => "the environment",
            Self::Keys { .. } | Self::Invalid(_) => "the profile",
            Self::Role(..) => "the profile's role",
            Self::WebIdentity(..) => "the web identity",
            Self::SingleSignOn(_) => "single sign-on",
            Self::Process(_) => "the profile's credential_process",
            Self::Cli(_) => "the AWS CLI",
            Self::Container => "the container's role",
            Self::Instance(_) => "the instance's role",
        }
    }
}

fn from_environment(context: &Context) -> Result<Option<Credential>> {
    let Some(access_key_id) = context.env_var("AWS_ACCESS_KEY_ID") else { return Ok(None) };
    let half = || Error::denied("AWS_ACCESS_KEY_ID is set, but AWS_SECRET_ACCESS_KEY is not");
    let secret_access_key = context.env_var("AWS_SECRET_ACCESS_KEY").ok_or_else(half)?;
    let session_token =
        context.env_var("AWS_SESSION_TOKEN").or(context.env_var("AWS_SECURITY_TOKEN"));
    Ok(Some(Credential { access_key_id, secret_access_key, session_token, expires_in: None }))
}

async fn provide(
    provider: &impl ProvideCredential<Credential = Credential>,
    context: &Context,
) -> Result<Option<Credential>> {
    provider.provide_credential(context).await.map_err(from_reqsign)
}

pub(super) fn from_reqsign(error: reqsign_core::Error) -> Error {
    let kind = if error.is_retryable() { ErrorKind::Unavailable } else { ErrorKind::Denied };
    Error::new(kind, error.to_string())
}

async fn read_keys(
    profile: &str,
    files: &ProfileFiles,
    read: ReadKeys,
) -> Result<Option<Credential>> {
    let profile = profile.to_owned();
    let files = files.clone();
    let keys = unblock(move || read(&profile, &files)).await?;
    Ok(keys.map_err(Error::denied)?.map(|keys| Credential {
        access_key_id: keys.id,
        secret_access_key: keys.secret,
        session_token: keys.token,
        expires_in: None,
    }))
}
