// SPDX-License-Identifier: Apache-2.0
//! `larder cache list | add DIR:SIZE | drain DIR | resume DIR`.

use std::path::{Path, absolute};

use larder_client::message::{CacheChange, CacheRequest, DiskReport};
use larder_control::{ControlClient, StatusDocument};
use larder_core::Error;
use larder_server::{config::Capacity, exit::CliResult, machine::DiskInfo, output::Format};

use super::status;
use crate::cache_arguments::CacheCommand;

pub(super) async fn run(state: &Path, command: &CacheCommand, format: Format) -> CliResult {
    let control = ControlClient::connect(state).await?;
    let disks: Vec<DiskReport> = match request(command)? {
        Some(request) => control.post("/v1/cache", &request).await?,
        None => {
            let status: StatusDocument = control.get("/v1/status", &[]).await?;
            status.workers.into_iter().flat_map(|worker| worker.disks).collect()
        }
    };
    format.print(&disks, &status::disks(&disks))
}

fn request(command: &CacheCommand) -> Result<Option<CacheRequest>, Error> {
    let (directory, change) = match command {
        CacheCommand::List => return Ok(None),
        CacheCommand::Add { directory } => {
            let split = directory.rsplit_once(':').filter(|(path, _)| !path.is_empty());
            let (path, size) = split.ok_or_else(|| {
                Error::invalid(format!(
                    "{directory}: expected DIR:SIZE, such as /fast/cache:100GiB"
                ))
            })?;
            let size = size.parse::<Capacity>()?.of(DiskInfo::inspect(Path::new(path))?.total);
            (Path::new(path), CacheChange::Add { size_bytes: size.0 })
        }
        CacheCommand::Drain { directory } => (directory.as_path(), CacheChange::Drain),
        CacheCommand::Resume { directory } => (directory.as_path(), CacheChange::Resume),
    };
    let full = absolute(directory).map_err(|error| {
        Error::invalid(format!("failed to resolve {} to an absolute path", directory.display()))
            .with_source(error)
    })?;
    let directory = full.to_str().ok_or_else(|| {
        Error::invalid(format!("path {} is not valid UTF-8", directory.display()))
    })?;
    Ok(Some(CacheRequest { directory: directory.to_owned(), change }))
}
