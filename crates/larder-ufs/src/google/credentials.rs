// SPDX-License-Identifier: Apache-2.0
//! Finds the credentials for Google Cloud Storage.

use std::path::PathBuf;

use reqsign_core::{Context, ProvideCredential};
use reqsign_google::{
    Credential, FileCredentialProvider, ServiceAccountTokenCredentialProvider, Token,
    VmMetadataCredentialProvider,
};

use crate::http::credentials::Secret;
use crate::{adapter::from_metadata_service, environment::Environment, settings::S3Config};

/// Provides Application Default Credentials. A service account key is exchanged for a token once,
/// not on every request.
#[derive(Debug, Clone)]
pub(super) struct GoogleTokenProvider {
    pub(super) configured_file: Option<PathBuf>,
    /// The default file in which `gcloud` stores login credentials.
    pub(super) default_file: Option<PathBuf>,
}

impl GoogleTokenProvider {
    pub(super) fn new(config: &S3Config, environment: &Environment) -> Self {
        let path = |name| environment.first(&[name]).map(PathBuf::from);
        let settings = path("XDG_CONFIG_HOME").or(environment.home().map(|it| it.join(".config")));
        let gcloud_directory = path("CLOUDSDK_CONFIG").or(settings.map(|it| it.join("gcloud")));
        let configured_file =
            config.credentials_file.clone().or(path("GOOGLE_APPLICATION_CREDENTIALS"));
        let default_file =
            gcloud_directory.map(|it| it.join("application_default_credentials.json"));
        Self { configured_file, default_file }
    }
}

impl ProvideCredential for GoogleTokenProvider {
    type Credential = Credential;

    async fn provide_credential(
        &self,
        context: &Context,
    ) -> reqsign_core::Result<Option<Credential>> {
        // If a credentials file is configured or present, use only that file, so that an unusable
        // one cannot cause a fallback to another identity.
        let Some(file) =
            self.configured_file.as_ref().or(self.default_file.as_ref().filter(|it| it.exists()))
        else {
            let provided = VmMetadataCredentialProvider::new().provide_credential(context).await;
            return from_metadata_service(provided, context, "GCE_METADATA_HOST");
        };
        let file = FileCredentialProvider::new(file.to_string_lossy());
        let found = file.provide_credential(context).await?;
        match found.as_ref().filter(|it| !it.has_token()).and_then(Credential::service_account) {
            Some(account) => {
                ServiceAccountTokenCredentialProvider::new(account.clone())
                    .provide_credential(context)
                    .await
            }
            None => Ok(found),
        }
    }
}

impl Secret for Credential {
    fn identity(&self) -> impl PartialEq {
        self.token().map(Token::access_token)
    }
}
