// SPDX-License-Identifier: Apache-2.0
//! The holds of objects, and their ACLs in a bucket without uniform access. A new object gets the
//! bucket's defaults unless its request names others, even if the object is a copy.

use http::Method;
use larder_core::{ErrorKind, Result, attribute::field};
use serde::{Deserialize, Serialize};

use super::{attributes::HOLDS, store::Google};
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
#[serde(default, rename_all = "camelCase")]
pub(super) struct ObjectAccess {
    /// The sorted entries that give a new object this one's ACL. There are none if the bucket has
    /// uniform access, or if the credentials may not read ACLs.
    pub(super) acl: Vec<AclEntry>,
    owner: Owner,
    temporary_hold: bool,
    event_based_hold: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Owner {
    entity: String,
}

impl ObjectAccess {
    /// Returns the names of the holds that are set, as in [`HOLDS`].
    pub(super) fn holds(&self) -> impl Iterator<Item = &'static str> {
        let holds = HOLDS.into_iter().zip([self.temporary_hold, self.event_based_hold]);
        holds.filter_map(|(name, is_set)| is_set.then_some(name))
    }

    /// Returns the holds, and the ACL unless there is none or Google's default.
    pub(super) fn fields(&self) -> Vec<(String, String)> {
        let is_default = self.acl.len() == PROJECT_PRIVATE.len()
            && self.acl.iter().zip(PROJECT_PRIVATE).all(|(entry, (prefix, role))| {
                entry.entity.starts_with(prefix) && entry.role == role
            });
        let acl = (!self.acl.is_empty() && !is_default).then(|| {
            (field::GOOGLE_ACL.to_owned(), serde_json::to_string(&self.acl).expect("plain values"))
        });
        let hold = |name| (format!("{}{name}", field::GOOGLE_HOLD), "true".to_owned());
        self.holds().map(hold).chain(acl).collect()
    }
}

impl Google {
    /// Fetches the ACL and the holds of `name`.
    pub(super) async fn access(&self, name: &str) -> Result<ObjectAccess> {
        let holds = HOLDS.join(",");
        let all = format!("acl(entity,role),owner,{holds}");
        let reply = match self.request_access(name, "full", &all).await {
            // The holds need no more than the permission to read the object.
            Err(error) if error.kind() == ErrorKind::Denied => {
                self.request_access(name, "noAcl", &holds).await
            }
            reply => reply,
        };
        let mut access = match reply {
            Err(error) if matches!(error.kind(), ErrorKind::Denied | ErrorKind::NotFound) => {
                ObjectAccess::default()
            }
            reply => reply?,
        };
        let ObjectAccess { acl, owner, .. } = &mut access;
        // Google adds the owner of each new object. An empty list would select the default ACL.
        if acl.iter().any(|entry| entry.entity != owner.entity) {
            acl.retain(|entry| entry.entity != owner.entity);
        }
        acl.sort();
        Ok(access)
    }

    async fn request_access(
        &self,
        name: &str,
        projection: &str,
        fields: &str,
    ) -> Result<ObjectAccess> {
        let (object, generation) = split_version(name);
        let more = query(&[("generation", generation), ("fields", Some(fields))]);
        let object = encode_component(object);
        let url = format!("{}/{object}?projection={projection}{more}", self.objects());
        self.request_json(rest::request_head(Method::GET, &url)?, OutgoingBody::empty(), name).await
    }
}
