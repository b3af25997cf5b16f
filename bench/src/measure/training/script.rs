// SPDX-License-Identifier: Apache-2.0
//! Runs the Python clients, in the environment that `./check --full` creates.

use std::ffi::OsStr;

use anyhow::Result;
use serde::Deserialize;

use crate::{load::signing::Signer, measure::python::Python};

/// The environment that has PyTorch.
pub(super) const PYTHON: Python = Python {
    interpreter: ".tools/torch/bin/python",
    install: "./check --full --only tools",
    scripts: "bench/training",
};

/// What `weights.py` prints.
#[derive(Debug, Deserialize)]
pub(super) struct Timed {
    pub(super) seconds: f64,
    pub(super) checksum: serde_json::Value,
}

/// Runs a command of `weights.py`.
pub(super) fn weights(arguments: &[&dyn AsRef<OsStr>], s3: Option<&Signer>) -> Result<Timed> {
    PYTHON.run("weights.py", arguments, s3)
}
