// SPDX-License-Identifier: Apache-2.0
//! The responses of the routes that administer the process: reload, settings and diagnosis.

use std::path::PathBuf;

use larder_core::UnixMillis;
use serde::{Deserialize, Serialize};

/// The outcome of a reload: the response of `POST /v1/reload`, and `last_reload` in the status.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReloadReport {
    /// When the reload ended.
    pub at: UnixMillis,
    /// The configuration file, if the process has one.
    pub file: Option<String>,
    /// Why the configuration was rejected. Nothing has changed in that case.
    pub error: Option<String>,
    /// The changes that took effect.
    pub applied: Vec<String>,
    /// The valid changes that could not be made, each with its cause.
    pub refused: Vec<String>,
    /// The changes that take effect only at the next start.
    pub needs_restart: Vec<String>,
    /// The settings of the file that a flag or an environment variable overrides.
    pub overridden: Vec<String>,
}

/// The response of `GET /v1/config`: the settings that the process runs with.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RunningConfig {
    /// The absolute path of the configuration file, if the process has one.
    pub file: Option<PathBuf>,
    /// Every setting, in the order of the configuration reference.
    pub settings: Vec<RunningSetting>,
    /// The changes in the file that are not in effect, each with what it waits for.
    pub pending: Vec<String>,
}

/// One setting of a running process.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RunningSetting {
    /// The full key, such as `s3.listen` or `cache[0].size`.
    pub key: String,
    /// The value, if set.
    pub value: Option<serde_json::Value>,
    /// The source of the value.
    pub source: String,
}

/// The response of `POST /v1/doctor`: the checks that only the process itself can make.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Diagnosis {
    /// The absolute path of the configuration file, if the process has one.
    pub file: Option<PathBuf>,
    /// The results.
    pub checks: Vec<Check>,
}

/// The result of one check of `larder doctor`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Check {
    /// How bad the finding is.
    pub verdict: Verdict,
    /// What was checked, such as `cache` or `mount`.
    pub subject: String,
    /// What was found, and the remedy.
    pub finding: String,
}

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// Nothing to do.
    Ok,
    /// Larder works, but something deserves attention.
    Warn,
    /// Something is wrong.
    Fail,
}

impl Check {
    /// Creates the result of a check.
    pub fn new(verdict: Verdict, subject: &str, finding: impl Into<String>) -> Self {
        Self { verdict, subject: subject.to_owned(), finding: finding.into() }
    }
}
