// SPDX-License-Identifier: Apache-2.0
//! What a training job does: epochs of a data loader, saving a checkpoint and loading a model.
//!
//! The clients are real Python programs (`bench/training/`). This module starts the servers, and
//! runs each client beside its reference.

mod checkpoint;
mod epochs;
mod model;
mod script;

use anyhow::{Result, bail};

use super::{
    plan::{Plan, alternate},
    remote_store::DISTANT,
};
use crate::report::row::Row;

type Measure = fn(&Plan) -> Result<Vec<Row>>;

const PARTS: [(&str, Measure); 5] = [
    ("warm", epochs::warm),
    ("cold", epochs::cold),
    ("utilization", epochs::utilization),
    ("checkpoint", checkpoint::measure),
    ("model", model::measure),
];

/// Runs the benchmark, or only the part that the plan names.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let is_chosen = |name| plan.part.as_deref().is_none_or(|part| part == name);
    if !PARTS.iter().any(|(name, _)| is_chosen(*name)) {
        bail!("unknown --part; use one of {}", PARTS.map(|(name, _)| name).join(", "));
    }
    script::PYTHON.ensure_installed()?;
    let mut rows = Vec::new();
    for (_, measure) in PARTS.iter().filter(|(name, _)| is_chosen(name)) {
        rows.extend(measure(plan)?);
    }
    Ok(rows)
}

fn row(case: impl Into<String>, figure: &'static str) -> Row {
    Row { bench: "training", case: case.into(), figure, ..Row::default() }
}
