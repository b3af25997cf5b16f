// SPDX-License-Identifier: Apache-2.0
//! Iceberg and Delta tables: the store traffic and time of a query after `larder load --table`
//! (`loaded`), and whether it sees the latest commit (`commits`). Also how soon change
//! notifications reach all nodes (`notifications`).
//!
//! The store is MinIO, behind the store proxy. The clients are PyIceberg and `deltalake`.

mod commits;
mod loaded;
mod notifications;
mod table;

use std::{fs, net::SocketAddr, path::Path};

use anyhow::Result;
use tempfile::TempDir;

use self::table::{Format, PYTHON, Table};
use super::{
    cluster::Cluster,
    plan::Plan,
    remote_store::{BUCKET, REMOTE},
};
use crate::{
    load::signing::Signer,
    process::{
        larder::{Larder, LaunchOptions, Settings, Store},
        minio::Minio,
        store_proxy::StoreProxy,
    },
    report::row::Row,
};

const NODES: usize = 3;

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    PYTHON.ensure_installed()?;
    let mut rows = notifications::measure(plan)?;
    let site = Site::start(plan, &[])?;
    for format in [Format::Iceberg, Format::Delta] {
        let table = Table::create(format, site.folder.path(), &site.minio.s3)?;
        rows.extend(loaded::measure(&site, &table)?);
        rows.push(commits::measure(&site, &table)?);
    }
    Ok(rows)
}

/// A distant store, and the Larders in front of it. Their mount has the name of the bucket, because
/// Iceberg's metadata holds absolute URIs.
struct Site<'a> {
    plan: &'a Plan,
    proxy: StoreProxy,
    minio: Minio,
    folder: TempDir,
}

impl<'a> Site<'a> {
    fn start(plan: &'a Plan, minio_variables: &[(&str, &str)]) -> Result<Self> {
        let folder = plan.scratch_folder()?;
        let minio = Minio::start_with(&folder.path().join("minio"), BUCKET, minio_variables)?;
        let proxy = StoreProxy::start(minio.s3.address, folder.path())?;
        proxy.set_pace(&REMOTE)?;
        Ok(Self { plan, proxy, minio, folder })
    }

    /// Returns the store as a distant client sees it.
    fn distant(&self) -> Signer {
        Signer { address: self.proxy.listen, keys: self.minio.s3.keys.clone() }
    }

    /// Starts a single node. `config` continues the table of its mount.
    fn start_node(&self, home: &Path, config: &str) -> Result<Larder> {
        let settings = Settings {
            program: &self.plan.larder,
            folder: home.to_path_buf(),
            mount: (BUCKET, uri()),
            store: Some(self.store()),
            fuse: None,
            memory_group: None,
        };
        Larder::start_with(&settings, &configure(home, config)?)
    }

    /// Starts a cluster whose first node has its HTTP endpoint at `http`, if that is given.
    fn start_cluster(
        &self,
        home: &Path,
        config: &str,
        http: Option<SocketAddr>,
    ) -> Result<Vec<Larder>> {
        let mut options = vec![configure(home, config)?; NODES];
        options[0].http = http;
        Ok(Cluster::start_on(self.plan, home, &uri(), Some(self.store()), options)?.nodes)
    }

    fn store(&self) -> Store {
        Store { address: self.proxy.listen, keys: self.minio.s3.keys.clone() }
    }
}

fn uri() -> String {
    format!("s3://{BUCKET}")
}

fn configure(home: &Path, config: &str) -> Result<LaunchOptions> {
    let file = home.join("larder.toml");
    fs::write(&file, format!("[[mount]]\nname = \"{BUCKET}\"\nuri = \"{}\"\n{config}\n", uri()))?;
    let arguments = vec!["--config".to_owned(), file.display().to_string()];
    Ok(LaunchOptions { arguments, ..LaunchOptions::default() })
}

fn row(case: impl Into<String>, figure: &'static str) -> Row {
    Row { bench: "tables", case: case.into(), figure, ..Row::default() }
}
