// SPDX-License-Identifier: Apache-2.0
//! Resolves the storage account and the credentials for it.

use std::path::PathBuf;

use larder_core::{Error, Result};
use reqsign_azure_storage::{
    ClientCertificateCredentialProvider, ClientSecretCredentialProvider, Credential,
    DefaultCredentialProvider, EnvCredentialProvider, ImdsCredentialProvider, RequestSigner,
    StaticCredentialProvider, WorkloadIdentityCredentialProvider,
};
use reqsign_core::{Context, ProvideCredential, Signer};

use super::platform;
use crate::{
    adapter::{
        ReloadingSigner, from_metadata_service,
        rest::{self, RestClient},
    },
    environment::Environment,
    settings::S3Config,
};

pub(crate) struct Account {
    name: String,
    pub(crate) endpoint: String,
    file: Option<PathBuf>,
    environment: Environment,
    is_anonymous: bool,
}

/// Provides Entra ID tokens. If the environment configures a service principal, no other source is
/// tried, so that an expired secret cannot silently switch Larder to another identity.
#[derive(Debug)]
struct EntraTokenProvider;

impl ProvideCredential for EntraTokenProvider {
    type Credential = Credential;

    async fn provide_credential(
        &self,
        context: &Context,
    ) -> reqsign_core::Result<Option<Credential>> {
        if let Some(provided) = EnvCredentialProvider::new().provide_credential(context).await? {
            return Ok(Some(provided));
        }
        let is_configured = |secret_variable| {
            ["AZURE_TENANT_ID", "AZURE_CLIENT_ID", secret_variable]
                .iter()
                .all(|it| context.env_var(it).is_some())
        };
        if is_configured("AZURE_CLIENT_CERTIFICATE_PATH") {
            ClientCertificateCredentialProvider::new().provide_credential(context).await
        } else if is_configured("AZURE_CLIENT_SECRET") {
            ClientSecretCredentialProvider::new().provide_credential(context).await
        } else if is_configured("AZURE_FEDERATED_TOKEN_FILE") {
            WorkloadIdentityCredentialProvider::new().provide_credential(context).await
        } else {
            let others = DefaultCredentialProvider::builder().no_imds().build();
            if let Some(found) = others.provide_credential(context).await? {
                return Ok(Some(found));
            }
            if let Some(found) = platform::token(context).await? {
                return Ok(Some(found));
            }
            let provided = ImdsCredentialProvider::new().provide_credential(context).await;
            from_metadata_service(provided, context, "AZURE_IMDS_ENDPOINT")
        }
    }
}

fn field(connection: &str, wanted: &str) -> Option<String> {
    let mut fields = connection.split(';').filter_map(|it| it.trim().split_once('='));
    fields.find(|(name, _)| name.eq_ignore_ascii_case(wanted)).map(|(_, value)| value.to_owned())
}

fn connection(file: Option<&PathBuf>, environment: &Environment) -> Result<String> {
    let from_env = environment.first(&["AZURE_STORAGE_CONNECTION_STRING"]).unwrap_or_default();
    file.map_or_else(|| Ok(from_env.to_owned()), |file| rest::read(file))
}

impl Account {
    /// Resolves the account from the URI, the settings and the environment. `host` is the part of
    /// the URI after `@`.
    pub(crate) fn find(
        host: Option<&str>,
        config: &S3Config,
        environment: &Environment,
    ) -> Result<Self> {
        let connection_string = connection(config.credentials_file.as_ref(), environment)?;
        if config.credentials_file.is_some()
            && field(&connection_string, "AccountKey")
                .or(field(&connection_string, "SharedAccessSignature"))
                .is_none()
        {
            return Err(Error::invalid(
                "credentials_file must contain an Azure connection string with an account key or \
                 a SAS",
            ));
        }
        let first = |host: &str| host.split('.').next().map(str::to_owned);
        let from_env = environment.first(&["AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"]);
        let name = host
            .and_then(first)
            .or(field(&connection_string, "AccountName"))
            .or(from_env.map(str::to_owned));
        let suffix = field(&connection_string, "EndpointSuffix")
            .unwrap_or_else(|| "core.windows.net".to_owned());
        let endpoint = (config.endpoint.clone())
            .or(host.map(|host| format!("https://{}", host.replacen(".dfs.", ".blob.", 1))))
            .or(field(&connection_string, "BlobEndpoint"))
            .or(name.as_ref().map(|name| format!("https://{name}.blob.{suffix}")));
        let hint =
            "set AZURE_STORAGE_ACCOUNT, or use abfss://CONTAINER@ACCOUNT.dfs.core.windows.net";
        let endpoint = endpoint
            .ok_or_else(|| Error::invalid(format!("no storage account specified; {hint}")))?;
        let name = name.or_else(|| first(endpoint.split_once("://")?.1)).unwrap_or_default();
        Ok(Self {
            name,
            endpoint: endpoint.trim_end_matches('/').to_owned(),
            file: config.credentials_file.clone(),
            environment: environment.clone(),
            is_anonymous: config.anonymous,
        })
    }

    pub(super) fn into_signer(self, rest: &RestClient) -> ReloadingSigner<Credential> {
        let Self { name, file, environment, is_anonymous, .. } = self;
        let (signer_env, files) = (environment.clone(), Vec::from_iter(file.clone()));
        let make = move |context| {
            let connection_string = connection(file.as_ref(), &signer_env).unwrap_or_default();
            let from_env = |is_configured| {
                signer_env
                    .first(is_configured)
                    .filter(|_| connection_string.is_empty() && file.is_none())
                    .map(str::to_owned)
            };
            let key = field(&connection_string, "AccountKey")
                .or(from_env(&["AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY"]));
            let fixed = match (
                key,
                field(&connection_string, "SharedAccessSignature")
                    .or(from_env(&["AZURE_STORAGE_SAS_TOKEN"])),
            ) {
                (Some(key), _) => StaticCredentialProvider::new_shared_key(&name, &key),
                (_, None) if file.is_none() => {
                    return Signer::new(context, EntraTokenProvider, RequestSigner::new());
                }
                (_, token) => StaticCredentialProvider::new_sas_token(
                    token.unwrap_or_default().trim_start_matches('?'),
                ),
            };
            Signer::new(context, fixed, RequestSigner::new())
        };
        let hint = "set AZURE_STORAGE_KEY, AZURE_STORAGE_SAS_TOKEN or the service principal \
                 variables, or run `az login`";
        ReloadingSigner::new(rest, (&environment, files), (!is_anonymous).then_some(make), hint)
    }
}
