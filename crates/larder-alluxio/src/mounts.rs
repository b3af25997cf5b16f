// SPDX-License-Identifier: Apache-2.0
//! Translates Alluxio's mounts: their names, flags and freshness. `stores` does the rest.

use std::collections::BTreeSet;

use larder_core::{Error, MountName, Result};
use larder_ufs::location::{canonical, redact_credentials};
use toml::Value;

use crate::{
    Validator,
    mount_table::MountEntry,
    site::Site,
    stores::{self, Store},
    units::{format_millis, parse_millis},
};

pub(crate) const SYNC_INTERVAL: &str = "alluxio.user.file.metadata.sync.interval";
const ROOT_UFS: &str = "alluxio.master.mount.table.root.ufs";
/// The root of Alluxio 3, which has no master to ask.
const ROOT_UFS_3: &str = "alluxio.dora.client.ufs.root";
const ROOT_READ_ONLY: &str = "alluxio.master.mount.table.root.readonly";
/// Keeps the name of a credentials file short.
const LABEL_LENGTH_MAX: usize = 56;

/// The translation of one of Alluxio's mounts.
pub(crate) struct TranslatedMount<'a> {
    pub(crate) entry: &'a MountEntry,
    /// The mount's name, which is its mount point.
    pub(crate) name: MountName,
    /// Stands for the mount in the names of profiles and files.
    pub(crate) label: String,
    /// The store, or the reason why Larder cannot mount it.
    pub(crate) store: Result<Store, String>,
}

/// Completes the root mount from the site's properties, or adds it if the table has none.
pub(crate) fn add_root(site: &Site, entries: &mut Vec<MountEntry>) -> Result<()> {
    let scope = site.scope();
    // Before 2.2, the table shows a read-only root as writable.
    let is_read_only = scope.flag(ROOT_READ_ONLY)?;
    let root_key = if site.get(ROOT_UFS_3).is_some() { ROOT_UFS_3 } else { ROOT_UFS };
    if let Some(root) = entries.iter_mut().find(|it| it.mount_point == "/") {
        root.is_read_only |= is_read_only;
        let configured = site.scope();
        let is_same = |ufs: String| ufs.trim_end_matches('/') == root.ufs.trim_end_matches('/');
        if configured.text(root_key).ok().flatten().is_some_and(is_same) {
            configured.commit();
        }
    } else if let Some(ufs) = scope.text(root_key)? {
        let mount_point = "/".to_owned();
        entries.insert(0, MountEntry { mount_point, ufs, is_read_only, options: Vec::new() });
    } else if entries.is_empty() {
        return Err(Error::invalid(format!(
            "found no mount: {ROOT_UFS} is not set; pass the output of `alluxio fs mount` with \
             --mounts"
        )));
    } else {
        return Ok(());
    }
    scope.commit();
    Ok(())
}

pub(crate) fn translate<'a>(
    site: &Site,
    entries: &'a [MountEntry],
    check: Validator,
) -> Result<Vec<TranslatedMount<'a>>> {
    let mut labels = BTreeSet::new();
    let mut mounts = Vec::new();
    for entry in entries {
        let scope = site.mount_scope(&entry.mount_point, &entry.options);
        let name = MountName::new(&entry.mount_point)?;
        let label = unique_label(&entry.mount_point, &mut labels);
        let store = match stores::translate(&entry.ufs, &scope)? {
            Some(mut store) => {
                if !entry.is_read_only && !store.is_read_only {
                    store.settings.push(("writable", true.into()));
                }
                store.settings.extend(freshness(site, entry)?.map(|it| ("freshness", it)));
                validate(&name, store, check)
            }
            None => Err("Larder has no such store, or its endpoint or region is not set; mount \
                         it through an S3 gateway or as a directory"
                .to_owned()),
        };
        if store.is_ok() {
            scope.commit();
        }
        mounts.push(TranslatedMount { entry, name, label, store });
    }
    Ok(mounts)
}

fn freshness(site: &Site, entry: &MountEntry) -> Result<Option<Value>> {
    let scope = site.mount_scope(&entry.mount_point, &entry.options);
    let millis = scope.parsed(SYNC_INTERVAL, parse_millis)?;
    let Some(freshness) = millis.and_then(freshness_of) else { return Ok(None) };
    scope.commit();
    Ok(Some(freshness.into()))
}

/// Translates a sync interval. Alluxio's "never" does not become `immutable`, which would hide
/// files that are overwritten through Alluxio while both run.
pub(crate) fn freshness_of(millis: i64) -> Option<String> {
    let millis = u64::try_from(millis).ok()?;
    Some(if millis == 0 { "always".to_owned() } else { format_millis(millis) })
}

/// Derives a word for a mount point: `/Data/logs` gives `data-logs`.
fn unique_label(mount_point: &str, taken: &mut BTreeSet<String>) -> String {
    let words = mount_point.split(|c: char| !c.is_ascii_alphanumeric()).filter(|it| !it.is_empty());
    let mut joined = words.collect::<Vec<_>>().join("-").to_ascii_lowercase();
    joined.truncate(LABEL_LENGTH_MAX);
    let base = match joined.trim_end_matches('-') {
        _ if mount_point == "/" => "root".to_owned(),
        "" => "mount".to_owned(),
        name => name.to_owned(),
    };
    let mut name = base.clone();
    let mut number = 1;
    while !taken.insert(name.clone()) {
        number += 1;
        name = format!("{base}-{number}");
    }
    name
}

/// Checks the mount as `larder config check` would, except for its credentials.
fn validate(name: &MountName, mut store: Store, check: Validator) -> Result<Store, String> {
    let endpoints = store.settings.iter().filter(|(name, _)| *name == "endpoint");
    let is_secret = |address: &str| !store.uri.starts_with("file:") && shown(address) != address;
    if endpoints.filter_map(|(_, value)| value.as_str()).chain([store.uri.as_str()]).any(is_secret)
    {
        return Err("its URI or endpoint contains a password or a query; put credentials in a \
                    credentials_file"
            .to_owned());
    }
    store.uri = canonical(&store.uri).map_err(|it| it.to_string())?;
    let settings = store.settings.iter().filter(|(name, _)| *name != "credentials_file");
    check(&table(name, &store.uri, settings)).map_err(|it| it.to_string())?;
    Ok(store)
}

/// Formats a `[[mount]]` table.
pub(crate) fn table<'a>(
    name: &MountName,
    uri: &str,
    settings: impl Iterator<Item = &'a (&'static str, Value)>,
) -> String {
    let lines: Vec<_> = settings.map(|(key, value)| format!("{key} = {value}\n")).collect();
    let name = Value::from(name.as_str());
    let uri = Value::from(uri);
    format!("[[mount]]\nname = {name}\nuri = {uri}\n{}", lines.concat())
}

/// Returns an address without its password and query.
pub(crate) fn shown(address: &str) -> String {
    // In Azure's URIs, a container name precedes the `@`.
    let has_password = address
        .split_once("://")
        .is_some_and(|(_, rest)| rest.split_once('@').is_some_and(|(user, _)| user.contains(':')));
    let address = if has_password { redact_credentials(address) } else { address.to_owned() };
    address.split('?').next().unwrap_or_default().to_owned()
}
