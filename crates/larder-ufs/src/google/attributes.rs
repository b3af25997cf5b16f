// SPDX-License-Identifier: Apache-2.0
//! The attributes that only Google's objects have: the Cloud KMS key and the storage class. A new
//! object gets its bucket's key and class unless the request names others, even if the object is a
//! copy.

use http::HeaderMap;
use larder_core::{Attributes, attribute::field};
use serde_json::{Map, Value, json};

use crate::adapter::rest;

/// The storage classes that an edit, or a copy to another bucket, preserves.
pub(super) const COLD_CLASSES: [&str; 3] = ["NEARLINE", "COLDLINE", "ARCHIVE"];
/// The names of an object's holds in the JSON API.
pub(super) const HOLDS: [&str; 2] = ["temporaryHold", "eventBasedHold"];

/// Returns the store-specific fields in the response to a HEAD or GET.
pub(super) fn fields(response: &HeaderMap) -> Vec<(String, String)> {
    // A response names the version of the key, and a request must not.
    let key = rest::header_str(response, field::GOOGLE_KEY)
        .and_then(|key| key.split("/cryptoKeyVersions/").next());
    let class =
        rest::header_str(response, field::GOOGLE_CLASS).filter(|it| COLD_CLASSES.contains(it));
    let fields = [(field::GOOGLE_KEY, key), (field::GOOGLE_CLASS, class)].into_iter();
    fields.filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned()))).collect()
}

/// Returns the JSON description of an object that is to have `attributes`. The key is not part of
/// it, but a parameter of the request.
pub(super) fn resource(name: &str, attributes: &Attributes) -> Value {
    let it = rest::with_content_type(name, attributes);
    let metadata: Map<_, _> =
        it.user.into_iter().map(|(name, value)| (name, Value::from(value))).collect();
    let mut resource = json!({
        "name": name, "metadata": metadata, "cacheControl": it.cache_control,
        "contentType": it.content_type, "contentEncoding": it.content_encoding,
        "contentLanguage": it.content_language, "contentDisposition": it.content_disposition,
    });
    if let Some(class) = attributes.field(field::GOOGLE_CLASS) {
        resource["storageClass"] = class.into();
    }
    let acl = attributes.field(field::GOOGLE_ACL);
    if let Some(acl) = acl.and_then(|it| serde_json::from_str::<Value>(it).ok()) {
        resource["acl"] = acl;
    }
    for hold in HOLDS {
        if attributes.field(&format!("{}{hold}", field::GOOGLE_HOLD)).is_some() {
            resource[hold] = true.into();
        }
    }
    resource
}
