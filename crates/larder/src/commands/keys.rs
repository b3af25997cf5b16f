// SPDX-License-Identifier: Apache-2.0
//! `larder keys`.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
};

use larder_client::rights::{
    Policy,
    key_store::{KeyChange, KeyChangeResult, KeyOperation, KeyReport},
};
use larder_control::MountListing;
use larder_core::{ByteSize, Error, Result};
use larder_overview::Overview;
use larder_protocol::wire::message::WorkerReport;
use larder_replication::describe_unconfirmed;
use larder_server::{
    credentials::read_single_profile,
    exit::{CliError, CliResult},
    output::{self, Format},
};
use serde_json::json;

use super::{
    directory_policy::{Access, DirectoryRight, policy_of, rights_of},
    display, history, server,
};
use crate::key_arguments::{KeyArgs, KeysCommand, SetKeyArgs};

const PARTLY_APPLIED: &str =
    "the change was applied, and unreachable nodes will receive it when they are back";

const ROUTE: &str = "/v1/keys";
/// Read limit for a policy file, larger than any valid policy.
const READ_MAX: u64 = 1 << 20;

pub(super) async fn run(state: &Path, command: KeysCommand, format: Format) -> CliResult {
    let known = async || server::get::<Vec<KeyReport>>(state, ROUTE, &[]).await;
    let read_credentials =
        |file: Option<PathBuf>| file.as_deref().map(read_single_profile).transpose();
    let changes = match command {
        KeysCommand::List => {
            return list(&known().await?, &history::best_effort(state, "1d").await?, format);
        }
        KeysCommand::Show { name } => return show(state, &known().await?, &name, format).await,
        KeysCommand::Add { key, credentials } => {
            let credentials = read_credentials(credentials)?;
            let rights = Some(named_rights(&key)?).filter(|it| !it.is_empty());
            vec![KeyChange { credentials, ..change_from_args(key, rights, KeyOperation::Add)? }]
        }
        KeysCommand::Set(set) => {
            let rights = changed_rights(&set, &known().await?)?;
            vec![change_from_args(set.key, rights, KeyOperation::Set)?]
        }
        KeysCommand::Remove { name } => vec![change(name, KeyOperation::Remove)],
        KeysCommand::Rotate { name, keep, credentials } => {
            let keep_s = u32::try_from(keep.0.as_secs()).unwrap_or(u32::MAX);
            let credentials = read_credentials(credentials)?;
            vec![KeyChange { keep_s, credentials, ..change(name, KeyOperation::Rotate) }]
        }
        KeysCommand::Apply { directory, prune, dry_run, allow_unknown_mounts } => {
            let mut changes = changes_from_directory(&directory, &known().await?, prune)?;
            changes.iter_mut().for_each(|it| it.allow_unknown_mounts = allow_unknown_mounts);
            if dry_run {
                admit_policies(state, &changes).await?;
                warn_of_policies(state, &changes).await;
                return print_dry_run(&changes, format);
            }
            changes
        }
    };
    let KeyChangeResult { keys, unconfirmed, superseded, .. } =
        server::post(state, ROUTE, &changes).await?;
    let printed = keys.iter().try_for_each(|key| print_key(key, format));
    let is_removed =
        |it: &&KeyChange| it.verb == KeyOperation::Remove && !superseded.contains(&it.name);
    for removed in changes.iter().filter(is_removed) {
        output::message(&format!("removed {}", removed.name));
    }
    let is_added = |name| changes.iter().any(|it| it.verb == KeyOperation::Add && it.name == name);
    let without_policy = keys.iter().filter(|it| it.policy.is_none() && is_added(&*it.name));
    for KeyReport { name, .. } in without_policy {
        output::warning(format!(
            "{name} has no policy, so it can only access mounts with authorize \
             = \"store\"; attach one with `larder keys set {name} --policy FILE`"
        ));
    }
    warn_of_policies(state, &changes).await;
    if changes.iter().any(|it| it.is_share) {
        server::status(state).await?.workers.iter().for_each(warn_of_shares);
    }
    if !superseded.is_empty() {
        let names = superseded.join(", ");
        let message = format!(
            "another node changed {names} at the same time and its change won; check `larder \
             keys show`, then repeat your change"
        );
        return Err(CliError::failed(message));
    }
    if unconfirmed.is_empty() {
        return printed;
    }
    let nodes = describe_unconfirmed(&unconfirmed);
    Err(CliError::failed(format!("{PARTLY_APPLIED}; {nodes}")))
}

/// Fails for a dry run where the server would refuse the changes.
async fn admit_policies(state: &Path, changes: &[KeyChange]) -> CliResult {
    let mounts = server::get::<Vec<MountListing>>(state, "/v1/mounts", &[]).await?;
    let mounts: Vec<_> = mounts.iter().map(|it| &*it.name).collect();
    KeyChange::check_count(changes)?;
    Ok(changes.iter().try_for_each(|it| it.admit_policy(&mounts))?)
}

/// Checks the policies here rather than on the server, which sees neither a dry run nor `show`.
async fn warn_of_policies(state: &Path, changes: &[KeyChange]) {
    let mounts = server::get::<Vec<MountListing>>(state, "/v1/mounts", &[]).await;
    let mounts: Vec<_> = mounts.iter().flatten().map(|it| &*it.name).collect();
    for change in changes {
        change.policy_warnings(&mounts).iter().for_each(output::warning);
        warn_of_conditions(change);
    }
}

fn warn_of_conditions(KeyChange { name, policy, .. }: &KeyChange) {
    let policy = policy.as_deref().and_then(|text| Policy::parse(text, name, name).ok());
    for (statement, key) in policy.iter().flat_map(Policy::unknown_conditions) {
        output::warning(display::sanitize(&format!(
            "statement {statement} tests {key}, which Larder can't know, so the \
             condition never holds in an Allow and always holds in a Deny; use resources instead"
        )));
    }
}

fn change(name: String, verb: KeyOperation) -> KeyChange {
    KeyChange { name, verb, ..KeyChange::default() }
}

fn change_from_args(
    key: KeyArgs,
    rights: Option<Vec<DirectoryRight>>,
    verb: KeyOperation,
) -> Result<KeyChange> {
    Ok(KeyChange {
        policy: key.policy.as_deref().map(read).transpose()?.or(rights.as_deref().map(policy_of)),
        requests_per_second: key.requests_per_second,
        bytes_per_second: key.bytes_per_second.map(|rate| rate.0),
        cache_bytes: key.cache.or(key.share).map(|size| size.0),
        is_share: key.share.is_some(),
        allow_unknown_mounts: key.allow_unknown_mounts,
        ..change(key.name, verb)
    })
}

/// Returns the rights that `--read` and `--write` name.
fn named_rights(key: &KeyArgs) -> Result<Vec<DirectoryRight>> {
    let reads = key.read.iter().map(|it| DirectoryRight::new(Access::Read, it));
    reads.chain(key.write.iter().map(|it| DirectoryRight::new(Access::Write, it))).collect()
}

/// Returns the rights of a key after `keys set`; `None` if the command does not change them.
///
/// Fails if the flags leave open whether the key keeps its other rights.
fn changed_rights(set: &SetKeyArgs, known: &[KeyReport]) -> Result<Option<Vec<DirectoryRight>>> {
    let SetKeyArgs { key, add, only, revoke } = set;
    let named = named_rights(key)?;
    if named.is_empty() && revoke.is_empty() {
        return Ok(None);
    }
    let name = &key.name;
    let policy = known.iter().find(|it| it.name == *name).and_then(|it| it.policy.as_ref());
    let Some(policy) = policy.filter(|_| !only) else { return Ok(Some(named)) };
    let mut rights = rights_of(policy).ok_or_else(|| {
        Error::invalid(format!(
            "{name} has a policy of its own; change it with --policy FILE, or replace it by adding \
             --only"
        ))
    })?;
    for directory in revoke {
        let revoked = DirectoryRight::new(Access::Read, directory)?;
        if rights.extract_if(.., |it| revoked.contains(it)).count() == 0 {
            return Err(Error::invalid(format!(
                "{name} was given nothing at or below {directory}"
            )));
        }
        if let Some(wider) = rights.iter().find(|it| it.contains(&revoked)) {
            return Err(Error::invalid(format!("{name} would still reach {directory} by {wider}")));
        }
    }
    rights.retain(|old| !named.iter().any(|it| it.includes(old)));
    if !rights.is_empty() && !add && revoke.is_empty() {
        return Err(Error::invalid(format!(
            "{name} also has {}; add --add to keep that, or --only to take it away",
            describe_rights(&rights)
        )));
    }
    Ok(Some([rights, named].concat()))
}

fn describe_rights(rights: &[DirectoryRight]) -> String {
    display::sanitize(&Vec::from_iter(rights.iter().map(ToString::to_string)).join(" "))
}

fn read(file: &Path) -> Result<String> {
    File::open(file)
        .and_then(|it| io::read_to_string(it.take(READ_MAX)))
        .map_err(|error| read_error(file, error))
}

fn read_error(path: &Path, error: io::Error) -> Error {
    Error::invalid(format!("failed to read {}", path.display())).with_source(error)
}

fn changes_from_directory(
    directory: &Path,
    known: &[KeyReport],
    prune: bool,
) -> Result<Vec<KeyChange>> {
    let files: io::Result<Vec<_>> = fs::read_dir(directory).and_then(Iterator::collect);
    let mut changes = Vec::new();
    for file in files.map_err(|error| read_error(directory, error))? {
        let name = file.file_name().to_string_lossy().into_owned();
        let Some((name, end)) = name.rsplit_once('.') else { continue };
        if name.is_empty() || name.starts_with('.') || !end.eq_ignore_ascii_case("json") {
            continue;
        }
        if changes.iter().any(|it: &KeyChange| it.name == name) {
            return Err(Error::invalid(format!("{name} has two policy files; remove one")));
        }
        let is_known = known.iter().any(|it| it.name == name);
        let verb = if is_known { KeyOperation::Set } else { KeyOperation::Add };
        changes
            .push(KeyChange { policy: Some(read(&file.path())?), ..change(name.to_owned(), verb) });
    }
    if changes.is_empty() {
        return Err(Error::invalid(format!(
            "{} contains no policy files (NAME.json); choose another directory",
            directory.display()
        )));
    }
    let gone: Vec<_> =
        known.iter().filter(|key| prune && changes.iter().all(|it| it.name != key.name)).collect();
    changes.extend(gone.into_iter().map(|key| change(key.name.clone(), KeyOperation::Remove)));
    changes.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(changes)
}

/// Prints the changes that would be made.
fn print_dry_run(changes: &[KeyChange], format: Format) -> CliResult {
    changes.iter().try_for_each(|KeyChange { name, verb, .. }| {
        let word = match verb {
            KeyOperation::Add => "add",
            KeyOperation::Set => "set",
            KeyOperation::Rotate => "rotate",
            KeyOperation::Remove => "remove",
        };
        format.print(&json!({ "name": name, "verb": verb }), &format!("would {word} {name}"))
    })
}

async fn show(state: &Path, known: &[KeyReport], name: &str, format: Format) -> CliResult {
    let key = known.iter().find(|it| it.name == name);
    let key = key
        .ok_or_else(|| Error::not_found(format!("key {name} not found; see `larder keys list`")))?;
    let policy = key.policy.as_ref().map(ToString::to_string);
    let stored = KeyChange { policy, ..change(name.to_owned(), KeyOperation::Set) };
    warn_of_policies(state, &[stored]).await;
    print_key(key, format)?;
    let mut policy = key.policy.iter().filter(|_| format == Format::Text);
    policy.try_for_each(|it| output::line(&format!("{it:#}")))
}

fn print_key(key: &KeyReport, format: Format) -> CliResult {
    let KeyReport { name, access_key_id: id, .. } = key;
    if format == Format::Json {
        return output::json(key);
    }
    if let Some(secret) = &key.secret_access_key {
        return output::line(&format!(
            "[{name}]\naws_access_key_id = {id}\naws_secret_access_key = {secret}"
        ));
    }
    let changed = display::timestamp(key.changed);
    let limits = limits(key);
    let rights = describe_rights(&key.policy.as_ref().and_then(rights_of).unwrap_or_default());
    let settings = Vec::from_iter([rights, limits].into_iter().filter(|it| !it.is_empty()));
    output::line(format!("{name:20} {id}  changed {changed}  {}", settings.join("  ")).trim_end())
}

fn limits(KeyReport { limits, .. }: &KeyReport) -> String {
    let scope = if limits.is_share { "the cluster's cache" } else { "cache on each node" };
    let all = [
        limits.requests_per_second.map(|it| format!("{it} requests per second")),
        limits.bytes_per_second.map(|it| format!("{} per second", ByteSize(it.get()))),
        limits.cache_bytes.map(|it| format!("{} of {scope}", ByteSize(it.get()))),
    ];
    Vec::from_iter(all.into_iter().flatten()).join(", ")
}

fn list(keys: &[KeyReport], overview: &Overview, format: Format) -> CliResult {
    if format == Format::Json {
        return keys.iter().try_for_each(|key| {
            let mut line = json!(key);
            line["usage"] = json!(overview.teams.get(&key.name).cloned().unwrap_or_default());
            line["usage"]["cached_bytes"] = json!(overview.cached_by(&key.name));
            output::json(&line)
        });
    }
    if keys.is_empty() {
        output::message("larder: no named keys; create one with `larder keys add NAME`");
        return Ok(());
    }
    output::message("Showing the last day on all nodes.");
    let headers = ["NAME", "ACCESS KEY", "LIMITS", "CACHED", "HITS", "COST", "READS WAITED FOR"];
    let mut rows = display::table(headers);
    for key in keys {
        let cells = [key.name.clone(), key.access_key_id.to_string(), limits(key)];
        rows.add_row(cells.into_iter().chain(history::team_cells(overview, &key.name)));
    }
    output::line(&rows.to_string())
}

/// Warns if the keys' shares can't all be met.
fn warn_of_shares(worker: &WorkerReport) {
    let total =
        worker.nodes.iter().map(|it| it.capacity_bytes).sum::<u64>().max(worker.capacity_bytes);
    let shares = worker.rules.iter().filter(|it| it.is_cluster_wide && it.path.starts_with("key "));
    let sum = shares.filter_map(|it| it.quota_bytes).fold(0, u64::saturating_add);
    if sum > total {
        let sum = ByteSize(sum);
        let total = ByteSize(total);
        output::warning(format!("the shares add up to {sum}, but the cache holds {total}"));
    }
}
