// SPDX-License-Identifier: Apache-2.0
//! Collects all errors and warnings of a configuration file, with line numbers.
//!
//! Startup validation stops at the first error that involves more than one value. To find all such
//! errors, this module starts from an empty configuration and adds the file's TOML tables to it.
//! Each table that would make the configuration invalid is reported and skipped.

use std::{collections::BTreeSet, path::Path};

use larder_client::rights::ReplicatedKeyStore;
use larder_core::{ByteSize, ErrorKind, Result};
use larder_s3::AccessKeys;
use larder_server::{
    config::{Config, ConfigLayers, ConfigTable, PathRule},
    credentials::add_file,
    effective::{EffectiveConfig, apply, check_ports},
    global_arguments::ArgSources,
    machine::DiskInfo,
    override_arguments::Overrides,
    up,
};

use larder_worker::{Rule, counts_against_shares, inherited_settings};

/// A cache size below this is probably missing its unit.
const CACHE_MIN: ByteSize = ByteSize(1 << 20);
/// Any other nonzero size below this is probably missing its unit.
const SIZE_MIN: ByteSize = ByteSize(4 << 10);

type Table<'a> = (&'static str, &'a ConfigTable);

pub(super) struct ConfigDiagnostics {
    pub(super) errors: Vec<String>,
    pub(super) warnings: Vec<String>,
}

pub(super) fn diagnose(
    file: &Path,
    overrides: &Overrides,
    sources: &ArgSources,
) -> ConfigDiagnostics {
    let mut layers = ConfigLayers::with_defaults();
    let read = [layers.apply_file(file), apply(&mut layers, overrides, sources)];
    let mut mistakes: Vec<_> =
        read.into_iter().filter_map(|it| Some(it.err()?.to_string())).collect();
    let mut tables = layers.tables();
    // Order the tables so that each comes after those it refers to.
    tables.sort_by_key(|(section, _)| match *section {
        "rules" | "sync" | "check" => 2,
        other => u8::from(other == "mount"),
    });
    let at = |entry: &ConfigTable, message: &str| match entry.line_of(message) {
        0 => message.to_owned(),
        line => format!("{}:{line}: {message}", file.display()),
    };
    let invalid = find_invalid_tables(&mut ConfigLayers::with_defaults(), &tables);
    let mounts = || tables.iter().filter_map(|(_, entry)| entry.name());
    let is_follow_up_error =
        |why: &str| mounts().any(|name| why.contains(&format!("no mount '{name}'")));
    mistakes.extend(
        invalid
            .iter()
            .filter(|(_, why)| !is_follow_up_error(why))
            .map(|(entry, why)| at(entry, why)),
    );
    let warnings = tables.iter().flat_map(|&(section, table)| {
        let alone = Config::from_layers(&ConfigLayers::with_defaults().with(&[(section, table)]));
        alone.map(|it| likely_mistakes(&it)).into_iter().flatten().map(move |why| at(table, &why))
    });
    let changes = Config::from_layers(&layers).map(|it| changed_meanings(&it)).unwrap_or_default();
    ConfigDiagnostics { errors: mistakes, warnings: warnings.chain(changes).collect() }
}

/// Describes how each rule differs from what it meant up to 0.4.0, when rules inherited nothing. A
/// rule that states `inherit` or a newer setting was written for this meaning.
fn changed_meanings(config: &Config) -> Vec<String> {
    let rules = up::rules::from_config(config);
    let inherited = inherited_settings(&rules);
    let describe = |rule: &Rule| {
        let settings = inherited.iter().filter(|it| it.rule == rule.path);
        let mut changes: Vec<_> =
            settings.map(|it| format!("inherits {} from {}", it.setting, it.from)).collect();
        if counts_against_shares(&rules, &rule.path) {
            changes.push("leaves the shares of keys in force".to_owned());
        }
        (!changes.is_empty()).then(|| {
            format!(
                "rule {} now {}; add `inherit = false` for its meaning in 0.4.0, or \
                 `inherit = true` to accept this",
                rule.path,
                changes.join(", and ")
            )
        })
    };
    let is_earlier = |it: &&PathRule| {
        it.inherit.is_none() && it.freshness.is_none() && it.stale_if_error.is_none()
    };
    let earlier = rules.iter().zip(&config.rules).filter(|(_, stated)| is_earlier(stated));
    earlier.filter_map(|(rule, _)| describe(rule)).collect()
}

/// Runs the checks that the server runs at startup and on reload. Missing or unreadable credentials
/// files are ignored, because the user that runs the server may have access to them.
pub(super) fn check(config: &Config) -> Result<()> {
    up::check(config)?;
    let mut keys = AccessKeys::new();
    for file in config.s3.credentials_files.iter().flatten().filter(|it| it.exists()) {
        match add_file(&mut keys, file) {
            Err(error) if error.kind() != ErrorKind::Denied => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Returns a warning for each setting that refers to a key this node does not have. This is not an
/// error, because keys are added while the server runs.
pub(super) fn missing_keys(effective: &EffectiveConfig) -> Vec<String> {
    let EffectiveConfig { config, state, .. } = effective;
    let Some(known) = ReplicatedKeyStore::key_names(&state.join("register")) else {
        return Vec::new();
    };
    let anonymous = config.s3.anonymous_key.iter().map(|key| ("s3.anonymous_key", key));
    let mount = config.fuse.key.iter().map(|key| ("fuse.key", key));
    let users = config.fuse.users.iter().flatten().map(|(_, key)| ("fuse.users", key));
    let subjects = config.issuer.iter().flat_map(|it| it.subjects.values());
    let named = anonymous.chain(mount).chain(users);
    let named: BTreeSet<_> = named.chain(subjects.map(|key| ("issuer.subjects", key))).collect();
    let missing = named.into_iter().filter(|(_, key)| !known.contains(key));
    missing
        .map(|(setting, key)| {
            format!(
                "{setting} refers to the key '{key}', which does not exist in {}, so its \
                 requests are denied; correct the name, or run `larder keys add {key} --policy \
                 FILE`",
                state.display()
            )
        })
        .collect()
}

/// Finds the invalid tables by bisection, and returns them with their errors. Adds the valid tables
/// to `good`.
fn find_invalid_tables<'a>(
    good: &mut ConfigLayers,
    tables: &[Table<'a>],
) -> Vec<(&'a ConfigTable, String)> {
    let tried = good.with(tables);
    let checked = Config::from_layers(&tried).map(|it| check_ports(&it).and_then(|()| check(&it)));
    match (checked, tables) {
        (Ok(Ok(())), _) => {
            *good = tried;
            Vec::new()
        }
        (Ok(Err(why)), [(_, entry)]) => vec![(entry, why.to_string())],
        // A required value is missing, which the file parser has already reported.
        (_, [] | [_]) => Vec::new(),
        _ => tables
            .chunks(tables.len().div_ceil(2))
            .flat_map(|half| find_invalid_tables(good, half))
            .collect(),
    }
}

fn likely_mistakes(config: &Config) -> Vec<String> {
    let sizes = config.cache.iter().filter_map(|cache| match cache.size()? {
        size if size < CACHE_MIN => Some(missing_unit_warning("size", size)),
        size => {
            let total = DiskInfo::inspect(&cache.path).ok()?.total;
            (size > total)
                .then(|| format!("size is {size} but the disk holds only {total}; reduce it"))
        }
    });
    let files = config.mount.iter().filter_map(|it| it.credentials_file.as_ref());
    let files = files.chain(config.s3.credentials_files.iter().flatten()).filter(|it| !it.exists());
    let files =
        files.map(|it| format!("{} does not exist; correct credentials_file", it.display()));
    let rules = config.rules.iter().map(|it| it.path.0.to_string()).filter(|it| it.contains('*'));
    let rules = rules.map(|it| {
        format!("the * in the path {it} is not a wildcard; specify the directory instead")
    });
    // Only a warning, because flags may supply the missing cluster settings.
    let cluster =
        up::check_peer_address(&config.cluster).err().map(|it| format!("[cluster]: {it}"));
    let all = sizes.chain(small_sizes(config)).chain(files).chain(missing_paths(config));
    all.chain(rules).chain(cluster).collect()
}

fn missing_unit_warning(name: &str, size: ByteSize) -> String {
    format!("{name} is {0} bytes; add a unit, as in \"{0}MiB\" or \"{0}GiB\"", size.0)
}

fn small_sizes(config: &Config) -> impl Iterator<Item = String> {
    let rules = config.rules.iter().flat_map(|it| [("pin", it.pin), ("quota", it.quota)]);
    let syncs = config.sync.iter().map(|it| ("bwlimit", it.bwlimit));
    let own = [
        ("memory_budget", Some(config.general.memory_budget())),
        ("rate", Some(config.scrub.rate)),
    ];
    rules.chain(syncs).chain(own).filter_map(|(name, size)| {
        let suspicious = size.filter(|size| size.0 > 0 && *size < SIZE_MIN);
        suspicious.map(|size| missing_unit_warning(name, size))
    })
}

/// Warns about paths that do not exist. They may be created before the server starts.
fn missing_paths(config: &Config) -> impl Iterator<Item = String> {
    let stores = config.mount.iter().filter_map(|it| it.uri.strip_prefix("file://"));
    let key = config.cluster.key_file.as_deref().map(|it| ("key_file", it));
    let log = config.access_log.file.as_deref().and_then(Path::parent).map(|it| ("file", it));
    let all = stores.map(|it| ("uri", Path::new(it))).chain(key).chain(log);
    all.filter(|(_, path)| path.try_exists().is_ok_and(|exists| !exists)).map(|(name, path)| {
        format!("{} does not exist; create it, or correct {name}", path.display())
    })
}
