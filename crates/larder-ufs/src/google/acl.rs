// SPDX-License-Identifier: Apache-2.0
//! The ACLs of objects in a bucket without uniform access. A new object gets the bucket's default
//! ACL unless its request names another, even if the object is a copy.

use http::Method;
use larder_core::{ErrorKind, Result};
use serde::{Deserialize, Serialize};

use super::store::Google;
use crate::{
    adapter::{
        rest::{self, encode_component, query},
        split_version,
    },
    http::OutgoingBody,
};

/// The entity prefixes and roles of `projectPrivate`, which is Google's default.
const PROJECT_PRIVATE: [(&str, &str); 3] =
    [("project-editors-", "OWNER"), ("project-owners-", "OWNER"), ("project-viewers-", "READER")];

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct AclEntry {
    entity: String,
    role: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ObjectAccess {
    acl: Vec<AclEntry>,
    owner: Owner,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Owner {
    entity: String,
}

impl Google {
    /// Returns an object's ACL in JSON, unless it has none or Google's default.
    pub(super) async fn chosen_acl(&self, name: &str) -> Result<Option<String>> {
        let entries = self.acl_entries(name).await?;
        let is_default = entries.len() == PROJECT_PRIVATE.len()
            && entries.iter().zip(PROJECT_PRIVATE).all(|(entry, (prefix, role))| {
                entry.entity.starts_with(prefix) && entry.role == role
            });
        let is_chosen = !entries.is_empty() && !is_default;
        Ok(is_chosen.then(|| serde_json::to_string(&entries).expect("plain values")))
    }

    /// Returns the sorted entries that give a new object the ACL of `name`. There are none if the
    /// bucket has uniform access, or if the credentials may not read ACLs.
    pub(super) async fn acl_entries(&self, name: &str) -> Result<Vec<AclEntry>> {
        let (object, generation) = split_version(name);
        let more = query(&[("generation", generation), ("fields", Some("acl(entity,role),owner"))]);
        let url = format!("{}/{}?projection=full{more}", self.objects(), encode_component(object));
        let head = rest::request_head(Method::GET, &url)?;
        let reply = self.request_json::<ObjectAccess>(head, OutgoingBody::empty(), name).await;
        let ObjectAccess { mut acl, owner } = match reply {
            Err(error) if matches!(error.kind(), ErrorKind::Denied | ErrorKind::NotFound) => {
                return Ok(Vec::new());
            }
            reply => reply?,
        };
        // Google adds the owner of each new object. An empty list would select the default ACL.
        if acl.iter().any(|entry| entry.entity != owner.entity) {
            acl.retain(|entry| entry.entity != owner.entity);
        }
        acl.sort();
        Ok(acl)
    }
}
