// SPDX-License-Identifier: Apache-2.0
//! `GET /api/v1/browse`: one page of a directory, with what the cluster has cached of its files.

use std::collections::BTreeSet;

use axum::Json;
use futures::future::join_all;
use larder_client::{
    MountRecord,
    dataset::PinReport,
    message::{ListEntry, ListRequest, ListStart, StatRequest},
};
use larder_core::{Error, ErrorKind, FileStatus, Path, Result, UnixMillis};
use larder_overview::Viewer;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::{
    api::TIMEOUT,
    extract::{Call, Params},
    problem::JsonReply,
};

/// Each file of a page costs a message to its owners.
const PAGE_ENTRIES_MAX: u32 = 100;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct BrowseQuery {
    /// A path in any form that commands take.
    path: String,
    token: Option<String>,
}

/// A page of a directory, or a single file.
#[derive(Debug, Serialize)]
pub(crate) struct BrowsePage {
    /// As `/mount/key`. That of a directory ends with a slash.
    path: String,
    entries: Vec<BrowseEntry>,
    /// The token of the next page.
    next: Option<String>,
}

#[derive(Debug, Default, Serialize)]
struct BrowseEntry {
    /// That of a directory ends with a slash.
    path: String,
    bytes: Option<u64>,
    modified: Option<UnixMillis>,
    /// `None` for a directory, or if an owner has not answered.
    cached_bytes: Option<u64>,
    /// The innermost pin at or above it.
    pin: Option<PinReport>,
}

pub(crate) async fn browse(
    call: Call,
    Params(query): Params<BrowseQuery>,
) -> JsonReply<BrowsePage> {
    let text = call.context.jobs.namespace().larder_path(&query.path)?;
    let mut page = match text.as_str() {
        "/" if !call.context.filesystem.mount_points().has_root() => mounts(&call),
        text => file_or_directory(&call, call.path(text).await?, query.token).await?,
    };
    let viewer = Viewer::of(&call.caller);
    let pins = call.context.jobs.pins();
    for entry in &mut page.entries {
        let covers = |pin: &&PinReport| {
            let below = entry.path.strip_prefix(pin.path.trim_end_matches('/'));
            below.is_some_and(|it| it.is_empty() || it.starts_with('/'))
        };
        entry.pin = pins.iter().rfind(covers).map(|it| viewer.redact_pin(it.clone()));
    }
    Ok(Json(page))
}

fn mounts(Call { context, caller, .. }: &Call) -> BrowsePage {
    let mounts = context.filesystem.mounts();
    let visibility = context.filesystem.visibility();
    let visible = mounts.iter().filter(|it| visibility.lists_mount(caller, it.name.as_str()));
    let first = |it: &MountRecord| it.name.directory().split_inclusive('/').take(2).collect();
    let paths: BTreeSet<String> = visible.map(first).collect();
    let entries = paths.into_iter().map(BrowseEntry::directory).collect();
    BrowsePage { path: "/".to_owned(), entries, next: None }
}

async fn file_or_directory(call: &Call, path: Path, token: Option<String>) -> Result<BrowsePage> {
    let Call { context, caller, .. } = call;
    if path.key.is_root() || path.key.as_str().ends_with('/') {
        return directory(call, &path, path.key.to_string(), token).await;
    }
    match context.filesystem.stat(caller, StatRequest::new(path.clone())).await {
        Ok(reply) => {
            let entries = vec![BrowseEntry::file(call, &path, &reply.status).await];
            Ok(BrowsePage { path: path.to_string(), entries, next: None })
        }
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::IsADirectory | ErrorKind::Denied
            ) =>
        {
            directory(call, &path, format!("{}/", path.key), token).await
        }
        Err(error) => Err(error),
    }
}

/// Lists the keys that begin with `prefix`, which is how `path` is written as a directory.
async fn directory(
    call: &Call,
    path: &Path,
    prefix: String,
    token: Option<String>,
) -> Result<BrowsePage> {
    let mount = &path.mount;
    let is_first_page = token.is_none();
    let request = ListRequest {
        mount: mount.clone(),
        prefix: prefix.clone(),
        delimiter: Some("/".to_owned()),
        start: token.map_or(ListStart::Beginning, ListStart::Token),
        max: PAGE_ENTRIES_MAX,
        current: false,
        now: false,
    };
    let page = call.context.filesystem.list_across(&call.caller, request).await?.page;
    let is_empty = page.entries.is_empty() && page.prefixes.is_empty() && page.next.is_none();
    if is_empty && is_first_page && !prefix.is_empty() {
        return Err(Error::not_found(format!("{path} does not exist")));
    }
    let files = page.entries.iter().filter(|it| it.key.as_str() != prefix);
    let files = files.map(async |ListEntry { key, status, .. }| {
        BrowseEntry::file(call, &Path::new(mount.clone(), key.clone()), status).await
    });
    let mut entries = join_all(files).await;
    entries.extend(page.prefixes.iter().map(|it| BrowseEntry::directory(mount.join(it))));
    entries.sort_by(|one, other| one.path.cmp(&other.path));
    Ok(BrowsePage { path: mount.join(&prefix), entries, next: page.next.clone() })
}

impl BrowseEntry {
    fn directory(path: String) -> Self {
        Self { path, ..Self::default() }
    }

    async fn file(call: &Call, path: &Path, status: &FileStatus) -> Self {
        let cached = call.context.filesystem.admin().cached_bytes(path, status, None);
        Self {
            path: path.to_string(),
            bytes: Some(status.length),
            modified: Some(status.modified),
            cached_bytes: timeout(TIMEOUT, cached).await.ok().and_then(Result::ok),
            pin: None,
        }
    }
}
