// SPDX-License-Identifier: Apache-2.0
//! A snapshot of the environment variables. It is taken once, so that tests can supply their own
//! and values cannot change under a running mount.

use std::{collections::HashMap, path::PathBuf};

/// Environment variables and the home directory. Values may be secrets, so `Debug` prints only the
/// names.
#[derive(derive_more::Debug, Clone, Default)]
#[debug("{:?}", variables.keys())]
pub struct Environment {
    variables: HashMap<String, String>,
    home: Option<PathBuf>,
}

impl Environment {
    /// Captures the environment of this process, skipping variables that are not UTF-8.
    pub fn from_process() -> Self {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
            .collect();
        Self { variables, home: std::env::home_dir() }
    }

    /// Creates an environment with only these variables and no home directory, for tests.
    pub fn fixed<const N: usize>(variables: [(&str, &str); N]) -> Self {
        let owned = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
        Self { variables: variables.into_iter().map(owned).collect(), home: None }
    }

    /// Returns the value of the first variable in `names` that is set and not empty.
    pub fn first(&self, names: &[&str]) -> Option<&str> {
        let set = |name: &&str| self.variables.get(*name).filter(|value| !value.is_empty());
        names.iter().find_map(set).map(String::as_str)
    }

    pub(crate) fn variables(&self) -> &HashMap<String, String> {
        &self.variables
    }

    pub(crate) fn home(&self) -> Option<&PathBuf> {
        self.home.as_ref()
    }
}
