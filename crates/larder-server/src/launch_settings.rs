// SPDX-License-Identifier: Apache-2.0
//! The settings with which `larder up` was started, in a form that means the same in any working
//! directory and any shell. A detached server is started from them, and a node remembers them.

use std::{collections::BTreeMap, env, fmt, path::Path, process::Command};

use clap::{ArgMatches, Args, parser::ValueSource};
use larder_core::Result;
use larder_ufs::location::redact_credentials;
use serde::{Deserialize, Serialize};

use crate::{
    cache_argument::CacheArgument,
    config::{Config, absolute_path, path_to_str},
    global_arguments::{ArgSources, GlobalArgs},
    server_arguments::Up,
};

/// The arguments of `up` that say how to run the server, and not what it serves.
const MODES: [&str; 3] = ["detach", "detached", "preflight"];
/// The variables that select a store or an identity, and hold no secret.
const STORE_VARIABLES: [&str; 13] = [
    "AWS_DEFAULT_PROFILE",
    "AWS_DEFAULT_REGION",
    "AWS_EC2_METADATA_DISABLED",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "AWS_PROFILE",
    "AWS_REGION",
    "AWS_ROLE_ARN",
    "AWS_USE_DUALSTACK_ENDPOINT",
    "AWS_USE_FIPS_ENDPOINT",
    "AZURE_STORAGE_ACCOUNT",
    "AZURE_STORAGE_ACCOUNT_NAME",
    "HADOOP_USER_NAME",
];
/// The variables that name the files of stores.
const PATH_VARIABLES: [&str; 14] = [
    "AWS_CA_BUNDLE",
    "AWS_CONFIG_FILE",
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AZURE_CLIENT_CERTIFICATE_PATH",
    "AZURE_FEDERATED_TOKEN_FILE",
    "CLOUDSDK_CONFIG",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "HADOOP_CONF_DIR",
    "HADOOP_HOME",
    "HADOOP_TOKEN_FILE_LOCATION",
    "HF_HOME",
    "HF_TOKEN_PATH",
    "SSL_CERT_FILE",
];

/// The flags of `larder up`, and the variables that say where its stores are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaunchSettings {
    /// The flags, as `--name[=value]` with absolute paths, including those set by `LARDER_*`.
    flags: Vec<String>,
    variables: BTreeMap<String, String>,
}

impl LaunchSettings {
    /// Returns the settings of this process, which runs `larder up`.
    ///
    /// Fails if a path can't be made absolute.
    pub fn of_this_process(global: &GlobalArgs, sources: &ArgSources) -> Result<Self> {
        let mut flags = Vec::new();
        if let Some(file) = &global.config {
            flags.push(format!("--config={}", absolute_path(path_to_str(file)?)?));
        }
        flags.extend(sources.of_subcommand().map(flags_of).transpose()?.into_iter().flatten());
        let mut variables = BTreeMap::new();
        for name in STORE_VARIABLES.into_iter().chain(PATH_VARIABLES) {
            let Ok(value) = env::var(name) else { continue };
            let is_path = PATH_VARIABLES.contains(&name) && !value.is_empty();
            variables.insert(name.to_owned(), if is_path { absolute_path(&value)? } else { value });
        }
        Ok(Self { flags, variables })
    }

    /// Returns the `larder up` of these settings. Secrets come from this process's environment.
    pub fn command(&self, binary: &Path, global: &GlobalArgs) -> Result<Command> {
        let mut command = Command::new(binary);
        command.arg("up").args(&self.flags).args(global.json.then_some("--json"));
        command.args(global.log.iter().map(|level| format!("--log={level}")));
        if let Some(state) = &global.state {
            command.arg(format!("--state={}", absolute_path(path_to_str(state)?)?));
        }
        for name in STORE_VARIABLES.into_iter().chain(PATH_VARIABLES) {
            command.env_remove(name);
        }
        command.envs(&self.variables);
        Ok(command)
    }

    /// Returns whether one of the flags has one of these `names`.
    pub(crate) fn has_any(&self, names: &[&str]) -> bool {
        self.flags.iter().filter_map(|it| it.split('=').next()).any(|it| names.contains(&it))
    }

    /// Returns the variables that this process has with other values than these settings.
    pub(crate) fn ignored_variables(&self) -> Vec<&'static str> {
        let differs =
            |name: &&str| env::var(name).is_ok_and(|it| self.variables.get(*name) != Some(&it));
        STORE_VARIABLES.into_iter().filter(differs).collect()
    }

    /// Returns whether `other` has each of these flags.
    pub(crate) fn is_part_of(&self, other: &Self) -> bool {
        self.flags.iter().all(|it| other.flags.contains(it))
    }
}

impl fmt::Display for LaunchSettings {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("larder up")?;
        let shown =
            |it: &String| if it.contains("://") { redact_credentials(it) } else { it.clone() };
        self.flags.iter().try_for_each(|it| write!(formatter, " {}", shown(it)))
    }
}

fn flags_of(matches: &ArgMatches) -> Result<Vec<String>> {
    let mut flags = Vec::new();
    for argument in Up::augment_args(clap::Command::new("up")).get_arguments() {
        let id = argument.get_id().as_str();
        let is_given = matches.value_source(id).is_some_and(|it| it != ValueSource::DefaultValue);
        let Some(name) = argument.get_long().filter(|_| is_given && !MODES.contains(&id)) else {
            continue;
        };
        if !argument.get_action().takes_values() {
            flags.extend(matches.get_flag(id).then(|| format!("--{name}")));
            continue;
        }
        for value in matches.get_raw(id).into_iter().flatten() {
            flags.push(format!(
                "--{name}={}",
                with_absolute_path(id, path_to_str(value.as_ref())?)?
            ));
        }
    }
    Ok(flags)
}

/// Returns the `value` of the argument `id`, with the path in it made absolute.
fn with_absolute_path(id: &str, value: &str) -> Result<String> {
    match (id, value.split_once('=')) {
        ("fuse" | "cluster_key" | "service_account", _) => absolute_path(value),
        ("cache", _) => Ok(value.parse::<CacheArgument>()?.to_string()),
        ("set", Some((name, file))) if Config::mount_field(name).is_some_and(|it| it.is_path) => {
            Ok(format!("{name}={}", absolute_path(file)?))
        }
        _ => Ok(value.to_owned()),
    }
}
