// SPDX-License-Identifier: Apache-2.0
//! A Hugging Face Hub API for mounted repositories. Clients only need to set `HF_ENDPOINT`.
//!
//! Xet hashes are never returned, because clients would use them to bypass Larder. Public
//! repositories are served to everyone; all others require an access key.
//!
//! This module resolves the mount and commit, and authorizes the request. `route` parses the path;
//! `metadata` and `file` build the responses.

mod file;
mod metadata;
mod route;

use std::sync::Arc;

use axum::{
    Json,
    body::Body,
    response::{IntoResponse, Response},
};
use futures::{TryStreamExt, future::try_join_all};
use http::{HeaderValue, StatusCode, request::Parts};
use larder_client::{
    Caller, Filesystem, FrontEndKind, Principal, ReadOptions, ReadStream,
    message::CacheOutcome,
    rights::{AccessRequest, Scope, action},
};
use larder_core::{Error, FixedCache, Key, MountName, Path, Result, optional};
use larder_ufs::hub::records::{self, Commit};
use serde_json::json;

use self::metadata::Description;
pub(crate) use self::route::HubRoute;
use crate::{auth, problem::ApiError};

const NO_REPOSITORY: &str = "Larder has no mount of this repository that this key can access; for \
    a private repository set HF_TOKEN to ACCESS_KEY:SECRET, or ACCESS_KEY:SECRET:SESSION_TOKEN";
const NO_REVISION: &str = "Larder has mounted another revision of this Hugging Face repository, \
    and the requested revision is not one of its recent commits; mount it as \
    hf://REPOSITORY@REVISION";
const NO_DESCRIPTION: &str = "larder; the tags and the task of this repository are missing, which \
                              can change tokenization";
const DESCRIPTION_REFUSED: &str = "larder; Larder did not return this repository's metadata, \
    which can change tokenization. For a private or gated repository set HF_TOKEN to a key with \
    s3:ListBucket";

/// The Hugging Face API handler. It caches commits, so that a download keeps using the same commit
/// even if the branch moves. The cache key is the mount name, the mount URI, and the commit's hash
/// or version.
#[derive(Default)]
pub(crate) struct HubApi(FixedCache<(MountName, String, String), Arc<Commit>, 256>);

/// A mount of the requested repository, at one commit.
struct MountedRepository {
    name: MountName,
    uri: String,
    commit: Arc<Commit>,
    /// Whether the commit came from the cache because the hub did not respond during this request.
    is_stale: bool,
}

impl MountedRepository {
    /// Returns the read options for `path`. If the hub has already failed to respond, they pin the
    /// cached version where allowed, to avoid a second timeout.
    fn read_options(&self, filesystem: &Filesystem, path: &Path) -> ReadOptions {
        let pinned = if self.is_stale { filesystem.stale_status(path) } else { None };
        ReadOptions { pinned, ..ReadOptions::default() }
    }

    /// Starts reading one of the mount's files below `.git/`, at the commit `sha`.
    async fn read(&self, filesystem: &Arc<Filesystem>, key: &str, sha: &str) -> Result<ReadStream> {
        let path = Path::new(self.name.clone(), Key::new(key)?.with_version(sha)?);
        filesystem.read(&Caller::larder(), &path, self.read_options(filesystem, &path)).await
    }
}

fn error_response(status: StatusCode, code: &str, message: &str) -> Response {
    let headers = [("x-error-code", code), ("x-error-message", message)];
    (status, headers, Json(json!({ "error": message }))).into_response()
}

impl HubApi {
    pub(crate) async fn handle(
        &self,
        filesystem: &Arc<Filesystem>,
        request: &Parts,
        body: Body,
        route: HubRoute,
    ) -> Response {
        let route = route.disambiguated(filesystem);
        let is_for_tokenizer = route.verb == "revision"
            && route.revision.is_none()
            && user_agent(request).contains("transformers/");
        let reply =
            self.try_handle(filesystem, request, body, &route).await.unwrap_or_else(|error| {
                // Send the message in `x-error-message`, which Hub clients display, because a HEAD
                // response has no body.
                let message = error.message().replace(|c| !matches!(c, ' '..='~'), "?");
                let header =
                    HeaderValue::try_from(message).ok().map(|it| [("x-error-message", it)]);
                (header, ApiError::from(error)).into_response()
            });
        // `transformers` silently ignores a failure of this request and then skips its tokenizer
        // fixes, so add a warning header.
        let is_ignored = is_for_tokenizer && !reply.status().is_success();
        (is_ignored.then_some([("x-hf-warning", DESCRIPTION_REFUSED)]), reply).into_response()
    }

    async fn try_handle(
        &self,
        filesystem: &Arc<Filesystem>,
        request: &Parts,
        body: Body,
        route: &HubRoute,
    ) -> Result<Response> {
        let principal =
            auth::by_token(filesystem, &request.headers).unwrap_or(Principal::Anonymous);
        let caller = Caller {
            address: request.extensions.get().copied().flatten(),
            transport: request.extensions.get().copied().unwrap_or_default(),
            ..Caller::new(FrontEndKind::S3, principal)
        };
        filesystem.authorizer().throttle(&caller).await?;
        let mounts = self.mounts(filesystem, &caller, route).await?;
        if mounts.is_empty() {
            return Ok(error_response(StatusCode::NOT_FOUND, "RepoNotFound", NO_REPOSITORY));
        }
        if matches!(&*route.verb, "refs" | "auth-check") {
            return handle_repository_request(filesystem, &caller, route, mounts);
        }
        let Some(mount) = self.select(filesystem, route, mounts).await? else {
            return Ok(error_response(StatusCode::NOT_FOUND, "RevisionNotFound", NO_REVISION));
        };
        let name = mount.name.clone();
        let commit = Arc::clone(&mount.commit);
        let reply = if route.verb == "resolve" {
            let scope = Scope::File(&route.path);
            let access = AccessRequest { action: action::GET, mount: name.as_str(), scope };
            let grant = filesystem.authorize(&caller, &access)?;
            let path = Path::new(name.clone(), Key::new(&route.path)?.with_version(&commit.sha)?);
            let options = mount.read_options(filesystem, &path);
            Box::pin(file::serve_file(filesystem, &grant, request, &commit, &path, options)).await?
        } else {
            filesystem.authorize(&caller, &list_access(&name))?;
            let filtered = filter_commit(filesystem, &caller, &list_access(&name), &commit);
            let visible = filtered.as_ref().unwrap_or(&commit);
            let query = request.uri.query().unwrap_or_default();
            match &*route.verb {
                "paths-info" => Some(metadata::paths_info(visible, body).await?),
                "tree" => metadata::tree(visible, &route.path, query),
                _ => {
                    let found = Box::pin(description(filesystem, &mount)).await?;
                    let warning = found.is_none().then_some([("x-hf-warning", NO_DESCRIPTION)]);
                    let mut description = found.unwrap_or_default();
                    if filtered.is_some() {
                        metadata::remove_file_names(&mut description);
                    }
                    Some(
                        (warning, metadata::repository(visible, description, query))
                            .into_response(),
                    )
                }
            }
        };
        let reply = reply.unwrap_or_else(entry_not_found);
        Ok(([("x-repo-commit", &*commit.sha)], reply).into_response())
    }

    /// Returns the repository's mounts that are visible to the caller, each at its current commit.
    async fn mounts(
        &self,
        filesystem: &Arc<Filesystem>,
        caller: &Caller,
        route: &HubRoute,
    ) -> Result<Vec<MountedRepository>> {
        let mounts = filesystem.mounts();
        let candidates = mounts.iter().filter(|it| route.is_served_by(it.kind, &it.uri));
        // Resolve the mounts concurrently, so that an unresponsive hub costs one timeout in total.
        let current =
            candidates.map(|it| self.current(filesystem, it.name.clone(), it.uri.to_string()));
        let current = try_join_all(current.collect::<Vec<_>>()).await?;
        // A private repository looks nonexistent to a caller without permissions in it.
        let is_visible = |it: &MountedRepository| {
            it.commit.is_public
                || (caller.principal != Principal::Anonymous
                    && filesystem.visibility().has_any_permission(caller, it.name.as_str()))
        };
        Ok(current.into_iter().flatten().filter(is_visible).collect())
    }

    /// Resolves a mount to its current commit.
    ///
    /// Fails for a mount of only a part of the repository.
    async fn current(
        &self,
        filesystem: &Arc<Filesystem>,
        name: MountName,
        uri: String,
    ) -> Result<Option<MountedRepository>> {
        let path = Path::new(name.clone(), Key::new(records::COMMIT_KEY)?);
        let stream = filesystem.read(&Caller::larder(), &path, ReadOptions::default()).await;
        let Some(stream) = optional(stream)? else { return Ok(None) };
        let is_stale = stream.head.outcome == CacheOutcome::StaleIfError;
        let commit = optional(self.commit(&name, &uri, stream).await)?;
        Ok(commit.map(|commit| MountedRepository { name, uri, commit, is_stale }))
    }

    /// Selects the mount that has the requested revision, at that revision's commit.
    async fn select(
        &self,
        filesystem: &Arc<Filesystem>,
        route: &HubRoute,
        mut mounts: Vec<MountedRepository>,
    ) -> Result<Option<MountedRepository>> {
        let revision = route.revision.as_deref().unwrap_or("main");
        let is_current =
            |it: &MountedRepository| it.commit.revision == revision || it.commit.sha == revision;
        if let Some(at) = mounts.iter().position(is_current) {
            return Ok(Some(mounts.swap_remove(at)));
        }
        if !records::is_hash(revision) {
            return Ok(mounts.pop().filter(|_| route.revision.is_none()));
        }
        let sha = revision.to_ascii_lowercase();
        for mount in mounts {
            if let Some(commit) =
                optional(Box::pin(self.recent_commit(filesystem, &mount, &sha)).await)?
            {
                return Ok(Some(MountedRepository { commit, ..mount }));
            }
        }
        Ok(None)
    }

    /// Returns a commit that this node has served before, or that is in the mount's recent history.
    async fn recent_commit(
        &self,
        filesystem: &Arc<Filesystem>,
        mount: &MountedRepository,
        sha: &str,
    ) -> Result<Arc<Commit>> {
        let MountedRepository { name, uri, .. } = mount;
        if let Some(served) = self.0.get(&(name.clone(), uri.clone(), sha.to_owned())) {
            return Ok(served);
        }
        read_to_end(mount.read(filesystem, records::HISTORY_KEY, sha).await?).await?;
        self.commit(name, uri, mount.read(filesystem, records::COMMIT_KEY, sha).await?).await
    }

    async fn commit(
        &self,
        mount: &MountName,
        uri: &str,
        stream: ReadStream,
    ) -> Result<Arc<Commit>> {
        let key = |id: String| (mount.clone(), uri.to_owned(), id);
        self.0
            .get_or_insert_async(&key(stream.head.status.version.to_string()), async {
                let commit = serde_json::from_slice(&read_to_end(stream).await?);
                let commit: Arc<Commit> =
                    commit.map_err(|_| Error::internal("failed to parse a commit"))?;
                self.0.insert(key(commit.sha.clone()), Arc::clone(&commit));
                Ok(commit)
            })
            .await
    }
}

/// Handles `refs` and `auth-check`, using only the mounts that the caller may list.
fn handle_repository_request(
    filesystem: &Filesystem,
    caller: &Caller,
    route: &HubRoute,
    mut mounts: Vec<MountedRepository>,
) -> Result<Response> {
    let mut denial = None;
    mounts.retain(|it| {
        let authorized = filesystem.authorize(caller, &list_access(&it.name));
        authorized.map_err(|error| denial = Some(error)).is_ok()
    });
    if let Some(denial) = denial.filter(|_| mounts.is_empty()) {
        return Err(denial);
    }
    match (&*route.verb, &*route.path) {
        ("refs", "") => Ok(metadata::refs(mounts.iter().map(|it| &*it.commit))),
        ("auth-check", "") => Ok("OK".into_response()),
        ("auth-check", "write") => Err(Error::denied(
            "Larder only reads from Hugging Face; unset HF_ENDPOINT to write to the hub",
        )),
        _ => Ok(entry_not_found()),
    }
}

fn user_agent(request: &Parts) -> &str {
    request.headers.get("user-agent").and_then(|it| it.to_str().ok()).unwrap_or_default()
}

fn list_access(mount: &MountName) -> AccessRequest<'_> {
    AccessRequest { action: action::LIST, mount: mount.as_str(), scope: Scope::Listing(None, None) }
}

fn entry_not_found() -> Response {
    error_response(StatusCode::NOT_FOUND, "EntryNotFound", "No such file")
}

async fn read_to_end(stream: ReadStream) -> Result<Vec<u8>> {
    Ok(stream.into_stream().try_collect::<Vec<_>>().await?.concat())
}

/// Reads the repository description. Returns `None` if the hub no longer has the commit.
async fn description(
    filesystem: &Arc<Filesystem>,
    mount: &MountedRepository,
) -> Result<Option<Description>> {
    let key = records::DESCRIPTION_KEY;
    let text = async { read_to_end(mount.read(filesystem, key, &mount.commit.sha).await?).await };
    let text = optional(text.await)?;
    let description = text.map(|it| serde_json::from_slice(&it)).transpose();
    description.map_err(|_| Error::internal("failed to parse the repository description"))
}

/// Returns `commit` without the paths hidden from the caller, or `None` if the caller's policy
/// hides nothing.
fn filter_commit(
    filesystem: &Filesystem,
    caller: &Caller,
    listing: &AccessRequest<'_>,
    commit: &Commit,
) -> Option<Commit> {
    let identity = filesystem.identity(caller).filter(|it| it.hides_some(listing))?;
    let tree = commit.tree.iter().filter(|it| {
        let name = [it.path.as_str(), if it.is_file() { "" } else { "/" }].concat();
        !identity.hides(listing, &name, &caller.context())
    });
    Some(Commit {
        sha: commit.sha.clone(),
        repository: commit.repository.clone(),
        revision: commit.revision.clone(),
        is_public: commit.is_public,
        date: commit.date.clone(),
        tree: tree.cloned().collect(),
    })
}
