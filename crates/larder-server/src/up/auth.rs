// SPDX-License-Identifier: Apache-2.0
//! Builds the authentication settings: the keys used for anonymous and FUSE callers, and the
//! trusted OIDC issuers.

use std::{path::PathBuf, sync::Arc};

use larder_async_trait::async_trait;
use larder_client::rights::{DefaultKeys, DocumentFetcher, Issuer, IssuerSettings};
use larder_core::{Clock, Error, Result};
use larder_ufs::DocumentClient;

use crate::config::Config;

pub(super) fn implicit_keys(config: &Config) -> Result<DefaultKeys> {
    let users = config.fuse.users.iter().flatten().map(|(uid, key)| {
        let wrong = |_| {
            Error::invalid(format!(
                "fuse.users: '{uid}' is not a numeric UID; use the number printed by `id -u`"
            ))
        };
        Ok((uid.parse().map_err(wrong)?, key.clone()))
    });
    Ok(DefaultKeys {
        anonymous: config.s3.anonymous_key.clone(),
        mount: config.fuse.key.clone(),
        users: users.collect::<Result<_>>()?,
    })
}

pub(super) fn issuers(config: &Config, clock: &Clock) -> Result<Arc<[Issuer]>> {
    let issuers = config.issuer.iter().cloned().map(|it| {
        if it.jwks_file.is_none() {
            DocumentClient::parse_url(it.jwks_url.as_ref().unwrap_or(&it.url))
                .map_err(|error| error.context("issuer"))?;
        }
        let client = DocumentClient::new(it.ca_file, clock.clone())?;
        let web = Arc::new(HttpDocuments { client, token_file: it.token_file });
        let settings = IssuerSettings {
            url: it.url,
            audience: it.audience,
            jwks_file: it.jwks_file,
            jwks_url: it.jwks_url,
            subjects: it.subjects,
        };
        Ok(Issuer::new(settings, web, clock.clone()))
    });
    issuers.collect()
}

#[derive(Debug)]
struct HttpDocuments {
    client: DocumentClient,
    token_file: Option<PathBuf>,
}

#[async_trait]
impl DocumentFetcher for HttpDocuments {
    async fn get(&self, url: &str) -> Result<Vec<u8>> {
        let Some(file) = &self.token_file else {
            return self.client.get(url, None).await.map(Vec::from);
        };
        // Read each time, because the kubelet rotates the token.
        let token = tokio::fs::read_to_string(file).await.map_err(|error| {
            Error::invalid(format!("cannot read token_file {}: {error}", file.display()))
        })?;
        self.client.get(url, Some(token.trim())).await.map(Vec::from)
    }
}
