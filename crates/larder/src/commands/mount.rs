// SPDX-License-Identifier: Apache-2.0
//! `larder mount`.

use std::{collections::BTreeMap, path::Path};

use larder_control::{MountChangeBody, MountChangeResult, MountListing, MountOperation};
use larder_core::{Error, Result};
use larder_mounts::parse_mount_setting;
use larder_replication::describe_unconfirmed;
use larder_server::{
    exit::{CliError, CliResult},
    output::{self, Format},
};
use serde_json::{Value, json};

use super::{display, server};
use crate::mount_arguments::{MountCommand, MountSettings};

const ROUTE: &str = "/v1/mounts";

pub(super) async fn run(state: &Path, command: MountCommand, format: Format) -> CliResult {
    let change = match command {
        MountCommand::List => {
            let mounts: Vec<_> = server::get(state, ROUTE, &[]).await?;
            return print_list(&mounts, format);
        }
        MountCommand::Add { name, uri, settings } => {
            change(name, MountOperation::Add, Some(uri), &settings)?
        }
        MountCommand::Set { name, uri, settings, unset } => {
            let mut change = change(name, MountOperation::Set, uri, &settings)?;
            unset.into_iter().try_for_each(|it| insert(&mut change.settings, it, Value::Null))?;
            if change.settings.is_empty() {
                let message = "nothing to change; give a URI, --writable, --set or --unset";
                return Err(CliError::usage(message));
            }
            change
        }
        MountCommand::Remove { name, force } => {
            MountChangeBody { name, verb: MountOperation::Remove, settings: BTreeMap::new(), force }
        }
    };
    let result = server::post_long_running(state, ROUTE, &change).await?;
    print_result(&change, &result, format)
}

fn change(
    name: String,
    verb: MountOperation,
    uri: Option<String>,
    given: &MountSettings,
) -> Result<MountChangeBody> {
    let mut settings: BTreeMap<_, _> =
        uri.map(|it| ("uri".to_owned(), json!(it))).into_iter().collect();
    let flags = [("writable", given.writable), ("shared", given.shared)].into_iter();
    settings
        .extend(flags.filter(|(_, is_set)| *is_set).map(|(it, _)| (it.to_owned(), json!(true))));
    for argument in &given.set {
        let (setting, value) = parse_mount_setting(argument)?;
        insert(&mut settings, setting, json!(value))?;
    }
    Ok(MountChangeBody { name, verb, settings, force: given.force })
}

fn insert(settings: &mut BTreeMap<String, Value>, name: String, value: Value) -> Result<()> {
    if settings.get(&name).is_some_and(|other| *other != value) {
        return Err(Error::invalid(format!("{name} is given twice; give it one value")));
    }
    settings.insert(name, value);
    Ok(())
}

fn print_result(change: &MountChangeBody, result: &MountChangeResult, format: Format) -> CliResult {
    result.warnings.iter().for_each(output::warning);
    let done = match change.verb {
        MountOperation::Add => "added",
        MountOperation::Set => "changed",
        MountOperation::Remove => "removed",
    };
    let printed = format.print(result, &format!("{done} {}", change.name));
    let mut problems = Vec::new();
    if !result.failed.is_empty() {
        problems.push(format!("it is not in effect yet on {}", result.failed.join("; ")));
    }
    if !result.unconfirmed.is_empty() {
        let nodes = describe_unconfirmed(&result.unconfirmed);
        problems.push(format!("unreachable nodes will receive it when they are back; {nodes}"));
    }
    if problems.is_empty() {
        return printed;
    }
    Err(CliError::failed(format!("the change was saved, but {}", problems.join("; "))))
}

fn print_list(mounts: &[MountListing], format: Format) -> CliResult {
    if format == Format::Json {
        return mounts.iter().try_for_each(output::json);
    }
    if mounts.is_empty() {
        output::message("larder: no mounts; add one with `larder mount add NAME URI`");
        return Ok(());
    }
    let mut table = display::table(["MOUNT", "URI", "ACCESS", "ORIGIN", "SETTINGS"]);
    for mount in mounts {
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let settings = mount.settings.iter().filter(|(name, _)| *name != "writable");
        let settings: Vec<_> = settings.map(|(name, it)| format!("{name}={}", text(it))).collect();
        let access = if mount.writable { "writable" } else { "read-only" };
        let hidden = if mount.overrides_cluster { " (overrides the cluster's)" } else { "" };
        let origin = format!("{}{hidden}", text(&json!(mount.origin)));
        let cells = [mount.name.as_str(), &mount.uri, access, &origin, &settings.join(" ")];
        table.add_row(cells.map(display::sanitize));
    }
    output::line(&table.trim_fmt())?;
    for MountListing { name, problem, .. } in mounts {
        problem.iter().for_each(|it| output::warning(format!("{name}: {it}")));
    }
    Ok(())
}
