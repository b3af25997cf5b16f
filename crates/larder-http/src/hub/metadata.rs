// SPDX-License-Identifier: Apache-2.0
//! JSON responses about a repository: its description, refs and trees.

use std::{collections::HashSet, time::Duration};

use axum::{
    Json,
    body::Body,
    response::{IntoResponse, Response},
};
use larder_core::{Error, Result};
use larder_ufs::hub::records::{Commit, RepositoryEntry};
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value, json};

/// Maximum size of a `paths-info` form, in bytes.
const FORM_MAX: usize = 1 << 20;
const FORM_TIMEOUT: Duration = Duration::from_secs(30);

/// Repository description fields that never contain file names. Other fields may; for example, a
/// model card lists data files.
const WITHOUT_FILE_NAMES: [&str; 15] = [
    "_id",
    "author",
    "createdAt",
    "disabled",
    "downloads",
    "gated",
    "lastModified",
    "library_name",
    "likes",
    "mask_token",
    "modelId",
    "pipeline_tag",
    "private",
    "tags",
    "transformersInfo",
];

/// The hub's description of a repository.
pub(super) type Description = Map<String, Value>;

/// Strips the fields that may contain file names, for a caller who may not see all files.
pub(super) fn remove_file_names(description: &mut Description) {
    description.retain(|name, _| WITHOUT_FILE_NAMES.contains(&name.as_str()));
}

/// Builds the repository info response from `description` and the files of `commit`. The response
/// uses the repository name that the mount uses.
pub(super) fn repository(commit: &Commit, mut description: Description, query: &str) -> Response {
    let with_hashes = is_set(query, "blobs");
    let sibling = |file: &RepositoryEntry| {
        let mut sibling = json!({ "rfilename": file.path, "size": file.size });
        if with_hashes {
            sibling["blobId"] = json!(file.oid);
            if let Some(lfs) = &file.lfs {
                sibling["lfs"] =
                    json!({ "sha256": lfs.oid, "size": lfs.size, "pointerSize": lfs.pointer_size });
            }
        }
        sibling
    };
    let siblings = commit.tree.iter().filter(|it| it.is_file()).map(sibling).collect();
    description.insert("siblings".into(), siblings);
    description.insert("id".into(), json!(commit.repository.split_once('/').map(|(_, id)| id)));
    description.insert("sha".into(), json!(commit.sha));
    description.entry("private").or_insert(json!(!commit.is_public));
    Json(description).into_response()
}

/// Lists the mounted revisions. Tags and hashes are listed as branches, because llama.cpp looks for
/// them there.
pub(super) fn refs<'a>(commits: impl Iterator<Item = &'a Commit>) -> Response {
    let mut branches = Vec::new();
    let mut converts = Vec::new();
    let mut pull_requests = Vec::new();
    let mut seen = HashSet::new();
    for Commit { revision, sha, .. } in commits.filter(|it| seen.insert(it.revision.clone())) {
        let (list, name, full) = if let Some(name) = revision.strip_prefix("refs/convert/") {
            (&mut converts, name, revision.clone())
        } else if let Some(name) = revision.strip_prefix("refs/pr/") {
            (&mut pull_requests, name, revision.clone())
        } else {
            (&mut branches, revision.as_str(), format!("refs/heads/{revision}"))
        };
        list.push(json!({ "name": name, "ref": full, "targetCommit": sha }));
    }
    Json(json!({
        "branches": branches, "converts": converts, "pullRequests": pull_requests, "tags": [],
    }))
    .into_response()
}

/// Lists the entries under a directory. Returns `None` if there are none.
pub(super) fn tree(commit: &Commit, directory: &str, query: &str) -> Option<Response> {
    let is_deep = is_set(query, "recursive");
    let start = format!("{}/", directory.trim_end_matches('/'));
    let is_shown = |path: &str| {
        path.strip_prefix(start.trim_start_matches('/'))
            .is_some_and(|it| is_deep || !it.contains('/'))
    };
    let entries: Vec<_> = commit.tree.iter().filter(|it| is_shown(&it.path)).collect();
    (!entries.is_empty()).then(|| describe(commit, &entries, query))
}

/// Returns the entries for the paths listed in a form body.
pub(super) async fn paths_info(commit: &Commit, form: Body) -> Result<Response> {
    let form = crate::extract::read_body(form, FORM_MAX, FORM_TIMEOUT).await;
    let form = form.ok_or_else(|| Error::invalid("form body is too large or timed out"))?;
    let form = String::from_utf8_lossy(&form).replace('+', " ");
    let paths = form.split('&').filter_map(|it| it.strip_prefix("paths="));
    let paths: HashSet<_> = paths.map(|it| percent_decode_str(it).decode_utf8_lossy()).collect();
    if paths.is_empty() {
        return Err(Error::invalid("no paths given; send a form such as paths=A&paths=B"));
    }
    let entries: Vec<_> = commit.tree.iter().filter(|it| paths.contains(&*it.path)).collect();
    Ok(describe(commit, &entries, &form))
}

/// With `expand`, each entry names `commit` as its last, whose date is also its time on the mount.
fn describe(commit: &Commit, entries: &[&RepositoryEntry], options: &str) -> Response {
    if !is_set(options, "expand") {
        return Json(entries).into_response();
    }
    let mut entries: Vec<_> = entries.iter().map(|it| json!(it)).collect();
    for entry in &mut entries {
        entry["lastCommit"] = json!({ "id": commit.sha, "title": "", "date": commit.date });
    }
    Json(entries).into_response()
}

fn is_set(query: &str, flag: &str) -> bool {
    let mut pairs = query.split('&').filter_map(|it| it.split_once('='));
    pairs.any(|(name, value)| name == flag && (value == "1" || value.eq_ignore_ascii_case("true")))
}
