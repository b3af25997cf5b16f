// SPDX-License-Identifier: Apache-2.0
//! Resolves the storage account and the credentials for it.

use std::path::PathBuf;

use larder_core::{Error, Result};
use reqsign_azure_storage::{
    ClientCertificateCredentialProvider, ClientSecretCredentialProvider, Credential,
    DefaultCredentialProvider, EnvCredentialProvider, ImdsCredentialProvider, RequestSigner,
    WorkloadIdentityCredentialProvider,
};
use reqsign_core::{Context, ProvideCredential};

use super::platform;
use crate::http::credentials::Secret;
use crate::{
    adapter::{
        SigningClient, from_metadata_service,
        rest::{self, RestClient},
    },
    environment::Environment,
    settings::S3Config,
};

#[derive(Debug)]
pub(crate) struct Account {
    name: String,
    pub(crate) endpoint: String,
    file: Option<PathBuf>,
    environment: Environment,
    is_anonymous: bool,
}

impl Secret for Credential {
    fn identity(&self) -> impl PartialEq {
        match self {
            Self::SharedKey { account_key: token, .. }
            | Self::SasToken { token, .. }
            | Self::BearerToken { token, .. } => token,
        }
    }
}

impl ProvideCredential for Account {
    type Credential = Credential;

    async fn provide_credential(
        &self,
        context: &Context,
    ) -> reqsign_core::Result<Option<Credential>> {
        if let Some(fixed) = self.key_or_signature() {
            return Ok(Some(fixed));
        }
        if let Some(provided) = EnvCredentialProvider::new().provide_credential(context).await? {
            return Ok(Some(provided));
        }
        // After a service principal no other source is tried, which would be another identity.
        let is_configured = |variable| context.env_var(variable).is_some();
        let secrets =
            ["AZURE_CLIENT_CERTIFICATE_PATH", "AZURE_CLIENT_SECRET", "AZURE_FEDERATED_TOKEN_FILE"];
        let missing =
            ["AZURE_TENANT_ID", "AZURE_CLIENT_ID"].into_iter().find(|it| !is_configured(it));
        if let Some((set, missing)) = secrets.into_iter().find(|it| is_configured(it)).zip(missing)
        {
            return Err(reqsign_core::Error::config_invalid(format!(
                "{set} is set, but {missing} is not"
            )));
        }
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

    pub(super) fn into_signer(self, rest: &RestClient) -> SigningClient<Credential> {
        let environment = self.environment.clone();
        let files = Vec::from_iter(self.file.clone());
        let hint = "set AZURE_STORAGE_KEY, AZURE_STORAGE_SAS_TOKEN or the service principal \
                    variables, or run `az login`";
        let provider = (!self.is_anonymous).then_some(self);
        SigningClient::new(rest, &environment, files, provider, RequestSigner::new(), hint)
    }

    fn key_or_signature(&self) -> Option<Credential> {
        let connection = connection(self.file.as_ref(), &self.environment).unwrap_or_default();
        let get = |name, variables| match connection.is_empty() && self.file.is_none() {
            true => self.environment.first(variables).map(str::to_owned),
            false => field(&connection, name),
        };
        if let Some(key) = get("AccountKey", &["AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY"]) {
            return Some(Credential::with_shared_key(&self.name, &key));
        }
        // A file that has lost its secret gives an invalid token, and not another identity.
        let token = get("SharedAccessSignature", &["AZURE_STORAGE_SAS_TOKEN"])
            .or(self.file.as_ref().map(|_| String::new()))?;
        Some(Credential::with_sas_token(token.trim_start_matches('?')))
    }
}
