// SPDX-License-Identifier: Apache-2.0
//! A table at the store, written and queried by `bench/tables/table.py`.

use std::{
    ffi::OsStr,
    path::{Path, PathBuf},
};

use anyhow::Result;
use serde::{Deserialize, de::DeserializeOwned};

use crate::{
    load::signing::Signer,
    measure::{python::Python, remote_store::BUCKET},
};

/// The environment that has PyIceberg and `deltalake`.
pub(super) const PYTHON: Python = Python {
    interpreter: ".tools/clients/bin/python",
    install: "./check --only tools",
    scripts: "bench/tables",
};

#[derive(Debug, Clone, Copy)]
pub(super) enum Format {
    Iceberg,
    Delta,
}

pub(super) struct Table {
    /// The name of its format.
    pub(super) name: String,
    /// Its path in Larder.
    pub(super) path: String,
    catalog: PathBuf,
}

/// The time of a query, and a checksum of the values that it returned.
#[derive(Debug, Deserialize)]
pub(super) struct QueryResult {
    pub(super) seconds: f64,
    pub(super) checksum: u64,
}

impl Table {
    /// Writes a table to `store`. Iceberg's catalog is a file in `folder`.
    pub(super) fn create(format: Format, folder: &Path, store: &Signer) -> Result<Self> {
        let name = format!("{format:?}");
        let path = format!("/{BUCKET}/{name}");
        let catalog = folder.join("catalog.db");
        let table = Self { name, path, catalog };
        table.run::<()>(&["create"], store)?;
        Ok(table)
    }

    /// Reads `columns`, or all columns if there are none, in a new process.
    pub(super) fn query(&self, columns: &[&str], s3: &Signer) -> Result<QueryResult> {
        self.run(&[&["query"], columns].concat(), s3)
    }

    /// Commits at `store`, and queries through `s3` after each commit. Returns the number of
    /// queries that missed it.
    pub(super) fn follow(&self, commits: usize, store: &Signer, s3: &Signer) -> Result<f64> {
        let commits = commits.to_string();
        let url = format!("http://{}", store.address);
        self.run(&["follow", &commits, &url, &store.keys.access, &store.keys.secret], s3)
    }

    fn run<T: DeserializeOwned>(&self, command: &[&str], s3: &Signer) -> Result<T> {
        let uri = format!("s3:/{}", self.path);
        let mut arguments: Vec<&dyn AsRef<OsStr>> = vec![&self.name, &uri, &self.catalog];
        arguments.extend(command.iter().map(|it| it as &dyn AsRef<OsStr>));
        PYTHON.run("table.py", &arguments, Some(s3))
    }
}
