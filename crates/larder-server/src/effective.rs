// SPDX-License-Identifier: Apache-2.0
//! Merges the configuration file, environment variables and flags into the effective configuration.

use std::{collections::BTreeSet, fs, path::PathBuf, sync::Arc};

use larder_control::socket_path;
use larder_core::{Error, MountName, MountPoint, Result};
use larder_fuse::View;
use larder_mounts::{MountSelector, parse_mount_setting};
use larder_ufs::location::redact_credentials;
use toml::Value;

use crate::{
    cache_argument::CacheArgument,
    config::{AppliedConfig, Config, ConfigLayers, ConfigText, path_to_str, resolve_paths},
    global_arguments::{ArgSources, GlobalArgs},
    launch_settings::LaunchSettings,
    output,
    override_arguments::Overrides,
    state::CACHE,
    state_location::{MachineDirectory, base_directory},
};

/// The name of the default state directory in the user's home.
const USER_STATE: &str = "larder";
/// State directory of the packaged system service. Commands fall back to it if the user has no
/// state directory of their own.
const SERVICE_STATE: &str = "/var/lib/larder";
/// Configuration file of the packaged system service.
const SERVICE_FILE: &str = "/etc/larder/larder.toml";

/// The merged configuration, with the source of each value and the resolved state directory.
#[derive(Debug, Clone)]
pub struct EffectiveConfig {
    /// The parsed settings.
    pub config: Config,
    /// The raw values and the source of each.
    pub layers: ConfigLayers,
    /// The configuration file that was read, if any.
    pub file: Option<PathBuf>,
    /// The state directory.
    pub state: PathBuf,
    /// How the FUSE mount appears, which only flags can change.
    pub(crate) view: View,
    /// The text of the file.
    pub(crate) applied: Arc<AppliedConfig>,
    /// Whether the server is detached, so that the keeper starts it again if it dies.
    pub(crate) is_detached: bool,
    command_line: Arc<CommandLine>,
}

/// The flags and environment variables under which the file was read.
#[derive(Debug)]
struct CommandLine {
    global: GlobalArgs,
    overrides: Option<Overrides>,
    sources: ArgSources,
}

impl EffectiveConfig {
    /// Reads the configuration file, then applies environment variables and flags on top.
    ///
    /// Fails with `Invalid`, with one line per problem.
    pub fn load(
        global: &GlobalArgs,
        overrides: Option<&Overrides>,
        sources: &ArgSources,
    ) -> Result<Self> {
        let file = global.config.clone().or_else(user_config_file);
        let file = file.map(ConfigText::read).transpose()?;
        Self::merge(AppliedConfig { file }, global, overrides, sources)
    }

    /// Like [`Self::load`], for `larder up`. A server that the keeper has started gets the file as
    /// its predecessor had applied it.
    pub fn load_to_start(
        global: &GlobalArgs,
        overrides: &Overrides,
        sources: &ArgSources,
    ) -> Result<Self> {
        match AppliedConfig::of_predecessor() {
            Some(applied) => Self::merge(applied, global, Some(overrides), sources),
            None => Self::load(global, Some(overrides), sources),
        }
    }

    fn merge(
        applied: AppliedConfig,
        global: &GlobalArgs,
        overrides: Option<&Overrides>,
        sources: &ArgSources,
    ) -> Result<Self> {
        let mut layers = ConfigLayers::with_defaults();
        if let Some(ConfigText { path, text }) = &applied.file {
            layers.apply_text(path, text)?;
        }
        if let Some(state) = &global.state {
            layers.set("", "state", path_to_str(state)?, sources.source_of("state"))?;
        }
        if let Some(level) = &global.log {
            layers.set("log", "level", level.as_str(), sources.source_of("log"))?;
        }
        if let Some(overrides) = overrides {
            apply(&mut layers, overrides, sources)?;
        }
        let config = Config::from_layers(&layers)?;
        check_ports(&config)?;
        let state = state_of(&config)?;
        let view = overrides.map(|it| view_of(it, &config)).transpose()?.unwrap_or_default();
        let command_line = Arc::new(CommandLine {
            global: global.clone(),
            overrides: overrides.cloned(),
            sources: sources.clone(),
        });
        let file = applied.file.as_ref().map(|it| it.path.clone());
        let applied = applied.into();
        Ok(Self { config, layers, file, state, view, applied, is_detached: false, command_line })
    }

    /// Keeps a copy of the file in the state directory, if the keeper may need one.
    pub(crate) fn save_applied(&self) {
        match self.is_detached {
            true => self.applied.save(&self.state),
            false => AppliedConfig::remove(&self.state),
        }
    }

    /// Loads the configuration of this server again: the same file, under the same flags and
    /// environment variables.
    ///
    /// Fails with `Invalid`, with one line per problem.
    pub(crate) fn load_again(&self) -> Result<Self> {
        let CommandLine { global, overrides, sources } = &*self.command_line;
        // A file at the default location that has disappeared is an error, not an empty file.
        let global = GlobalArgs { config: self.file.clone(), ..global.clone() };
        let loaded = Self::load(&global, overrides.as_ref(), sources)?;
        Ok(Self { command_line: Arc::clone(&self.command_line), ..loaded })
    }

    /// Makes sure that the default state directory is this machine's, before a server starts.
    pub fn claim_state(&mut self) -> Result<()> {
        if self.config.general.state.is_none()
            && MachineDirectory::in_home(USER_STATE)?.claim()? != self.state
        {
            *self = self.load_again()?;
        }
        Ok(())
    }

    /// Returns the options that all commands have.
    pub(crate) fn global(&self) -> &GlobalArgs {
        &self.command_line.global
    }

    /// Returns the settings of this process, which runs `larder up`.
    pub(crate) fn launch_settings(&self) -> Result<LaunchSettings> {
        LaunchSettings::of_this_process(self.global(), &self.command_line.sources)
    }

    /// Returns the FUSE mount point, if there is one.
    pub fn mount_point(&self) -> Option<MountPoint> {
        let path = self.config.fuse.mountpoint.clone()?;
        Some(MountPoint { path, root: self.view.root.clone() })
    }

    /// Returns the absolute path of the configuration file.
    pub fn absolute_file(&self) -> Option<PathBuf> {
        self.file.as_ref().map(|file| std::path::absolute(file).unwrap_or_else(|_| file.clone()))
    }

    /// Returns whether no configuration file or state directory was specified, and neither exists
    /// at this user's default location.
    fn is_unconfigured(&self) -> bool {
        self.file.is_none() && self.config.general.state.is_none() && !self.state.exists()
    }

    /// Falls back to the system service's state directory, for `larder doctor`. This applies if the
    /// service's socket is visible and the user has no configuration or state directory of their
    /// own.
    ///
    /// The service's configuration is not read, because its store credentials exist only in the
    /// service's environment.
    pub fn or_service(self) -> Self {
        let is_service = self.is_unconfigured() && socket_path(SERVICE_STATE.as_ref()).exists();
        if is_service { Self { state: SERVICE_STATE.into(), ..self } } else { self }
    }
}

/// Resolves only the state directory, which is all that client commands need. Other configuration
/// errors are printed as warnings.
///
/// Fails with `Invalid` if a configuration error makes the state directory ambiguous.
pub fn state_directory(global: &GlobalArgs, sources: &ArgSources) -> Result<PathBuf> {
    let error = match EffectiveConfig::load(global, None, sources) {
        Ok(effective) => {
            // If the socket is inaccessible, assume that the service is running. The user then gets
            // a permission error rather than advice to start a second server.
            let may_run = || socket_path(SERVICE_STATE.as_ref()).try_exists().unwrap_or(true);
            let is_service = effective.is_unconfigured() && may_run();
            return Ok(if is_service { SERVICE_STATE.into() } else { effective.state });
        }
        Err(error) => error,
    };
    let state = match &global.state {
        Some(named) => named.clone(),
        None => {
            let file = global.config.clone().or_else(user_config_file);
            let text = file.as_ref().map(fs::read_to_string).transpose().ok();
            let table = text.map(Option::unwrap_or_default);
            let table = table.and_then(|text| toml::from_str::<toml::Table>(&text).ok());
            let named = table.as_ref().map(|table| table.get("state"));
            let file = file.unwrap_or_default();
            match named.map(|named| named.map(|named| resolve_paths(&file, named))) {
                Some(None) => user_state_directory()?,
                Some(Some(Value::String(named))) => named.into(),
                Some(Some(_)) | None => return Err(error),
            }
        }
    };
    output::warning(error);
    Ok(state)
}

/// Returns the state directory of a server that runs with `config`.
pub(crate) fn state_of(config: &Config) -> Result<PathBuf> {
    config.general.state.clone().map_or_else(user_state_directory, Ok)
}

fn view_of(overrides: &Overrides, config: &Config) -> Result<View> {
    let root = overrides.fuse_root.as_deref().map(MountName::new).transpose()?;
    let uri_of = |name: &MountName| {
        let invalid = |problem| Error::invalid(format!("--fuse-root {name}: {problem}"));
        if config.fuse.mountpoint.is_none() {
            return Err(invalid("there is no FUSE mount; add --fuse DIR"));
        }
        let mount = config.mount.iter().find(|it| it.name == MountSelector::One(name.clone()));
        Ok(redact_credentials(&mount.ok_or_else(|| invalid("no mount has this name"))?.uri))
    };
    Ok(View {
        source: root.as_ref().map(uri_of).transpose()?,
        root,
        uid: overrides.fuse_uid,
        gid: overrides.fuse_gid,
        is_noexec: overrides.fuse_noexec,
    })
}

/// Fails if the S3 and HTTP front ends would listen on the same address.
pub fn check_ports(config: &Config) -> Result<()> {
    let s3 = config.s3.listen.0;
    let http = config.http.listen.0;
    if s3 == http && s3.port() != 0 {
        return Err(Error::invalid(format!(
            "s3.listen and http.listen are both {s3}; use a different port for each"
        )));
    }
    Ok(())
}

/// Applies command-line flags on top of `layers`.
pub fn apply(layers: &mut ConfigLayers, overrides: &Overrides, sources: &ArgSources) -> Result<()> {
    let text = |it: &Option<String>| Ok(it.clone().map(Value::from));
    let path =
        |it: &Option<PathBuf>| it.as_deref().map(|it| path_to_str(it).map(Value::from)).transpose();
    let join = (!overrides.join.is_empty()).then(|| overrides.join.clone().into());
    let write_back =
        (!overrides.write_back.is_empty()).then(|| overrides.write_back.clone().into());
    // Kubernetes sets the variable to the empty string if the pod has no zone label.
    let zone = overrides.zone.clone().filter(|it| !it.is_empty());
    for (flag, section, name, value) in [
        ("keep_free", "", "keep_free_percent", Ok(overrides.keep_free.map(Value::from))),
        ("s3", "s3", "listen", text(&overrides.s3)),
        ("http", "http", "listen", text(&overrides.http)),
        ("fuse", "fuse", "mountpoint", path(&overrides.fuse)),
        ("allow_other", "fuse", "allow_other", Ok(overrides.allow_other.then_some(true.into()))),
        ("write_back", "fuse", "write_back", Ok(write_back)),
        ("peer_listen", "cluster", "listen", text(&overrides.peer_listen)),
        ("peer_advertise", "cluster", "advertise", text(&overrides.peer_advertise)),
        ("join", "cluster", "join", Ok(join)),
        ("zone", "cluster", "zone", text(&zone)),
        ("cache_only", "cluster", "cache_only", Ok(overrides.cache_only.then_some(true.into()))),
        ("expire_after", "cluster", "expire_after", text(&overrides.expire_after)),
        ("cluster_key", "cluster", "key_file", path(&overrides.cluster_key)),
    ] {
        value?.map_or(Ok(()), |it| layers.set(section, name, it, sources.source_of(flag)))?;
    }
    apply_mounts_and_caches(layers, overrides, sources)
}

fn apply_mounts_and_caches(
    layers: &mut ConfigLayers,
    overrides: &Overrides,
    sources: &ArgSources,
) -> Result<()> {
    let mut mounts = BTreeSet::new();
    for mount in &overrides.mount {
        let shown = redact_credentials(mount);
        let named = mount.split_once('=').filter(|(name, _)| !name.contains("://"));
        let (name, uri) = named.ok_or_else(|| {
            Error::invalid(format!(
                "--mount {shown}: expected NAME=URI, such as lake=s3://bucket or data=file:///srv"
            ))
        })?;
        let name = &*canonical_name(name);
        if !mounts.insert(name.to_owned()) {
            return Err(Error::invalid(format!(
                "--mount {shown}: {name} is given twice; each mount needs a unique name"
            )));
        }
        let mut values = vec![("name", Value::from(name)), ("uri", Value::from(uri))];
        let endpoint = overrides.endpoint.as_deref().filter(|_| uri.starts_with("s3"));
        values.extend(endpoint.map(|it| ("endpoint", Value::from(it))));
        for argument in &overrides.set {
            values.push(mount_setting(argument)?);
        }
        layers.add("mount", values, sources.source_of("mount"))?;
    }
    for (setting, names) in [("shared", &overrides.shared), ("writable", &overrides.writable)] {
        for name in names {
            let name = &canonical_name(name);
            if !layers.has_mount(name) {
                return Err(Error::invalid(format!(
                    "--{setting} {name}: no mount has this name in --mount or the configuration \
                     file; flags are not merged with those of the last start, so add --mount \
                     {name}=URI, or use `larder mount set` on a running node"
                )));
            }
            let values = vec![("name", Value::from(name.as_str())), (setting, Value::from(true))];
            layers.add("mount", values, sources.source_of(setting))?;
        }
    }
    if !overrides.cache.is_empty() {
        layers.clear("cache");
    }
    let mut caches = BTreeSet::new();
    for cache in &overrides.cache {
        let CacheArgument { directory, size } = cache.parse()?;
        let directory = directory.map_or_else(|| default_cache(layers), Ok)?;
        if !caches.insert(directory.clone()) {
            return Err(Error::invalid(format!(
                "--cache {cache}: the directory is given twice; list it once, with its total size"
            )));
        }
        let values = [("path", directory)].into_iter().chain(size.map(|it| ("size", it)));
        let values = values.map(|(name, it)| (name, it.into())).collect();
        layers.add("cache", values, sources.source_of("cache"))?;
    }
    Ok(())
}

/// Returns the one spelling of a mount's name, such as `lake` for `/lake/`, if it is valid.
pub(crate) fn canonical_name(name: &str) -> String {
    MountName::new(name).map_or_else(|_| name.to_owned(), String::from)
}

/// Returns the directory of a cache that is given only by its size.
fn default_cache(layers: &ConfigLayers) -> Result<String> {
    let named = layers.tables_of("")[0].explicit().remove("state");
    let named = named.as_ref().and_then(Value::as_str).map(PathBuf::from);
    let state = named.map_or_else(user_state_directory, Ok)?;
    path_to_str(&state.join(CACHE)).map(str::to_owned)
}

/// Parses the `KEY=VALUE` of `--set`.
fn mount_setting(argument: &str) -> Result<(&'static str, Value)> {
    let (name, value) = parse_mount_setting(argument)?;
    Ok((Config::mount_field(&name).expect("the setting has been parsed").name, value))
}

/// Returns this user's default configuration file, if it exists.
pub fn user_config_file() -> Option<PathBuf> {
    let directory = base_directory("XDG_CONFIG_HOME", ".config")?;
    Some(directory.join("larder/larder.toml")).filter(|file| file.exists())
}

/// Returns the system service's configuration file if the user is root and has no setup of their
/// own.
pub fn service_config_file(global: &GlobalArgs, sources: &ArgSources) -> Option<PathBuf> {
    let is_meant = rustix::process::geteuid().is_root()
        && EffectiveConfig::load(global, None, sources).is_ok_and(|it| it.is_unconfigured());
    Some(PathBuf::from(SERVICE_FILE)).filter(|file| is_meant && file.exists())
}

fn user_state_directory() -> Result<PathBuf> {
    Ok(MachineDirectory::in_home(USER_STATE)?.find())
}
