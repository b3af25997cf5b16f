// SPDX-License-Identifier: Apache-2.0
//! The `user.*` extended attributes of the FUSE mount, as the user metadata `larderxattr`.
//!
//! Stores change the case of metadata names, and restrict the characters of names and values. So
//! all attributes share one field. It has `NAME:VALUE` for each, joined by commas and sorted by
//! name. Both parts are in URL-safe Base64 without padding, and the name lacks its `user.`.

use std::collections::BTreeMap;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};

use crate::Attributes;

/// The name of the user metadata.
pub const FIELD: &str = "larderxattr";
/// The namespace of the attributes that are stored.
pub const NAMESPACE: &[u8] = b"user.";
/// Linux's limit for the length of a name.
const NAME_LENGTH_MAX: usize = 255;

/// The extended attributes of a file or directory. Names include their [`NAMESPACE`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Xattrs(BTreeMap<Vec<u8>, Vec<u8>>);

impl Xattrs {
    /// Extracts the extended attributes from `attributes`, ignoring malformed ones.
    pub fn of(attributes: &Attributes) -> Self {
        let decode = |text: &str| BASE64_URL_SAFE_NO_PAD.decode(text).ok();
        let parse = |entry: &str| {
            let (name, value) = entry.split_once(':')?;
            let name = [NAMESPACE, &decode(name)?].concat();
            Self::is_valid_name(&name).then_some((name, decode(value)?))
        };
        let entries = attributes.user_value(FIELD).into_iter().flat_map(|it| it.split(','));
        Self(entries.filter_map(parse).collect())
    }

    /// Returns whether Linux allows `name` in the [`NAMESPACE`].
    pub fn is_valid_name(name: &[u8]) -> bool {
        name.len() <= NAME_LENGTH_MAX
            && name.strip_prefix(NAMESPACE).is_some_and(|it| !it.is_empty() && !it.contains(&0))
    }

    /// Returns whether there are no attributes.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the names, in order.
    pub fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.0.keys().map(Vec::as_slice)
    }

    /// Returns the value of the attribute `name`.
    pub fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.0.get(name).map(Vec::as_slice)
    }

    /// Sets the attribute with the valid `name`, or removes it if there is no `value`.
    pub fn set(&mut self, name: &[u8], value: Option<&[u8]>) {
        match value {
            Some(value) => self.0.insert(name.to_vec(), value.to_vec()),
            None => self.0.remove(name),
        };
    }

    /// Takes over the changes from `base` to `other`, for each name that is still as in `base`.
    pub fn merge(&mut self, base: &Self, other: &Self) {
        for name in base.names().chain(other.names()) {
            if self.get(name) == base.get(name) {
                self.set(name, other.get(name));
            }
        }
    }

    /// Replaces the extended attributes in `attributes` with these.
    pub fn apply_to(&self, attributes: &mut Attributes) {
        if self.is_empty() {
            return attributes.remove_user_value(FIELD);
        }
        let entries = self.0.iter().filter_map(|(name, value)| {
            let parts = [name.strip_prefix(NAMESPACE)?, value];
            Some(parts.map(|it| BASE64_URL_SAFE_NO_PAD.encode(it)).join(":"))
        });
        attributes.set_user_value(FIELD, Vec::from_iter(entries).join(","));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn xattrs(entries: &[(&str, &str)]) -> Xattrs {
        Xattrs(
            entries
                .iter()
                .map(|(name, it)| (format!("user.{name}").into(), (*it).into()))
                .collect(),
        )
    }

    #[test]
    fn malformed_entries_hide_no_other() {
        let mut attributes = Attributes::default();
        // No colon, no name, a NUL in the name, and a value that is not Base64.
        attributes.set_user_value("Larderxattr", "YQ,:YQ,YQBi:YQ,Yg:*,Yw:ZA,ZQ:".into());
        assert_eq!(Xattrs::of(&attributes), xattrs(&[("c", "d"), ("e", "")]));
    }

    #[test]
    fn a_merge_keeps_the_changes_of_both_sides_and_prefers_its_own() {
        let base = xattrs(&[("both", "0"), ("dropped", "0"), ("own", "0"), ("taken", "0")]);
        let mut own = xattrs(&[("both", "1"), ("dropped", "0"), ("taken", "0")]);
        own.merge(&base, &xattrs(&[("both", "2"), ("new", "2"), ("own", "0"), ("taken", "2")]));
        assert_eq!(own, xattrs(&[("both", "1"), ("new", "2"), ("taken", "2")]));
    }
}
