// SPDX-License-Identifier: Apache-2.0
//! Validates a whole configuration. No requests are sent.
//!
//! [`check`] is about the configuration alone: startup and `config check` run it. [`check_change`]
//! adds what depends on the running server, and decides for both `reload` and `restart`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, ErrorKind},
    net::{SocketAddr, TcpListener},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use larder_core::{Clock, Error, MemoryBudget, Metrics, Result, listen::bind_error};
use larder_pages::{DIRECTORIES_MAX, DirectoryOptions};
use larder_s3::AccessKeys;
use larder_ufs::mount::StoreContext;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use serde::{Deserialize, Serialize};

use super::{
    auth, cluster, feeds,
    mounts::{open_stores, own_locations},
    rules, schedules,
    tls::TlsConfigs,
    write_back,
};
use crate::{config::Config, credentials, effective::EffectiveConfig};

/// What the running server has, and a changed configuration therefore finds in use. It is passed
/// between releases (see `preflight`), so new fields need a default.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Predecessor {
    #[serde(default = "std::os::unix::process::parent_id")]
    pub(super) pid: u32,
    pub(super) state: PathBuf,
    pub(super) ports: Vec<u16>,
    pub(super) mountpoint: Option<PathBuf>,
    /// The settings of its FUSE mount, if the successor must keep that mount.
    pub(super) mount_settings: Option<BTreeMap<String, bool>>,
    /// Whether any of its settings comes from the configuration file.
    #[serde(default)]
    pub(super) has_file_settings: bool,
    /// The credentials files that it has written.
    #[serde(default)]
    pub(super) credentials: Vec<PathBuf>,
}

/// Checks that `new` can replace the configuration of `running`, and returns its owner keys.
/// Settings that a reload does not apply are checked too, so that the next start does not fail.
/// Stores and cache directories are left to the caller, because a reload can skip a single one.
///
/// # Errors
/// For the first problem found.
pub(super) fn check_change(new: &EffectiveConfig, running: &Predecessor) -> Result<AccessKeys> {
    let config = &new.config;
    check_not_truncated(new.file.as_deref(), running)?;
    check(config)?;
    cluster::check_next_start(&config.cluster, &running.state)?;
    for cache in &config.cache {
        let sized = |capacity| DirectoryOptions { path: cache.path.clone(), capacity }.check();
        cache.size().map_or(Ok(()), sized)?;
    }
    for Listener { name, flag, address } in listeners(config) {
        let is_own = |error: &io::Error| {
            error.kind() == ErrorKind::AddrInUse && running.ports.contains(&address.port())
        };
        if let Some(error) = TcpListener::bind(address).err().filter(|error| !is_own(error)) {
            return Err(bind_error(name, flag, address, error));
        }
    }
    config.access_log.file.as_deref().map(check_access_log).transpose()?;
    if !running.has_mountpoint_of(config) {
        config.fuse.mountpoint.as_deref().map(larder_fuse::prepare_mountpoint).transpose()?;
    }
    let own = running.credentials.iter();
    credentials::load_files(own.chain(config.s3.credentials_files.iter().flatten()))
}

/// Fails if `file` is blank although `running` has settings from it. An editor that saves in place
/// truncates the file first, and a full disk leaves it so.
pub(super) fn check_not_truncated(file: Option<&Path>, running: &Predecessor) -> Result<()> {
    let text = file.filter(|_| running.has_file_settings).and_then(|file| fs::read(file).ok());
    match text.is_some_and(|text| text.trim_ascii().is_empty()) {
        true => Err(Error::invalid(
            "the configuration file is empty; to remove all settings, leave a comment in it",
        )),
        false => Ok(()),
    }
}

/// Validates constraints that involve more than one setting.
///
/// Fails with `Invalid`, for the first problem found.
pub fn check(config: &Config) -> Result<()> {
    let mut names = BTreeSet::new();
    for mount in &config.mount {
        if !names.insert(&mount.name) {
            return Err(Error::invalid(format!("two mounts are named '{}'", mount.name)));
        }
        mount.check_selector()?;
    }
    let mut paths = BTreeSet::new();
    if let Some(duplicate) = config.cache.iter().find(|cache| !paths.insert(&cache.path)) {
        let path = duplicate.path.display();
        return Err(Error::invalid(format!("cache directory {path} is listed twice")));
    }
    let point = config.fuse.mountpoint.as_ref();
    if let Some(inside) = paths.iter().find(|path| point.is_some_and(|it| path.starts_with(it))) {
        return Err(Error::invalid(format!(
            "cache directory {} is in the mount point, which would hide it; choose another",
            inside.display()
        )));
    }
    if config.cache.len() > DIRECTORIES_MAX {
        return Err(Error::invalid(format!(
            "{} cache directories are configured; the maximum is {DIRECTORIES_MAX}",
            config.cache.len()
        )));
    }
    if let Some(percent @ 91..) = config.general.keep_free_percent {
        return Err(Error::invalid(format!("keep_free_percent is {percent}; the maximum is 90")));
    }
    if let Some(threads @ (0 | 1025..)) = config.general.threads {
        return Err(Error::invalid(format!("threads is {threads}; it must be from 1 to 1024")));
    }
    check_listeners(config)?;
    rules::check(config)?;
    auth::implicit_keys(config)?;
    auth::issuers(config, &Clock::system())?;
    feeds::from_config(config, &Clock::system())?;
    cluster::check(&config.cluster)?;
    TlsConfigs::load(config, &Clock::system())?;
    schedules::from_config(config)?;
    write_back::directories(config)?;
    let seams = StoreContext::new(Clock::system(), Metrics::new().into(), MemoryBudget::new(0));
    let own = own_locations(config);
    open_stores(config, &seams)?.iter().try_for_each(|store| own.check(&store.record))
}

/// A socket on which the server accepts connections.
struct Listener {
    /// What messages call the listener.
    name: &'static str,
    /// The flag that sets the address.
    flag: &'static str,
    address: SocketAddr,
}

/// Returns the configured listeners.
fn listeners(config: &Config) -> Vec<Listener> {
    let peer = config.cluster.listen.map(|listen| Listener {
        name: "peer",
        flag: "--peer-listen",
        address: listen.0,
    });
    let fixed = [
        Listener { name: "S3", flag: "--s3", address: config.s3.listen.0 },
        Listener { name: "HTTP", flag: "--http", address: config.http.listen.0 },
    ];
    fixed.into_iter().chain(peer).collect()
}

/// Fails if two listeners compete for one port.
fn check_listeners(config: &Config) -> Result<()> {
    let includes = |wide: &SocketAddr, other: &SocketAddr| {
        wide.ip() == other.ip() || (wide.ip().is_unspecified() && wide.is_ipv4() == other.is_ipv4())
    };
    let all = listeners(config);
    for (at, Listener { name, address: one, .. }) in all.iter().enumerate() {
        let competes = |other: &SocketAddr| {
            one.port() != 0
                && other.port() == one.port()
                && (includes(one, other) || includes(other, one))
        };
        if let Some(Listener { name: first, .. }) =
            all[..at].iter().find(|earlier| competes(&earlier.address))
        {
            return Err(Error::invalid(format!(
                "the {first} and {name} listeners both have port {}; use a different port for each",
                one.port()
            )));
        }
    }
    Ok(())
}

fn check_access_log(file: &Path) -> Result<()> {
    let writable = |path: &Path| accessat(CWD, path, Access::WRITE_OK, AtFlags::EACCESS);
    let names_directory = file.as_os_str().as_bytes().ends_with(b"/");
    let usable = match fs::metadata(file) {
        _ if file == Path::new("/dev/stdout") => Ok(()),
        Ok(found) if found.is_dir() => Err(ErrorKind::IsADirectory.into()),
        Ok(_) => writable(file).map_err(io::Error::from),
        Err(error) if error.kind() == ErrorKind::NotFound && !names_directory => {
            writable(&file.parent().unwrap_or(file).join(".")).map_err(io::Error::from)
        }
        Err(error) => Err(error),
    };
    usable.map_err(|error| {
        let file = file.display();
        Error::invalid(format!(
            "cannot use {file} as the access log: {error}; correct the configuration"
        ))
    })
}

impl Predecessor {
    /// Returns whether `config` has this server's mount point, under any name, or both have none.
    pub(super) fn has_mountpoint_of(&self, config: &Config) -> bool {
        let resolved = |path: &PathBuf| fs::canonicalize(path).ok();
        let new = config.fuse.mountpoint.as_ref();
        let old = self.mountpoint.as_ref();
        new == old || new.and_then(resolved).is_some_and(|new| old.and_then(resolved) == Some(new))
    }
}
