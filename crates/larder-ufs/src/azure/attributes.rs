// SPDX-License-Identifier: Apache-2.0
//! The attributes that only blobs have: encryption scope, access tier, immutability policy, legal
//! hold and index tags. A new blob has none of them unless its request names them.

use http::{HeaderMap, Method, request::Parts};
use larder_core::{Attribute, Attributes, ErrorKind, Result, UnixMillis, attribute::field};
use larder_xml::Element;

use super::store::{Azure, is_directory};
use crate::{
    adapter::rest::{self, set_header},
    http::{OutgoingBody, headers},
    metadata::encode_tags,
};

/// The access tiers that a copy preserves. An archived blob cannot be copied.
const TIERS: [&str; 3] = ["Hot", "Cool", "Cold"];
/// The scope that Azure reports for a blob that has none of its own.
const ACCOUNT_SCOPE: &str = "$account-encryption-key";

/// Returns the store-specific fields in a blob's properties.
pub(super) fn fields(properties: &HeaderMap) -> Vec<(String, String)> {
    // A blob without a tier of its own follows the account's default, and so does its copy.
    let is_inferred = rest::header_str(properties, "x-ms-access-tier-inferred") == Some("true");
    // A policy that has ended protects nothing, and Azure rejects it on a write.
    let until = rest::header_str(properties, field::AZURE_RETAIN_UNTIL)
        .and_then(|it| httpdate::parse_http_date(it).ok());
    let is_retained = until.map(UnixMillis::from_system_time) > headers::response_date(properties);
    let fields = properties.keys().filter_map(|name| {
        let name = name.as_str();
        let value = rest::header_str(properties, name)?;
        let is_set = match name {
            field::AZURE_TIER => !is_inferred && TIERS.contains(&value),
            field::AZURE_SCOPE => value != ACCOUNT_SCOPE,
            field::AZURE_HOLD => value == "true",
            field::AZURE_TAG_COUNT => value != "0",
            field::AZURE_ACL => !is_directory(properties),
            name => name.starts_with(field::AZURE_POLICY) && is_retained,
        };
        is_set.then(|| (name.to_owned(), value.to_owned()))
    });
    let mut fields: Vec<_> = fields.collect();
    fields.sort();
    fields
}

/// Names the encryption scope, which every request that writes data or metadata has to repeat.
pub(super) fn set_scope(head: &mut Parts, attributes: &Attributes) -> Result<()> {
    let scope = attributes.field(field::AZURE_SCOPE);
    scope.map_or(Ok(()), |scope| set_header(head, field::AZURE_SCOPE, scope))
}

/// Adds the headers that give a new blob the store-specific fields and tags of `attributes`.
pub(super) fn set_fields(head: &mut Parts, attributes: &Attributes) -> Result<()> {
    let kinds = [Attribute::Encryption, Attribute::StorageClass, Attribute::Lock];
    let fields = kinds.into_iter().flat_map(|kind| attributes.fields(kind));
    for (name, value) in fields.filter(|(name, _)| name.starts_with("x-ms-")) {
        set_header(head, name, value)?;
    }
    attributes.tags.iter().try_for_each(|tags| set_header(head, "x-ms-tags", tags))
}

impl Azure {
    /// Returns a blob's index tags. Reading them needs a permission that few roles include.
    pub(super) async fn get_tags(&self, name: &str) -> Result<Option<String>> {
        let head = rest::request_head(Method::GET, &format!("{}&comp=tags", self.url(name)))?;
        match self.send(head, OutgoingBody::empty(), name).await {
            Err(error) if error.kind() == ErrorKind::Denied => Err(error.context(
                "cannot keep the blob's index tags without the permission to read them (the \
                     role Storage Blob Data Owner has it)",
            )),
            reply => {
                let root = Element::parse(&self.rest.bytes(reply?).await?);
                Ok(encode_tags(&root.map_err(rest::invalid_response)?))
            }
        }
    }
}
