// SPDX-License-Identifier: Apache-2.0
//! Assumes an IAM role at the Security Token Service, with other credentials or with a web identity
//! token.

use std::{error::Error as StdError, path::Path, time::Duration};

use aws_config::sts::AssumeRoleProvider;
use aws_credential_types::{Credentials, provider::ProvideCredentials};
use aws_sdk_sts::{
    error::ProvideErrorMetadata,
    operation::{
        assume_role::AssumeRoleError, assume_role_with_web_identity::AssumeRoleWithWebIdentityError,
    },
};
use aws_smithy_types::DateTime;
use larder_core::{Error, Result};
use reqsign_aws_v4::Credential;
use reqsign_core::{Context, time::Timestamp};

use super::sdk::{ServiceEndpoint, find_source, transport_error};

const DEFAULT_SESSION_NAME: &str = "larder";

/// A role, with the parameters of its sessions.
pub(super) struct Role {
    sts: ServiceEndpoint,
    arn: String,
    session_name: String,
    pub(super) external_id: Option<String>,
    pub(super) session_length: Option<Duration>,
}

impl Role {
    pub(super) fn new(sts: ServiceEndpoint, arn: &str, session_name: Option<&str>) -> Self {
        Self {
            sts,
            arn: arn.to_owned(),
            session_name: session_name.unwrap_or(DEFAULT_SESSION_NAME).to_owned(),
            external_id: None,
            session_length: None,
        }
    }

    /// Assumes the role with the credentials `keys`.
    pub(super) async fn assume(&self, context: &Context, keys: Credential) -> Result<Credential> {
        let mut builder = AssumeRoleProvider::builder(&self.arn)
            .configure(&self.sts.sdk_config(context))
            .session_name(&self.session_name);
        if let Some(id) = &self.external_id {
            builder = builder.external_id(id);
        }
        if let Some(length) = self.session_length {
            builder = builder.session_length(length);
        }
        let Credential { access_key_id, secret_access_key, session_token, .. } = keys;
        let keys =
            Credentials::new(access_key_id, secret_access_key, session_token, None, "larder");
        let provider = builder.build_from_provider(keys).await;
        let assumed = provider.provide_credentials().await;
        let assumed = assumed.map_err(|error| self.failure::<AssumeRoleError>(&error))?;
        self.checked(Credential {
            access_key_id: assumed.access_key_id().to_owned(),
            secret_access_key: assumed.secret_access_key().to_owned(),
            session_token: assumed.session_token().map(str::to_owned),
            expires_in: assumed.expiry().map(DateTime::from).and_then(timestamp),
        })
    }

    /// Assumes the role with the token in `file`, which is read each time because it is rotated.
    pub(super) async fn assume_with_token(
        &self,
        context: &Context,
        file: &Path,
    ) -> Result<Credential> {
        let token = tokio::fs::read_to_string(file).await.map_err(|error| {
            Error::denied(format!("cannot read the token file {}: {error}", file.display()))
        })?;
        let token = token.trim();
        if token.is_empty() {
            return Err(Error::denied(format!("the token file {} is empty", file.display())));
        }
        let request = aws_sdk_sts::Client::new(&self.sts.sdk_config(context))
            .assume_role_with_web_identity()
            .role_arn(&self.arn)
            .role_session_name(&self.session_name)
            .web_identity_token(token);
        let reply = Box::pin(request.send()).await.map_err(|error| {
            let error = self.failure::<AssumeRoleWithWebIdentityError>(&error);
            // A refusal may quote the token.
            Error::new(error.kind(), error.message().replace(token, "TOKEN"))
        })?;
        let assumed = reply.credentials.ok_or_else(|| self.foreign_response())?;
        self.checked(Credential {
            access_key_id: assumed.access_key_id,
            secret_access_key: assumed.secret_access_key,
            session_token: Some(assumed.session_token),
            expires_in: timestamp(assumed.expiration),
        })
    }

    /// Rejects incomplete credentials, for whose missing fields the SDK supplies empty values.
    fn checked(&self, credential: Credential) -> Result<Credential> {
        let has_keys =
            !credential.access_key_id.is_empty() && !credential.secret_access_key.is_empty();
        if has_keys && credential.expires_in.is_some() {
            Ok(credential)
        } else {
            Err(self.foreign_response())
        }
    }

    /// Translates the error of an operation whose refusals have the type `Refusal`.
    fn failure<Refusal>(&self, error: &(dyn StdError + 'static)) -> Error
    where
        Refusal: StdError + ProvideErrorMetadata + 'static,
    {
        if let Some(error) = transport_error(error) {
            return error;
        }
        let refusal = find_source::<Refusal>(error);
        let Some(code) = refusal.and_then(Refusal::code) else { return self.foreign_response() };
        let message = refusal.and_then(Refusal::message).unwrap_or_default();
        self.denied(&format!("{code}: {message}"))
    }

    fn foreign_response(&self) -> Error {
        self.denied("the response is not that of STS; set AWS_ENDPOINT_URL_STS")
    }

    fn denied(&self, cause: &str) -> Error {
        Error::denied(format!("cannot assume {} at {}: {cause}", self.arn, self.sts.url))
    }
}

/// Returns `None` for the start of the epoch, which the SDK supplies for a missing time.
fn timestamp(time: DateTime) -> Option<Timestamp> {
    let milliseconds = time.to_millis().ok().filter(|it| *it > 0)?;
    Timestamp::from_millisecond(milliseconds).ok()
}
