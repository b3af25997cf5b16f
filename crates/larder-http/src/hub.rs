// SPDX-License-Identifier: Apache-2.0
//! The paths of Hugging Face, for repositories that are mounted: clients need only `HF_ENDPOINT`.
//!
//! No hash of Xet is told, or they would fetch past Larder. What the hub gives to anybody is given
//! to anybody; all else to a key.

use std::sync::Arc;

use axum::{
    Json,
    body::Body,
    response::{IntoResponse, Response},
};
use futures::TryStreamExt;
use http::{Method, StatusCode, request::Parts};
use larder_client::{
    Caller, FaceKind, Filesystem, Principal, ReadOptions,
    rights::{Scope, Wish, action},
};
use larder_core::{
    Error, ErrorKind, Key, MountName, Path, Result, Span, StoreKind, Version,
    hub::{self, Commit},
};
use percent_encoding::percent_decode_str;
use quick_cache::sync::Cache;
use serde_json::json;

use crate::{problem::Refused, signer};

/// Commits that were read: a download goes on with its own when the branch has moved.
pub(crate) struct Hub(Cache<(MountName, String), Arc<Commit>>);

/// What a path asks for.
pub(crate) struct Asked {
    repository: String,
    verb: String,
    revision: String,
    path: String,
}

impl Default for Hub {
    fn default() -> Self {
        Self(Cache::new(256))
    }
}

impl Asked {
    pub(crate) fn of(request: &Parts) -> Option<Self> {
        let mut steps = request
            .uri
            .path()
            .split('/')
            .skip(1)
            .map(|it| percent_decode_str(it).decode_utf8_lossy())
            .peekable();
        let is_api = steps.next_if(|it| it == "api").is_some();
        let kind = steps
            .next_if(|it| matches!(&**it, "models" | "datasets" | "spaces"))
            .or((!is_api).then(|| "models".into()))?;
        let repository = format!("{kind}/{}/{}", steps.next()?, steps.next()?);
        let [verb, revision] =
            ["revision", "main"].map(|usual| steps.next().map_or(usual.to_owned(), Into::into));
        let is_known = matches!((is_api, &*verb), (true, "revision" | "tree") | (false, "resolve"))
            && request.method.is_safe();
        is_known.then(|| Self {
            repository,
            verb,
            revision,
            path: steps.collect::<Vec<_>>().join("/"),
        })
    }
}

fn refusal(status: StatusCode, code: &str, message: &str) -> Response {
    (
        status,
        [("x-error-code", code), ("x-error-message", message)],
        Json(json!({ "error": message })),
    )
        .into_response()
}

impl Hub {
    pub(crate) async fn answer(
        &self,
        filesystem: &Arc<Filesystem>,
        request: &Parts,
        asked: Asked,
    ) -> Result<Response, Refused> {
        let principal =
            signer::by_token(filesystem, &request.headers).unwrap_or(Principal::Anonymous);
        let caller = Caller {
            address: request.extensions.get().copied().flatten(),
            ..Caller::new(FaceKind::S3, principal)
        };
        filesystem.take_turn(&caller).await?;
        let mut why = (
            "RepoNotFound",
            "Larder has no such mount; for a private one set HF_TOKEN to ACCESS_KEY:SECRET",
        );
        let mounts = filesystem.mounts();
        let is_it = |uri: &str| {
            uri.split('@').next().is_some_and(|it| it.ends_with(&format!("//{}", asked.repository)))
        };
        for mount in mounts.iter() {
            if mount.kind != StoreKind::Hub || !is_it(&mount.uri) {
                continue;
            }
            let now = match Box::pin(self.commit(filesystem, &mount.name)).await {
                // It is a part of the repository.
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                now => now?,
            };
            if !now.is_public && caller.principal == Principal::Anonymous {
                continue;
            }
            why = ("RevisionNotFound", "Larder has mounted another revision");
            let former = || self.0.get(&(mount.name.clone(), asked.revision.clone()));
            let Some(commit) = Some(now)
                .filter(|it| [&it.revision, &it.sha].contains(&&asked.revision))
                .or_else(former)
            else {
                continue;
            };
            let (action, scope) = match &*asked.verb {
                "resolve" => (action::GET, Scope::File(&asked.path)),
                _ => (action::LIST, Scope::Names(None, None)),
            };
            filesystem.permit(&caller, &Wish { action, mount: mount.name.as_str(), scope })?;
            let path =
                Path::new(mount.name.clone(), Key::new(&asked.path)?.of_version(&commit.sha)?);
            let reply = match action {
                action::GET => {
                    Box::pin(file(
                        filesystem,
                        &Caller { permitted: Some(action), ..caller },
                        request,
                        &commit,
                        &path,
                    ))
                    .await?
                }
                _ => names(&commit, &asked, request.uri.query().unwrap_or_default()),
            };
            let reply = reply.unwrap_or_else(|| {
                refusal(StatusCode::NOT_FOUND, "EntryNotFound", "There is no such file")
            });
            return Ok(([("x-repo-commit", &*commit.sha)], reply).into_response());
        }
        Ok(refusal(StatusCode::NOT_FOUND, why.0, why.1))
    }

    async fn commit(&self, filesystem: &Arc<Filesystem>, mount: &MountName) -> Result<Arc<Commit>> {
        let reading = filesystem
            .read(
                &Caller::larder(),
                &Path::new(mount.clone(), Key::new(hub::KEY)?),
                ReadOptions::default(),
            )
            .await?;
        let key = (mount.clone(), reading.head.status.version.to_string());
        self.0
            .get_or_insert_async(&key, async {
                let commit = serde_json::from_slice(
                    &reading.into_stream().try_collect::<Vec<_>>().await?.concat(),
                );
                let commit: Arc<Commit> =
                    commit.map_err(|_| Error::internal("a commit can't be read"))?;
                self.0.insert((mount.clone(), commit.sha.clone()), Arc::clone(&commit));
                Ok(commit)
            })
            .await
    }
}

fn names(commit: &Commit, asked: &Asked, query: &str) -> Option<Response> {
    if asked.verb == "revision" {
        let files = commit.tree.iter().filter(|it| it.is_file());
        let siblings: Vec<_> =
            files.map(|it| json!({ "rfilename": it.path, "size": it.size })).collect();
        let (id, private) = (commit.repository.split_once('/')?.1, !commit.is_public);
        let about =
            json!({ "id": id, "sha": commit.sha, "private": private, "siblings": siblings });
        return Some(Json(about).into_response());
    }
    let (is_deep, start) = (
        query.to_lowercase().contains("recursive=true"),
        format!("{}/", asked.path.trim_end_matches('/')),
    );
    let is_shown = |path: &str| {
        path.strip_prefix(start.trim_start_matches('/'))
            .is_some_and(|it| is_deep || !it.contains('/'))
    };
    let entries: Vec<_> = commit.tree.iter().filter(|it| is_shown(&it.path)).collect();
    (!entries.is_empty()).then(|| Json(entries).into_response())
}

async fn file(
    filesystem: &Arc<Filesystem>,
    caller: &Caller,
    request: &Parts,
    commit: &Commit,
    path: &Path,
) -> Result<Option<Response>> {
    let Some(file) = commit.file(path.key.name()) else { return Ok(None) };
    let span = request.headers.get("range").and_then(|it| Span::of_header(it.to_str().ok()?));
    let Some(range) = span.unwrap_or_default().resolve(file.size) else {
        return Ok(Some(StatusCode::RANGE_NOT_SATISFIABLE.into_response()));
    };
    let version = Version::new(file.version());
    let told = [
        ("etag", version.to_etag()),
        ("accept-ranges", "bytes".into()),
        ("content-length", range.length().to_string()),
        ("content-type", "application/octet-stream".into()),
    ];
    let part = span.filter(|_| !range.is_empty()).map(|_| {
        [("content-range", format!("bytes {}-{}/{}", range.start, range.end - 1, file.size))]
    });
    let body = if request.method == Method::HEAD || range.is_empty() {
        Body::empty()
    } else {
        let options = ReadOptions { span: span.unwrap_or_default(), ..ReadOptions::default() };
        Body::from_stream(filesystem.read(caller, path, options).await?.into_stream())
    };
    Ok(Some(
        (
            if part.is_some() { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK },
            told,
            part,
            body,
        )
            .into_response(),
    ))
}
