// SPDX-License-Identifier: Apache-2.0
//! Parses the paths of `alluxio fsadmin pathConf list`, each followed by its `pathConf show`.

use larder_core::{Error, Result};

use crate::{
    input::Input,
    mounts::{SYNC_INTERVAL, freshness_of},
    units::parse_millis,
};

/// A property that applies below one path.
#[derive(Debug)]
pub struct PathProperty<'a> {
    /// The absolute path.
    pub path: &'a str,
    /// The property's name.
    pub name: &'a str,
    /// The freshness that it stands for, if it is a sync interval other than "never".
    pub freshness: Option<String>,
}

/// Parses `input`. Fails with `Invalid` at a line that is neither a path nor a property of one.
pub fn path_properties(input: &Input) -> Result<Vec<PathProperty<'_>>> {
    let mut current = None;
    let mut properties = Vec::new();
    for (number, line) in input.lines().filter(|(_, it)| !it.trim().is_empty()) {
        let invalid = |why: &str| Error::invalid(format!("{}: {why}", input.location(number)));
        if line.starts_with('/') {
            current = Some(line);
            continue;
        }
        let (path, (name, value)) = current.zip(line.split_once('=')).ok_or_else(|| {
            invalid("expected a path, and then its output of `alluxio fsadmin pathConf show`")
        })?;
        let name = name.trim();
        let freshness = match name {
            SYNC_INTERVAL => freshness_of(parse_millis(value.trim()).map_err(|it| invalid(&it))?),
            _ => None,
        };
        properties.push(PathProperty { path, name, freshness });
    }
    Ok(properties)
}
