// SPDX-License-Identifier: Apache-2.0
//! Reads a profile from the AWS config and credentials files: region, endpoint, keys and other
//! credential sources.
//!
//! If both files define a setting, the credentials file takes precedence. The files belong to the
//! user, so they are never written, and anything unreadable is ignored. The reference behaviour is
//! botocore's; see `tests/system/stores/test_profiles.py`.

mod complete;
mod endpoints;
mod ini;

use std::{
    collections::HashMap,
    fs,
    io::Read,
    path::{Path, PathBuf},
};

use crate::{environment::Environment, settings::S3Config};

pub(crate) use endpoints::{GLOBAL_REGION, amazon_host, has_global_sts};
use ini::Values;

/// Maximum number of bytes read from a profile file.
const FILE_LENGTH_MAX: u64 = 1 << 20;

/// The merged settings of one AWS profile.
#[derive(Debug, Default)]
pub(crate) struct Profile {
    /// Whether either file defines the profile.
    pub(crate) is_known: bool,
    values: Values,
    services: Option<Values>,
    sso_session: Option<Values>,
}

/// Static credentials from a profile file.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("ProfileKeys({id:?})")]
pub(crate) struct ProfileKeys {
    pub(crate) id: String,
    pub(crate) secret: String,
    pub(crate) token: Option<String>,
}

/// Reads the keys of a profile from one of the files.
pub(crate) type ReadKeys = fn(&str, &ProfileFiles) -> Result<Option<ProfileKeys>, String>;

/// The paths of the AWS config and credentials files.
#[derive(Debug, Clone)]
pub(crate) struct ProfileFiles {
    pub(crate) config: Option<PathBuf>,
    pub(crate) credentials: Option<PathBuf>,
}

/// Returns the profile selected by the mount's settings or the environment, if any.
pub(crate) fn selected_name<'a>(
    settings: &'a S3Config,
    environment: &'a Environment,
) -> Option<&'a str> {
    let named = environment.first(&["AWS_DEFAULT_PROFILE", "AWS_PROFILE"]);
    settings.profile.as_deref().or(named)
}

impl ProfileFiles {
    /// Takes the paths from the environment, defaulting to `~/.aws`.
    pub(crate) fn from_environment(environment: &Environment) -> Self {
        let at_home = |path: &str| Some(environment.home()?.join(path));
        let file = |variable: &str, usual: &str| match environment.first(&[variable]) {
            Some(named) => match named.strip_prefix("~/") {
                Some(path) => at_home(path),
                None => Some(PathBuf::from(named)),
            },
            None => at_home(usual),
        };
        Self {
            config: file("AWS_CONFIG_FILE", ".aws/config"),
            credentials: file("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials"),
        }
    }
}

impl Profile {
    /// Reads the profile `name` from both files.
    pub(crate) fn read(name: &str, files: &ProfileFiles) -> Self {
        let config = sections(files.config.as_deref());
        let section = config_section(name, &config);
        let credentials = sections(files.credentials.as_deref()).remove(name);
        let is_known = section.is_some() || credentials.is_some();
        let mut values = section.cloned().unwrap_or_default();
        values.extend(credentials.unwrap_or_default());
        let linked = |setting, word| named_section(word, values.get(setting)?, &config).cloned();
        let services = linked("services", "services");
        let sso_session = linked("sso_session", "sso-session");
        Self { is_known, values, services, sso_session }
    }

    /// Returns a setting, unless it is empty or a nested block.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        let value = self.values.get(name)?.as_str();
        (!value.is_empty() && !value.starts_with('\n')).then_some(value)
    }

    /// Returns a setting that the variable `AWS_NAME` overrides.
    pub(crate) fn setting<'a>(
        &'a self,
        environment: &'a Environment,
        name: &str,
    ) -> Option<&'a str> {
        environment.first(&[&format!("AWS_{}", name.to_ascii_uppercase())]).or(self.get(name))
    }

    /// Returns a setting of the profile's `sso-session` section, or else of the profile.
    pub(crate) fn sso_setting(&self, name: &str) -> Option<&str> {
        self.sso_session.as_ref().and_then(|it| it.get(name)).map(String::as_str).or(self.get(name))
    }
}

impl ProfileKeys {
    /// Reads a profile's keys from the credentials file.
    ///
    /// Fails if the access key id has no secret key.
    pub(crate) fn from_credentials_file(
        name: &str,
        files: &ProfileFiles,
    ) -> Result<Option<Self>, String> {
        let sections = sections(files.credentials.as_deref());
        sections.get(name).map_or(Ok(None), Self::from_values)
    }

    /// Reads a profile's keys from the config file.
    ///
    /// Fails if the access key id has no secret key.
    pub(crate) fn from_config_file(
        name: &str,
        files: &ProfileFiles,
    ) -> Result<Option<Self>, String> {
        config_section(name, &sections(files.config.as_deref())).map_or(Ok(None), Self::from_values)
    }

    fn from_values(values: &Values) -> Result<Option<Self>, String> {
        let get = |name: &str| {
            values
                .get(name)
                .map(|it| crate::location::unquoted(it).to_owned())
                .filter(|it| !it.is_empty())
        };
        let id = get("aws_access_key_id");
        let secret = get("aws_secret_access_key");
        let Some(id) = id else { return Ok(None) };
        let Some(secret) = secret else {
            return Err("aws_access_key_id is set but aws_secret_access_key is missing".to_owned());
        };
        let token = get("aws_security_token").or_else(|| get("aws_session_token"));
        Ok(Some(Self { id, secret, token }))
    }
}

/// Returns a profile's section in the config file, where all except `default` are named `profile
/// NAME`.
fn config_section<'a>(name: &str, sections: &'a HashMap<String, Values>) -> Option<&'a Values> {
    let plain = sections.get(name).filter(|_| name == "default");
    plain.or_else(|| named_section("profile", name, sections))
}

/// Returns the section `[word name]`. The name may be quoted.
fn named_section<'a>(
    word: &str,
    name: &str,
    sections: &'a HashMap<String, Values>,
) -> Option<&'a Values> {
    let is_it = |heading: &str| {
        let words = shlex::split(heading).filter(|_| heading.starts_with(word));
        words.is_some_and(|words| words.len() == 2 && words[1] == name)
    };
    sections.iter().find(|(heading, _)| is_it(heading)).map(|(_, values)| values)
}

fn sections(file: Option<&Path>) -> HashMap<String, Values> {
    let read = |file: &Path| {
        // Only read regular files, because a pipe could block forever.
        let file = fs::metadata(file).ok().filter(fs::Metadata::is_file).map(|_| file)?;
        let mut bytes = Vec::new();
        fs::File::open(file).ok()?.take(FILE_LENGTH_MAX).read_to_end(&mut bytes).ok()?;
        Some(bytes)
    };
    file.and_then(read).map(|bytes| ini::sections(&bytes)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    /// Two profile files and how botocore interprets them. Generated and verified by
    /// `tests/system/stores/test_profiles.py`.
    #[derive(Deserialize)]
    struct Case {
        config: String,
        credentials: String,
        /// The expected settings, by profile name.
        told: HashMap<String, ExpectedProfile>,
    }

    #[derive(Debug, PartialEq, Eq, Deserialize)]
    struct ExpectedProfile {
        region: Option<String>,
        endpoint: Option<String>,
        role_arn: Option<String>,
        credential_process: Option<String>,
        /// Access key id, secret and token, from the credentials file and from the config file.
        keys: [Option<[Option<String>; 3]>; 2],
    }

    #[test]
    fn profiles_are_parsed_like_botocore() {
        let cases: Vec<Case> =
            serde_json::from_str(include_str!("../../tests/profiles.json")).expect("cases");
        let directory = tempfile::tempdir().expect("a directory");
        let files = ProfileFiles {
            config: Some(directory.path().join("config")),
            credentials: Some(directory.path().join("credentials")),
        };
        assert!(cases.len() >= 50);
        for Case { config, credentials, told: expected } in cases {
            fs::write(directory.path().join("config"), &config).expect("a file");
            fs::write(directory.path().join("credentials"), &credentials).expect("a file");
            for (name, expected) in expected {
                let profile = Profile::read(&name, &files);
                let get = |name| profile.get(name).map(str::to_owned);
                let pair = |keys: Result<Option<ProfileKeys>, String>| {
                    let keys = keys.expect("complete key pairs");
                    keys.map(|keys| [Some(keys.id), Some(keys.secret), keys.token])
                };
                let found = ExpectedProfile {
                    region: get("region"),
                    endpoint: profile.endpoint(&Environment::default(), "s3").map(str::to_owned),
                    role_arn: get("role_arn"),
                    credential_process: get("credential_process"),
                    keys: [
                        pair(ProfileKeys::from_credentials_file(&name, &files)),
                        pair(ProfileKeys::from_config_file(&name, &files)),
                    ],
                };
                assert_eq!(found, expected, "profile {name} of\n{config}\n--- and\n{credentials}");
            }
        }
    }

    #[test]
    fn missing_secret_is_reported_and_secrets_are_redacted() {
        let keys = |text: &str| ProfileKeys::from_values(&ini::sections(text.as_bytes())["a"]);
        let half = keys("[a]\naws_access_key_id = AKIA\n").expect_err("half a pair");
        assert!(half.contains("aws_secret_access_key"), "{half}");
        let whole = keys("[a]\naws_access_key_id = AKIA\naws_secret_access_key = hunter2\n");
        assert!(!format!("{whole:?}").contains("hunter2"));
    }
}
