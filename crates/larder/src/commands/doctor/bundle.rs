// SPDX-License-Identifier: Apache-2.0
//! `larder doctor --bundle FILE`: packs what all nodes report of themselves into one archive.

use std::{
    fs::OpenOptions,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use flate2::{Compression, write::GzEncoder};
use larder_control::{BundleLine, ControlClient};
use larder_core::Clock;
use larder_server::{
    exit::{CliError, CliResult},
    output::Format,
};
use serde::Serialize;

use crate::commands::display::{count, sanitize};

/// The directory that has all files of the archive.
const TOP: &str = "larder-bundle";

/// The output of `doctor --bundle --json`.
#[derive(Default, Serialize)]
struct Summary {
    /// The names of the nodes whose files the archive has.
    included: Vec<String>,
    /// The names of the others, each with the cause.
    missing: Vec<String>,
}

/// Writes the archive `file`, which must be new.
///
/// Fails if a node is missing from it too.
pub(super) async fn write(state: &Path, file: &Path, format: Format) -> CliResult {
    let control = ControlClient::connect(state).await?;
    let mut lines = control.post_stream("/v1/bundle", &()).await?.lines::<BundleLine>();
    let shown = file.display();
    let failed = |error: io::Error| CliError::failed(format!("failed to write {shown}: {error}"));
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    let mut summary = Summary::default();
    while let Some(BundleLine { id, address, files }) = lines.next().await? {
        let name = if address.is_empty() { id.clone() } else { format!("{id} at {address}") };
        match files {
            Ok(files) => {
                for (file, text) in files {
                    append(&mut archive, &format!("{id}/{file}"), &text).map_err(failed)?;
                }
                summary.included.push(name);
            }
            Err(why) => summary.missing.push(format!("{name}: {why}")),
        }
    }
    let nodes = serde_json::to_string_pretty(&summary).expect("lists of strings") + "\n";
    append(&mut archive, "nodes.json", &nodes).map_err(failed)?;
    let bytes = archive.into_inner().and_then(GzEncoder::finish).map_err(failed)?;
    let created = OpenOptions::new().write(true).create_new(true).mode(0o600).open(file);
    created.and_then(|mut it| it.write_all(&bytes)).map_err(failed)?;
    let included = count(summary.included.len() as u64, "node");
    format.print(&summary, &format!("wrote {shown} with the reports of {included}"))?;
    match summary.missing.is_empty() {
        true => Ok(()),
        false => Err(CliError::failed(sanitize(&format!(
            "it lacks node {}",
            summary.missing.join("; node ")
        )))),
    }
}

fn append(archive: &mut tar::Builder<impl Write>, path: &str, text: &str) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_size(text.len() as u64);
    header.set_mode(0o600);
    header.set_mtime(Clock::system().now().0.unsigned_abs() / 1_000);
    archive.append_data(&mut header, format!("{TOP}/{path}"), text.as_bytes())
}
