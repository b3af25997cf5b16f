// SPDX-License-Identifier: Apache-2.0
//! Finds the ids of Alluxio's users and groups on this machine.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    process::Command,
};

use larder_alluxio::{Listing, OwnerColumns};
use larder_server::exit::{CliError, CliResult};

/// The ids of an owner and a group, each absent if this machine doesn't know the name.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Owners {
    pub(super) user: Option<u32>,
    pub(super) group: Option<u32>,
}

/// The owners that a listing names.
pub(super) type Accounts<'a> = BTreeMap<OwnerColumns<'a>, Owners>;

pub(super) fn look_up<'a>(listing: &Listing<'a>) -> CliResult<Accounts<'a>> {
    let mut accounts = Accounts::new();
    for permissions in listing.entries.values().filter_map(|it| it.permissions) {
        if let Entry::Vacant(slot) = accounts.entry(permissions.owners) {
            slot.insert(owners(permissions.owners)?);
        }
    }
    Ok(accounts)
}

/// Columns that can be read in several ways name nobody, unless just one of their users exists.
fn owners(columns: OwnerColumns<'_>) -> CliResult<Owners> {
    let mut readings = Vec::new();
    for (user, group) in columns.readings() {
        readings.push((id("passwd", user)?, group));
    }
    if readings.len() > 1 {
        readings.retain(|(user, _)| user.is_some());
    }
    match readings[..] {
        [(user, group)] => Ok(Owners { user, group: id("group", group)? }),
        _ => Ok(Owners::default()),
    }
}

/// Asks `getent`, because a static binary would not see the users of LDAP or SSSD.
fn id(database: &str, name: &str) -> CliResult<Option<u32>> {
    let output = Command::new("getent").args([database, "--", name]).output();
    let output = output.map_err(|it| CliError::failed(format!("failed to run getent: {it}")))?;
    Ok(String::from_utf8_lossy(&output.stdout).split(':').nth(2).and_then(|it| it.parse().ok()))
}
