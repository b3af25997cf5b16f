// SPDX-License-Identifier: Apache-2.0
//! The adapter for a Hugging Face repository. The revision is resolved to a commit once per
//! freshness period; names and metadata then come from that commit's tree without further requests.
//! Version ids are commit hashes.
//!
//! `api` sends requests with the token that `token` finds, `download` reads files from the CDN, and
//! `history` tracks which commits belong to the revision. [`records`] defines the virtual files
//! from which the HTTP front end serves the Hugging Face API.

mod api;
mod download;
mod history;
pub mod records;
mod token;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::HeaderMap;
use larder_async_trait::async_trait;
use larder_core::{Attributes, Error, ErrorKind, FileId, FileStatus, Result};
use quick_cache::sync::Cache;
use serde_json::{Map, Value};
use tokio::sync::Mutex;

use self::{
    api::{HubClient, next_page},
    download::Downloads,
    history::CommitHistory,
    records::{Commit, RepositoryEntry},
    token::TokenSource,
};
use crate::{
    Content, ListRequest, ReadOutcome,
    adapter::{
        Adapter, AdapterPage, DirectoryEntries, DirectorySource, Walker, listing_status,
        rest::{self, RestClient},
        split_version,
    },
    environment::Environment,
    http::RangeRead,
    missing_as_outage,
    settings::StoreConfig,
};

const COMMITS_MAX: usize = 8;

pub(crate) struct Hub {
    api: HubClient,
    revision: String,
    fresh_for: Duration,
    /// Locked while a revision is being resolved.
    resolving: Mutex<ResolveState>,
    commits: Cache<String, ResolvedCommit>,
    downloads: Downloads,
    history: CommitHistory,
    walker: Walker,
}

/// A commit, and the latest repository description that the hub returned for it.
#[derive(Clone)]
struct ResolvedCommit {
    commit: Arc<Commit>,
    description: Bytes,
}

/// The file that a name resolves to.
enum HubFile {
    File(Arc<Commit>),
    /// A virtual file under `.git/` that Larder generates.
    Document(Bytes),
}

#[derive(Default)]
struct ResolveState {
    /// The current commit, and when it was requested.
    current: Option<(ResolvedCommit, Duration)>,
    /// The last failure to resolve the revision, and when it occurred. All callers that were
    /// waiting at that time receive this error.
    failure: Option<(Error, Duration)>,
    /// Progress of the tree download. A large tree can need more pages than the hub allows in one
    /// burst, so an interrupted download resumes from here.
    tree: PartialTree,
}

/// The part of a commit's tree that has been fetched so far.
#[derive(Default)]
struct PartialTree {
    sha: String,
    entries: Vec<RepositoryEntry>,
    /// The query of the next page.
    next: Option<String>,
}

impl Hub {
    pub(crate) fn new(
        rest: RestClient,
        endpoint: String,
        repository_spec: &str,
        config: &StoreConfig,
        environment: &Environment,
    ) -> Self {
        let (repository, revision) =
            repository_spec.split_once('@').unwrap_or((repository_spec, "main"));
        let source = TokenSource::find(&config.s3, environment);
        Self {
            api: HubClient::new(rest, endpoint, repository, source),
            revision: revision.replace("%2F", "/"),
            fresh_for: config.fresh_for,
            resolving: Mutex::default(),
            commits: Cache::new(COMMITS_MAX),
            downloads: Downloads::default(),
            history: CommitHistory::default(),
            walker: Walker::default(),
        }
    }

    /// Looks up `name` in the commit `id`, or in the current commit.
    async fn find(&self, name: &str, id: Option<&str>) -> Result<(FileStatus, HubFile)> {
        let missing = || {
            Error::not_found(format!("{} on Hugging Face has no file {name}", self.api.repository))
        };
        if let Some(id) = id {
            // Accept only commit hashes as version ids, although the hub would also resolve a
            // branch name.
            if !records::is_hash(id)
                || (name == records::HISTORY_KEY && !self.is_recent(id).await?)
            {
                return Err(missing());
            }
            if name == records::DESCRIPTION_KEY {
                // Resolve the revision for its side effect: it refreshes the cached repository
                // description.
                self.commit(None).await.map_err(missing_as_outage)?;
            }
        }
        let ResolvedCommit { commit, description } = match id {
            Some(_) => self.commit(id).await?,
            None => self.commit(None).await.map_err(missing_as_outage)?,
        };
        let date = rest::parse_timestamp(&commit.date);
        let attributes =
            Attributes { version_id: Some(commit.sha.clone()), ..Attributes::default() };
        let document = |text: Bytes| {
            let version = format!("c{}", FileId::of_uri(&String::from_utf8_lossy(&text)));
            (listing_status(text.len() as u64, &version, date), HubFile::Document(text))
        };
        let (status, found) = match (commit.file(name), name) {
            (Some(file), _) => (
                listing_status(file.size, file.version(), date),
                HubFile::File(Arc::clone(&commit)),
            ),
            (None, records::COMMIT_KEY) => {
                document(serde_json::to_vec(&*commit).expect("plain values").into())
            }
            (None, records::DESCRIPTION_KEY) => document(description),
            (None, records::HISTORY_KEY) => document(commit.sha.clone().into()),
            (None, _) => return Err(missing()),
        };
        Ok((FileStatus { attributes: Some(attributes.into()), ..status }, found))
    }

    /// Returns whether a commit is in the recent history of the mounted revision.
    async fn is_recent(&self, sha: &str) -> Result<bool> {
        if records::is_hash(&self.revision) {
            return Ok(self.revision.eq_ignore_ascii_case(sha));
        }
        if let Some(is_listed) = self.history.contains(&self.api, &self.revision, sha).await? {
            return Ok(is_listed);
        }
        // This mirror serves no history. Accept any commit if the repository is public, and only
        // the current commit if it is private.
        let current = self.commit(None).await?.commit;
        Ok(current.is_public || current.sha == sha)
    }

    async fn commit(&self, id: Option<&str>) -> Result<ResolvedCommit> {
        let clock = self.api.clock();
        let cached = || id.and_then(|id| self.commits.get(id));
        let requested_at = clock.elapsed();
        if let Some(cached) = cached() {
            return Ok(cached);
        }
        let ResolveState { current, failure, tree } = &mut *self.resolving.lock().await;
        match (id, &*current, &*failure) {
            (Some(_), ..) if let Some(cached) = cached() => Ok(cached),
            (Some(id), ..) => Box::pin(self.resolve(id, tree)).await,
            (None, Some((commit, at)), _) if requested_at.saturating_sub(*at) <= self.fresh_for => {
                Ok(commit.clone())
            }
            (None, _, Some((error, ended))) if requested_at < *ended => Err(error.duplicate()),
            (None, ..) => {
                let resolved = Box::pin(self.resolve(&self.revision, tree)).await;
                match &resolved {
                    Ok(commit) => *current = Some((commit.clone(), requested_at)),
                    Err(error) => *failure = Some((error.duplicate(), clock.elapsed())),
                }
                resolved
            }
        }
    }

    /// Fetches the files and directories of a commit, sorted by path.
    async fn tree(
        &self,
        sha: &str,
        what: &str,
        tree: &mut PartialTree,
    ) -> Result<Vec<RepositoryEntry>> {
        if tree.sha != sha {
            let next = Some("recursive=true".to_owned());
            *tree = PartialTree { sha: sha.to_owned(), entries: Vec::new(), next };
        }
        while let Some(query) = &tree.next {
            let reply = self.api.get(&format!("tree/{sha}?{query}"), what).await?;
            let next = next_page(&reply);
            if next == tree.next {
                return Err(Error::unavailable(
                    "cannot list the repository: Hugging Face returned the same next-page link \
                     twice",
                ));
            }
            let page: Vec<RepositoryEntry> = self.api.rest.json(reply).await?;
            // Hashes masked with asterisks mean that the repository is gated: without access it can
            // be listed, but not read.
            if page.iter().any(|it| it.version().starts_with('*')) {
                return Err(self.api.gated());
            }
            tree.entries.extend(page);
            tree.next = next;
        }
        let mut entries = std::mem::take(tree).entries;
        entries.sort_by(|one, other| one.path.cmp(&other.path));
        Ok(entries)
    }

    async fn resolve(&self, revision: &str, tree: &mut PartialTree) -> Result<ResolvedCommit> {
        let what = format!("the revision {revision} of {}", self.api.repository);
        let reply =
            self.api.get(&format!("revision/{}", rest::encode_component(revision)), &what).await;
        let reply = reply.map_err(|error| match error.kind() {
            ErrorKind::NotFound if error.message().starts_with(&what) => Error::not_found(format!(
                "{what} does not exist on Hugging Face; mount an existing branch, tag or commit"
            )),
            _ => error,
        })?;
        let mut response: Map<String, Value> = self.api.rest.json(reply).await?;
        // Drop the file list (`siblings`), which duplicates the tree, and the resource group, which
        // is private to the token's owner.
        response.retain(|name, _| !matches!(&**name, "siblings" | "resourceGroup"));
        let response = Value::Object(response);
        let sha = response["sha"]
            .as_str()
            .filter(|it| records::is_hash(it))
            .ok_or_else(|| rest::invalid_response("no commit"))?;
        let is_public = response["private"] == false
            && (response["gated"] == false || response["gated"].is_null());
        let commit = match self.commits.get(sha).filter(|it| it.commit.is_public == is_public) {
            Some(cached) => cached.commit,
            None => Arc::new(Commit {
                sha: sha.to_owned(),
                repository: self.api.repository.clone(),
                revision: self.revision.clone(),
                is_public,
                date: response["lastModified"].as_str().unwrap_or_default().to_owned(),
                tree: self.tree(sha, &what, tree).await.inspect_err(|error| {
                    if !matches!(error.kind(), ErrorKind::Exhausted | ErrorKind::Unavailable) {
                        *tree = PartialTree::default();
                    }
                })?,
            }),
        };
        let resolved =
            ResolvedCommit { commit, description: self.api.redact(&response.to_string()).into() };
        self.commits.insert(sha.to_owned(), resolved.clone());
        Ok(resolved)
    }
}

impl DirectorySource for Commit {
    async fn read_directory(&self, directory: &str) -> Result<DirectoryEntries> {
        let below = &self.tree[self.tree.partition_point(|it| *it.path < *directory)..];
        let date = rest::parse_timestamp(&self.date);
        let children = below
            .iter()
            .take_while(|it| it.path.starts_with(directory))
            .filter(|it| !it.path[directory.len()..].contains('/'));
        Ok(children
            .map(|it| {
                (
                    it.path.clone() + if it.is_file() { "" } else { "/" },
                    listing_status(it.size, it.version(), date),
                )
            })
            .collect())
    }
}

#[async_trait]
impl Adapter for Hub {
    async fn stat(&self, name: &str) -> Result<FileStatus> {
        let (name, id) = split_version(name);
        Ok(self.find(name, id).await?.0)
    }

    async fn read(&self, name: &str, request: RangeRead<'_>) -> Result<ReadOutcome> {
        let (name, id) = split_version(name);
        let (status, found) = self.find(name, id).await?;
        let (None, Some(range)) =
            (request.check_condition(&status)?, request.span.resolve(status.length))
        else {
            return request.outcome_without_body(status);
        };
        let commit = match found {
            HubFile::File(commit) => commit,
            HubFile::Document(text) => {
                let bytes = text.slice(range.start as usize..range.end as usize);
                let body = stream::iter([Ok(bytes)]).boxed();
                return Ok(ReadOutcome::Content(Content { status, range, body }));
            }
        };
        let file = commit.file(name).expect("it was found in this commit");
        let reply = self.downloads.get(&self.api, &commit.sha, file, &request).await?;
        let check_length = |response: &HeaderMap| match rest::length(response) {
            Ok(length) if length != status.length => Err(Error::unavailable(format!(
                "the hub returned {name} with a different length than it listed"
            ))),
            _ => Ok(status.clone()),
        };
        let stat = async { Ok(status.clone()) };
        // The commit has the file, so a 404 concerns the repository.
        let outcome = self.api.rest.read_outcome(reply, request, check_length, stat).await;
        outcome.map_err(missing_as_outage)
    }

    async fn list(&self, request: &ListRequest) -> Result<AdapterPage> {
        self.walker.page(&*self.commit(None).await?.commit, request).await
    }
}
