// SPDX-License-Identifier: Apache-2.0
//! Looks up Alluxio's properties: aliases, repeated keys, `${…}`, and the options of a mount, which
//! take precedence over the site's properties.

use std::{cell::RefCell, collections::BTreeMap};

use larder_core::Result;

use crate::properties::Property;

/// The prefix of the site properties that are options of the root mount.
pub(crate) const ROOT_OPTION: &str = "alluxio.master.mount.table.root.option.";

/// Earlier names that Alluxio 2.x accepts, each with the name in 2.9.
const ALIASES: [(&str, &str); 6] = [
    ("aws.accessKeyId", "s3a.accessKeyId"),
    ("aws.secretKey", "s3a.secretKey"),
    ("alluxio.underfs.address", "alluxio.master.mount.table.root.ufs"),
    ("alluxio.worker.memory.size", "alluxio.worker.ramdisk.size"),
    ("alluxio.underfs.s3a.secure.http.enabled", "alluxio.underfs.s3.secure.http.enabled"),
    (
        "alluxio.underfs.s3a.server.side.encryption.enabled",
        "alluxio.underfs.s3.server.side.encryption.enabled",
    ),
];

/// Alluxio's defaults for properties that others refer to. `alluxio.home` is not among them,
/// because the start scripts set it to wherever Alluxio is installed.
const DEFAULTS: [(&str, &str); 3] = [
    ("alluxio.work.dir", "${alluxio.home}"),
    ("alluxio.conf.dir", "${alluxio.home}/conf"),
    ("alluxio.logs.dir", "${alluxio.work.dir}/logs"),
];

/// Limits on expanding one value.
const REFERENCES_MAX: usize = 100;
const VALUE_LENGTH_MAX: usize = 64 << 10;

/// The properties of all `alluxio-site.properties` files.
pub(crate) struct Site {
    pub(crate) properties: Vec<Property>,
    /// The index of the last property of each canonical name.
    last: BTreeMap<String, usize>,
}

/// The properties that apply to one mount, or to the caches. Records those that are read.
pub(crate) struct Scope<'a> {
    site: &'a Site,
    options: &'a [Property],
    is_root: bool,
    read: RefCell<Vec<&'a Property>>,
}

/// The result of looking up a secret.
pub(crate) enum Secret {
    Unset,
    /// Set, but masked or a reference to something outside the files.
    Hidden,
    Known(String),
}

impl Site {
    pub(crate) fn new(properties: Vec<Property>) -> Self {
        let last = properties.iter().enumerate().map(|(at, it)| (canonical(&it.key), at)).collect();
        Self { properties, last }
    }

    /// Returns the property that is in effect for `key` or its alias.
    pub(crate) fn get(&self, key: &str) -> Option<&Property> {
        self.properties.get(*self.last.get(&canonical(key))?)
    }

    pub(crate) fn scope(&self) -> Scope<'_> {
        self.mount_scope("", &[])
    }

    pub(crate) fn mount_scope<'a>(&'a self, point: &str, options: &'a [Property]) -> Scope<'a> {
        Scope { site: self, options, is_root: point == "/", read: RefCell::default() }
    }
}

fn canonical(key: &str) -> String {
    let (prefix, name) = key.strip_prefix(ROOT_OPTION).map_or(("", key), |it| (ROOT_OPTION, it));
    let name = ALIASES.iter().find(|(alias, _)| *alias == name).map_or(name, |(_, name)| name);
    format!("{prefix}{name}")
}

fn is_masked(value: &str) -> bool {
    !value.is_empty() && value.chars().all(|c| c == '*')
}

impl<'a> Scope<'a> {
    /// Returns the expanded value of `key`, or `None` if it is unset or empty.
    pub(crate) fn text(&self, key: &str) -> Result<Option<String>> {
        self.parsed(key, |text| Ok(text.to_owned()))
    }

    /// Returns whether `key` is set to `true`.
    pub(crate) fn flag(&self, key: &str) -> Result<bool> {
        let parse = |text: &str| {
            text.to_ascii_lowercase().parse().map_err(|_| "expected true or false".to_owned())
        };
        Ok(self.parsed(key, parse)?.unwrap_or(false))
    }

    /// Parses the expanded value of `key`. An error names the property and its line.
    pub(crate) fn parsed<T>(
        &self,
        key: &str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>> {
        let Some(property) = self.find(key) else { return Ok(None) };
        let value = self.expand(property).map_err(|it| property.error(&it))?;
        let parsed = (!value.is_empty()).then(|| parse(&value)).transpose();
        parsed.map_err(|problem| {
            let hint = "; a # starts a comment only at the beginning of a line";
            property.error(&(problem + if value.contains('#') { hint } else { "" }))
        })
    }

    /// Looks up a secret. If a mount's own is masked, the site's is not used in its place, because
    /// that may be another identity.
    pub(crate) fn secret(&self, key: &str) -> Secret {
        match self.find(key).map(|it| self.expand(it)) {
            None => Secret::Unset,
            Some(Ok(value)) if value.is_empty() => Secret::Unset,
            Some(Ok(value)) if !is_masked(&value) && !value.contains(char::is_control) => {
                Secret::Known(value)
            }
            Some(_) => Secret::Hidden,
        }
    }

    /// Marks the properties that were read as imported.
    pub(crate) fn commit(self) {
        self.read.into_inner().iter().for_each(|it| it.is_imported.set(true));
    }

    fn find(&self, key: &str) -> Option<&'a Property> {
        let listed = self.options.iter().rfind(|it| canonical(&it.key) == key);
        let of_root = self.site.get(&format!("{ROOT_OPTION}{key}")).filter(|_| self.is_root);
        let mut read = self.read.borrow_mut();
        // The mount table repeats the root's options, but masks their secrets.
        let found = match (listed, of_root) {
            (Some(listed), Some(of_root)) if is_masked(&listed.value) => {
                read.push(listed);
                of_root
            }
            (Some(listed), Some(of_root)) => {
                read.push(of_root);
                listed
            }
            _ => listed.or(of_root).or_else(|| self.site.get(key))?,
        };
        read.push(found);
        Some(found)
    }

    /// Replaces each `${name}`, innermost first.
    fn expand(&self, property: &Property) -> Result<String, String> {
        let mut value = property.value.clone();
        for _ in 0..=REFERENCES_MAX {
            if value.len() > VALUE_LENGTH_MAX {
                break;
            }
            let Some((start, name)) = first_reference(&value) else { return Ok(value) };
            let referenced = self.site.get(name);
            self.read.borrow_mut().extend(referenced);
            let default =
                || DEFAULTS.iter().find(|(property, _)| *property == name).map(|(_, value)| *value);
            let Some(replacement) = referenced.map(|it| it.value.as_str()).or_else(default) else {
                let name = name.escape_debug();
                return Err(format!("${{{name}}} is not defined; add a line {name}=VALUE"));
            };
            let end = start + name.len() + "${}".len();
            value.replace_range(start..end, replacement);
        }
        Err("its ${…} references are circular, or the value is too long; write it out".to_owned())
    }
}

/// Returns the offset and the name of the first `${name}` that contains no other.
fn first_reference(value: &str) -> Option<(usize, &str)> {
    value.match_indices("${").find_map(|(start, _)| {
        let rest = &value[start + 2..];
        let (name, after) = rest.split_at(rest.find(['{', '}'])?);
        after.starts_with('}').then_some((start, name))
    })
}
