// SPDX-License-Identifier: Apache-2.0
//! What the profile files of AWS say of one profile: the region, the endpoint, keys, and where else
//! keys come from.
//!
//! There are two files. Where both say something, the credentials file counts. They are the user's,
//! so whatever can't be read in them is as good as not there, and they are never written. What
//! botocore makes of the same files is the measure: `tests/system/test_profiles.py`.

mod complete;
mod ini;

use std::{
    collections::HashMap,
    fmt, fs,
    io::Read,
    path::{Path, PathBuf},
};

use crate::{environment::Environment, settings::S3Config};

use ini::Values;

/// Bytes of a profile file at most.
const FILE_LENGTH_MAX: u64 = 1 << 20;

/// What the files say of one profile.
#[derive(Debug, Default)]
pub(crate) struct Profile {
    /// Whether any file has it.
    pub(crate) is_known: bool,
    values: Values,
    services: Option<Values>,
}

/// A key pair, as it stands in a file.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Keys {
    pub(crate) id: String,
    pub(crate) secret: String,
    pub(crate) token: Option<String>,
}

/// Where the two files lie.
#[derive(Debug, Clone)]
pub(crate) struct Files {
    pub(crate) config: Option<PathBuf>,
    pub(crate) credentials: Option<PathBuf>,
}

/// The name of the profile that a mount uses, where one is named.
pub(crate) fn name_of<'a>(settings: &'a S3Config, environment: &'a Environment) -> Option<&'a str> {
    let named = environment.first(&["AWS_DEFAULT_PROFILE", "AWS_PROFILE"]);
    settings.profile.as_deref().or(named)
}

impl Files {
    /// Where the environment says, else below the home directory.
    pub(crate) fn of(environment: &Environment) -> Self {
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
    /// What both files say of `name`.
    pub(crate) fn read(name: &str, files: &Files) -> Self {
        let config = sections(files.config.as_deref());
        let told = of_config(name, &config);
        let credentials = sections(files.credentials.as_deref()).remove(name);
        let is_known = told.is_some() || credentials.is_some();
        let mut values = told.cloned().unwrap_or_default();
        values.extend(credentials.unwrap_or_default());
        let services = values.get("services");
        let services = services.and_then(|name| named("services", name, &config)).cloned();
        Self { is_known, values, services }
    }

    /// A setting that is one line and says something.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        let value = self.values.get(name)?.as_str();
        (!value.is_empty() && !value.starts_with('\n')).then_some(value)
    }

    /// Where S3 is, if not where Amazon has it.
    pub(crate) fn endpoint(&self) -> Option<&str> {
        let services = self.services.as_ref().and_then(|services| services.get("s3"));
        let special = services.and_then(|s3| ini::below(s3, "endpoint_url"));
        special.or_else(|| self.get("endpoint_url"))
    }
}

impl Keys {
    /// The keys that the credentials file has for a profile.
    ///
    /// # Errors
    /// When there is only one half of a pair.
    pub(crate) fn of_credentials(name: &str, files: &Files) -> Result<Option<Self>, String> {
        let sections = sections(files.credentials.as_deref());
        sections.get(name).map_or(Ok(None), Self::of)
    }

    /// The same of the config file.
    ///
    /// # Errors
    /// When there is only one half of a pair.
    pub(crate) fn of_config(name: &str, files: &Files) -> Result<Option<Self>, String> {
        of_config(name, &sections(files.config.as_deref())).map_or(Ok(None), Self::of)
    }

    fn of(values: &Values) -> Result<Option<Self>, String> {
        let get = |name: &str| {
            values
                .get(name)
                .map(|it| crate::location::unquoted(it).to_owned())
                .filter(|it| !it.is_empty())
        };
        let (id, secret) = (get("aws_access_key_id"), get("aws_secret_access_key"));
        let Some(id) = id else { return Ok(None) };
        let Some(secret) = secret else {
            return Err("it has aws_access_key_id and no aws_secret_access_key".to_owned());
        };
        let token = get("aws_security_token").or_else(|| get("aws_session_token"));
        Ok(Some(Self { id, secret, token }))
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").field("id", &self.id).finish_non_exhaustive()
    }
}

/// The section of a profile in the config file, where all but `default` are headed `profile NAME`.
fn of_config<'a>(name: &str, sections: &'a HashMap<String, Values>) -> Option<&'a Values> {
    let plain = sections.get(name).filter(|_| name == "default");
    plain.or_else(|| named("profile", name, sections))
}

/// The section headed by a word and a name, which may stand in quotes.
fn named<'a>(word: &str, name: &str, sections: &'a HashMap<String, Values>) -> Option<&'a Values> {
    let is_it = |heading: &str| {
        let words = shlex::split(heading).filter(|_| heading.starts_with(word));
        words.is_some_and(|words| words.len() == 2 && words[1] == name)
    };
    sections.iter().find(|(heading, _)| is_it(heading)).map(|(_, values)| values)
}

fn sections(file: Option<&Path>) -> HashMap<String, Values> {
    let read = |file: &Path| {
        // Not from a pipe, which may never end.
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

    /// What botocore makes of two files; `tests/system/test_profiles.py` writes and checks it.
    #[derive(Deserialize)]
    struct Case {
        config: String,
        credentials: String,
        /// By profile.
        told: HashMap<String, Told>,
    }

    #[derive(Debug, PartialEq, Eq, Deserialize)]
    struct Told {
        region: Option<String>,
        endpoint: Option<String>,
        role_arn: Option<String>,
        credential_process: Option<String>,
        /// Of the credentials file and of the config file: id, secret, token.
        keys: [Option<[Option<String>; 3]>; 2],
    }

    #[test]
    fn profiles_say_what_they_say_to_botocore() {
        let cases: Vec<Case> =
            serde_json::from_str(include_str!("../../tests/profiles.json")).expect("cases");
        let directory = tempfile::tempdir().expect("a directory");
        let files = Files {
            config: Some(directory.path().join("config")),
            credentials: Some(directory.path().join("credentials")),
        };
        assert!(cases.len() >= 50);
        for Case { config, credentials, told } in cases {
            fs::write(directory.path().join("config"), &config).expect("a file");
            fs::write(directory.path().join("credentials"), &credentials).expect("a file");
            for (name, told) in told {
                let profile = Profile::read(&name, &files);
                let get = |name| profile.get(name).map(str::to_owned);
                let pair = |keys: Result<Option<Keys>, String>| {
                    let keys = keys.expect("whole pairs");
                    keys.map(|keys| [Some(keys.id), Some(keys.secret), keys.token])
                };
                let found = Told {
                    region: get("region"),
                    endpoint: profile.endpoint().map(str::to_owned),
                    role_arn: get("role_arn"),
                    credential_process: get("credential_process"),
                    keys: [
                        pair(Keys::of_credentials(&name, &files)),
                        pair(Keys::of_config(&name, &files)),
                    ],
                };
                assert_eq!(found, told, "profile {name} of\n{config}\n--- and\n{credentials}");
            }
        }
    }

    #[test]
    fn half_a_pair_is_said_and_no_secret_shown() {
        let keys = |text: &str| Keys::of(&ini::sections(text.as_bytes())["a"]);
        let half = keys("[a]\naws_access_key_id = AKIA\n").expect_err("half a pair");
        assert!(half.contains("aws_secret_access_key"), "{half}");
        let whole = keys("[a]\naws_access_key_id = AKIA\naws_secret_access_key = hunter2\n");
        assert!(!format!("{whole:?}").contains("hunter2"));
    }
}
