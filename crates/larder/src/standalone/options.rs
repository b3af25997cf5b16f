// SPDX-License-Identifier: Apache-2.0
//! Turns the options of mount(8) into flags of `larder up`.
//!
//! An option that cannot be honoured is an error, unless ignoring it is harmless.

use std::{path::PathBuf, process::Command};

use larder_core::{Error, Result};
use larder_mounts::parse_mount_setting;
use larder_server::{
    cache_argument::CacheArgument,
    config::{Config, absolute_path},
    output,
};
use larder_settings::nearest;

use super::hints::{hint_for, means_read_only};

/// Options that mount(8) or systemd act on, that are always in effect, or that only lift a
/// restriction or tune what Larder does not do.
const IGNORED: [&str; 26] = [
    "_netdev",
    "async",
    "atime",
    "auto",
    "comment",
    "default_permissions",
    "defaults",
    "dev",
    "diratime",
    "group",
    "lazytime",
    "noatime",
    "noauto",
    "nodev",
    "nodiratime",
    "nofail",
    "norelatime",
    "nosuid",
    "nouser",
    "owner",
    "relatime",
    "sloppy",
    "strictatime",
    "suid",
    "user",
    "users",
];
/// The options that are not settings of a mount.
const OWN: [&str; 16] = [
    "bg",
    "fg",
    "ro",
    "rw",
    "exec",
    "noexec",
    "allow_other",
    "uid",
    "gid",
    "write_back",
    "cache",
    "config",
    "state",
    "log",
    "s3",
    "http",
];

/// The options of one mount.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct MountOptions {
    pub(super) is_read_only: bool,
    pub(super) is_noexec: bool,
    pub(super) has_write_back: bool,
    /// Whether to mount even if the store is unavailable.
    pub(super) tolerates_outage: bool,
    pub(super) config: Option<PathBuf>,
    pub(super) state: Option<PathBuf>,
    /// The flags of `larder up` that do not depend on anything else.
    pub(super) flags: Vec<String>,
}

/// What to do about an option that Larder does not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UnknownOptions {
    Refuse,
    Ignore,
}

impl MountOptions {
    /// Parses comma-separated lists. Of two options that contradict each other, the last one wins.
    pub(super) fn parse(lists: &[String], unknown: UnknownOptions) -> Result<Self> {
        let mut options = Self::default();
        for option in lists.iter().flat_map(|it| split(it)) {
            let (name, value) = match option.split_once('=') {
                Some((name, value)) => (name, Some(value.trim_matches('"'))),
                None => (option, None),
            };
            let is_known =
                options.add(name, value).map_err(|it| it.context(format!("option {name}")))?;
            if !is_known && (unknown == UnknownOptions::Refuse || means_read_only(name)) {
                return Err(unknown_option(name));
            } else if !is_known {
                output::warning(format!("ignoring an {}", unknown_option(name)));
            }
        }
        if options.is_read_only && options.has_write_back {
            return Err(Error::invalid("the options ro and write_back contradict each other"));
        }
        Ok(options)
    }

    /// Returns `false` if there is no option `name`.
    fn add(&mut self, name: &str, value: Option<&str>) -> Result<bool> {
        let required = || value.ok_or_else(|| Error::invalid(format!("write {name}=VALUE")));
        match name {
            _ if IGNORED.contains(&name) || name.starts_with("x-") || name.starts_with("X-") => {}
            _ if is_switch(name) && value.is_some() => {
                return Err(Error::invalid("it takes no value"));
            }
            "ro" | "rw" => self.is_read_only = name == "ro",
            "exec" | "noexec" => self.is_noexec = name == "noexec",
            "bg" | "fg" => self.tolerates_outage = name == "bg",
            "write_back" => self.has_write_back = true,
            "allow_other" => self.set_flag("--allow-other", None),
            "uid" => self.set_flag("--fuse-uid", Some(&numeric_id("passwd", required()?)?)),
            "gid" => self.set_flag("--fuse-gid", Some(&numeric_id("group", required()?)?)),
            "log" | "s3" | "http" => self.set_flag(&format!("--{name}"), Some(required()?)),
            "cache" => {
                self.flags.push(format!("--cache={}", required()?.parse::<CacheArgument>()?))
            }
            "config" => self.config = Some(absolute_path(required()?)?.into()),
            "state" => self.state = Some(absolute_path(required()?)?.into()),
            "remount" => return Err(Error::invalid("unmount the directory and mount it again")),
            _ if mount_settings().any(|it| it == name) => {
                let (_, value) =
                    parse_mount_setting(&format!("{name}={}", value.unwrap_or("true")))?;
                let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                let is_path = Config::mount_field(name).is_some_and(|it| it.is_path);
                let text = if is_path { absolute_path(&text)? } else { text };
                match name {
                    "writable" if self.is_read_only && text != "false" => {
                        return Err(Error::invalid("it contradicts the option ro"));
                    }
                    "writable" => self.is_read_only = text == "false",
                    _ => self.flags.push(format!("--set={name}={text}")),
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Returns whether the options have set the flag `name`.
    pub(super) fn has_flag(&self, name: &str) -> bool {
        self.flags.iter().any(|it| it.split('=').next() == Some(name))
    }

    fn set_flag(&mut self, name: &str, value: Option<&str>) {
        self.flags.retain(|it| it.split('=').next() != Some(name));
        self.flags.push(value.map_or(name.to_owned(), |value| format!("{name}={value}")));
    }
}

fn is_switch(name: &str) -> bool {
    matches!(name, "ro" | "rw" | "exec" | "noexec" | "bg" | "fg" | "write_back" | "allow_other")
}

/// Splits a list at the commas that are not in double quotes.
fn split(list: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let is_separator = move |character| {
        is_quoted ^= character == '"';
        character == ',' && !is_quoted
    };
    list.split(is_separator).filter(|it| !it.is_empty())
}

/// Returns the names of the settings of a mount that the arguments do not determine.
fn mount_settings() -> impl Iterator<Item = &'static str> + Clone {
    Config::mount_fields().iter().map(|it| it.name).filter(|it| !matches!(*it, "name" | "uri"))
}

/// Returns the number of a user or a group. getent(1) asks the directory services of the machine,
/// which a static binary can't.
fn numeric_id(database: &str, text: &str) -> Result<String> {
    if let Ok(id) = text.parse::<u32>() {
        return Ok(id.to_string());
    }
    let found = Command::new("getent").args(["--", database, text]).output();
    let found =
        found.map_err(|it| Error::invalid(format!("cannot run getent: {it}; give a number")))?;
    let id = String::from_utf8_lossy(&found.stdout).split(':').nth(2).map(str::to_owned);
    id.ok_or_else(|| Error::invalid(format!("'{text}' is neither a number nor a known name")))
}

fn unknown_option(name: &str) -> Error {
    let hint = match (hint_for(name), nearest(name, OWN.into_iter().chain(mount_settings()))) {
        (Some(hint), _) => hint.to_owned(),
        (None, Some(near)) => format!("did you mean '{near}'?"),
        (None, None) => "`larder mount --help` lists the options".to_owned(),
    };
    Error::invalid(format!("unknown mount option '{name}'; {hint}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(list: &str) -> Result<MountOptions> {
        MountOptions::parse(&[list.to_owned()], UnknownOptions::Refuse)
    }

    #[test]
    fn options_for_mount_and_systemd_change_nothing() {
        let list = r#"ro,rw,_netdev,nofail,,user=ana,x-systemd.requires="a,b",noexec,exec"#;
        assert_eq!(parse(list).unwrap(), MountOptions::default());
    }

    #[test]
    fn settings_of_a_mount_become_flags() {
        let options = parse("anonymous,freshness=5min,uid=1,uid=2,cache=/fast:80%").unwrap();
        let expected =
            ["--set=anonymous=true", "--set=freshness=5min", "--fuse-uid=2", "--cache=/fast:80%"];
        assert_eq!(options.flags, expected);
        assert_eq!(parse("gid=root,cache=1GiB").unwrap().flags, ["--fuse-gid=0", "--cache=1GiB"]);
        assert!(parse("writable=false").unwrap().is_read_only);
    }

    #[test]
    fn options_that_cannot_be_honoured_are_refused() {
        for (list, remedy) in [
            ("allow_others", "did you mean 'allow_other'?"),
            ("umask=077", "chmod"),
            ("sync", "unknown mount option"),
            ("ro=false", "takes no value"),
            ("bg=false", "takes no value"),
            ("uid=no-such-user", "nor a known name"),
            ("ro,write_back", "contradict"),
            ("ro,writable", "contradict"),
            ("use_cache=/tmp", "write cache=DIR"),
            ("vfs-cache-max-size=1G", "write cache=SIZE"),
            ("cache=none", "give a size"),
            ("cache", "cache=VALUE"),
            ("freshness=soon", "not a duration"),
            ("remount,ro", "mount it again"),
        ] {
            let message = parse(list).unwrap_err().to_string();
            assert!(message.contains(remedy), "{list}: {message}");
        }
        assert!(MountOptions::parse(&["umask=077".into()], UnknownOptions::Ignore).is_ok());
        assert!(MountOptions::parse(&["readonly".into()], UnknownOptions::Ignore).is_err());
    }
}
