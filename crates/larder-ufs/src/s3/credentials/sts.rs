// SPDX-License-Identifier: Apache-2.0
//! Assumes an IAM role at the Security Token Service, with other credentials or with a web identity
//! token.

use std::path::Path;

use bytes::Bytes;
use http::{Request, header::CONTENT_TYPE, request::Parts};
use larder_core::{Error, Result};
use larder_xml::Element;
use reqsign_aws_v4::Credential;
use reqsign_core::{Context, hash::hex_sha256};
use url::form_urlencoded::Serializer;

use crate::profile::GLOBAL_REGION;

use super::{
    signer::sign,
    transport::{invalid_request, send},
};

/// Where roles are assumed.
pub(super) struct Sts {
    url: String,
    signing_region: String,
}

/// A role, with the parameters of its sessions.
pub(super) struct Role {
    sts: Sts,
    arn: String,
    parameters: Vec<(&'static str, String)>,
}

impl Sts {
    pub(super) fn new(url: String, region: &str) -> Self {
        let signing_region = if region == GLOBAL_REGION { "us-east-1" } else { region };
        Self { url, signing_region: signing_region.to_owned() }
    }
}

impl Role {
    pub(super) fn new(sts: Sts, arn: &str, session: Option<&str>) -> Self {
        let role = Self { sts, arn: arn.to_owned(), parameters: Vec::new() };
        role.with("RoleSessionName", session.or(Some("larder")))
    }

    /// Adds a parameter, if it has a value.
    pub(super) fn with(mut self, name: &'static str, value: Option<&str>) -> Self {
        self.parameters.extend(value.map(|value| (name, value.to_owned())));
        self
    }

    pub(super) async fn assume(&self, context: &Context, keys: &Credential) -> Result<Credential> {
        let (mut head, body) = self.request(&[("Action", "AssumeRole")])?;
        sign(keys, &mut head, ("sts", &self.sts.signing_region)).await?;
        self.parse(send(context, Request::from_parts(head, body)).await?.body())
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
        let (head, body) =
            self.request(&[("Action", "AssumeRoleWithWebIdentity"), ("WebIdentityToken", token)])?;
        let parsed = self.parse(send(context, Request::from_parts(head, body)).await?.body());
        parsed.map_err(|error| Error::denied(error.message().replace(token, "TOKEN")))
    }

    fn request(&self, own: &[(&str, &str)]) -> Result<(Parts, Bytes)> {
        let body = Serializer::new(String::new())
            .extend_pairs(own)
            .extend_pairs([("Version", "2011-06-15"), ("RoleArn", &self.arn)])
            .extend_pairs(&self.parameters)
            .finish();
        let request = Request::post(&self.sts.url)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .header("x-amz-content-sha256", hex_sha256(body.as_bytes()));
        Ok(request.body(Bytes::from(body)).map_err(invalid_request)?.into_parts())
    }

    fn parse(&self, document: &[u8]) -> Result<Credential> {
        let root = Element::parse(document).ok();
        let text = |name| Some(root.as_ref()?.find_text(name)?.trim().to_owned());
        let credential = || {
            Some(Credential {
                access_key_id: text("AccessKeyId")?,
                secret_access_key: text("SecretAccessKey")?,
                session_token: Some(text("SessionToken")?),
                expires_in: Some(text("Expiration")?.parse().ok()?),
            })
        };
        credential().ok_or_else(|| {
            let cause = match text("Code") {
                Some(code) => format!("{code}: {}", text("Message").unwrap_or_default()),
                None => "the response is not that of STS; set AWS_ENDPOINT_URL_STS".to_owned(),
            };
            Error::denied(format!("cannot assume {} at {}: {cause}", self.arn, self.sts.url))
        })
    }
}
