// SPDX-License-Identifier: Apache-2.0
//! `larder ls PATH`: lists the raw keys under a prefix page by page, so a bucket of any size is
//! listed in constant memory.

use std::path::Path as Directory;

use larder_client::message::ListPage;
use larder_core::{FileStatus, Path};
use larder_server::{
    exit::CliResult,
    output::{self, Format},
};
use serde::Serialize;

use super::{display, server, skipped::SkippedBaseline};
use crate::arguments::Ls;

/// One line of `ls --json`.
#[derive(Serialize)]
struct LsOutput<'a> {
    path: String,
    kind: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    length: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    modified: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<&'a str>,
}

pub(super) async fn run(state: &Directory, options: &Ls, format: Format) -> CliResult {
    let is_top = options.path.trim_matches('/').is_empty();
    if is_top {
        let mounts = server::status(state).await?.mounts;
        if !mounts.iter().any(|it| it.name.is_root()) {
            return mounts.iter().try_for_each(|mount| {
                format.print(mount, &format!("{}/", mount.display_name().trim_start_matches('/')))
            });
        }
    }
    let path = server::resolve(state, if is_top { "/" } else { &options.path }).await?;
    let listing = Listing { state, options, format, mount: &path };
    let key = path.key.as_str();
    let prefix =
        if key.is_empty() || key.ends_with('/') { key.to_owned() } else { format!("{key}/") };
    let baseline =
        if options.recursive { Some(SkippedBaseline::capture(state, &path).await?) } else { None };
    let found = listing.print_all(&prefix).await?;
    if let Some(baseline) = baseline {
        let skipped = baseline.since(state).await?;
        skipped.iter().for_each(|it| output::message(&format!("larder: {it}")));
    }
    if found == 0 && !key.is_empty() && !key.ends_with('/') {
        // Not a directory: list the file itself, or fail if it does not exist.
        return listing.entry(key, Some(&server::stat(state, &options.path).await?.status), "");
    }
    Ok(())
}

struct Listing<'a> {
    state: &'a Directory,
    options: &'a Ls,
    format: Format,
    mount: &'a Path,
}

impl Listing<'_> {
    /// Prints all entries under `prefix` and returns their number.
    async fn print_all(&self, prefix: &str) -> CliResult<usize> {
        let path = self.mount.mount.join(prefix);
        let mut token: Option<String> = None;
        let mut count = 0;
        loop {
            let delimiter = if self.options.recursive { "" } else { "/" };
            let mut query = vec![("path", path.as_str()), ("delimiter", delimiter)];
            query.extend(token.as_deref().map(|token| ("token", token)));
            let page: ListPage = server::get(self.state, "/v1/list", &query).await?;
            self.page(&page, prefix)?;
            count += page.entries.len() + page.prefixes.len();
            token = page.next;
            if token.is_none() {
                return Ok(count);
            }
        }
    }

    /// Prints keys and prefixes merged in byte order.
    fn page(&self, page: &ListPage, prefix: &str) -> CliResult {
        let mut prefixes = page.prefixes.iter().peekable();
        for entry in &page.entries {
            while let Some(first) = prefixes.next_if(|first| first.as_str() < entry.key.as_str()) {
                self.entry(first, None, prefix)?;
            }
            self.entry(entry.key.as_str(), Some(&entry.status), prefix)?;
        }
        prefixes.try_for_each(|rest| self.entry(rest, None, prefix))
    }

    /// Prints a file, or a directory if there is no `status`.
    fn entry(&self, key: &str, status: Option<&FileStatus>, prefix: &str) -> CliResult {
        let name = match key.strip_prefix(prefix).unwrap_or(key) {
            // The marker of the listed directory.
            "" => "./",
            name => name,
        };
        if self.format == Format::Text && !self.options.long {
            return output::line(name);
        }
        let line = LsOutput {
            path: self.mount.mount.join(key),
            kind: if status.is_some() { "file" } else { "directory" },
            length: status.map(|it| it.length),
            modified: status.map(|it| display::timestamp(it.modified)),
            version: status.map(|it| it.version.as_str()),
        };
        let length = line.length.map_or("-".to_owned(), |it| it.to_string());
        let modified = line.modified.as_deref().unwrap_or("-");
        self.format.print(&line, &format!("{length:>14}  {modified:20}  {name}"))
    }
}
