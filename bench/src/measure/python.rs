// SPDX-License-Identifier: Apache-2.0
//! Runs the Python clients of benchmarks, in the environments that `./check` creates.

use std::{
    ffi::OsStr,
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use serde::de::DeserializeOwned;

use crate::{
    load::signing::Signer,
    process::larder::{Store, isolate},
};

/// The environment of the system tests, for the scripts in `bench/` itself.
pub(super) const CLIENTS: Python = Python {
    interpreter: ".tools/clients/bin/python",
    install: "./check --only tools",
    scripts: "bench",
};

/// A Python environment and the scripts that run in it. Paths are relative to the project root.
pub(super) struct Python {
    pub(super) interpreter: &'static str,
    /// The command that installs the interpreter.
    pub(super) install: &'static str,
    /// The directory of the scripts.
    pub(super) scripts: &'static str,
}

impl Python {
    pub(super) fn ensure_installed(&self) -> Result<()> {
        let Self { interpreter, install, .. } = self;
        ensure!(
            Path::new(interpreter).is_file(),
            "{interpreter} does not exist; in the project's root, run {install}"
        );
        Ok(())
    }

    /// Runs a script with `s3` as its only endpoint, and parses the JSON that it prints.
    pub(super) fn run<T: DeserializeOwned>(
        &self,
        script: &str,
        arguments: &[&dyn AsRef<OsStr>],
        s3: Option<&Signer>,
    ) -> Result<T> {
        let mut command = Command::new(self.interpreter);
        command.arg(Path::new(self.scripts).join(script)).args(arguments);
        let store = s3.map(|s3| Store { address: s3.address, keys: s3.keys.clone() });
        isolate(&mut command, store.as_ref());
        command.env("PYTHONPATH", "python/src").stdin(Stdio::null()).stderr(Stdio::inherit());
        let done =
            command.output().with_context(|| format!("failed to run {}", self.interpreter))?;
        ensure!(done.status.success(), "{:?} failed", command.get_args().collect::<Vec<_>>());
        serde_json::from_slice(&done.stdout)
            .with_context(|| format!("unexpected output of {script}"))
    }
}
