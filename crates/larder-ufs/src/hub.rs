// SPDX-License-Identifier: Apache-2.0
//! A repository of Hugging Face. Its revision is resolved to a commit once for each freshness;
//! names and statuses come from that commit's tree, without a request. The id of a version is a
//! commit.

use std::{path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{HeaderMap, Method, request::Parts};
use larder_core::{
    Attributes, Error, ErrorKind, FileId, Result, Status,
    hub::{self, Commit, Entry},
};
use quick_cache::sync::Cache;
use serde_json::Value;
use tokio::sync::Mutex;

use crate::{
    Content, ListRequest, ReadOutcome,
    adapter::{
        Adapter, Level, Levels, Page, Walker, listed,
        rest::{self, Reply, Rest},
        versioned,
    },
    environment::Environment,
    http::{Asked, headers},
    settings::StoreConfig,
};

const COMMITS_MAX: usize = 8;

pub(crate) struct Hub {
    rest: Rest,
    endpoint: String,
    repository: String,
    revision: String,
    token_file: Option<PathBuf>,
    token: Option<String>,
    fresh_for: Duration,
    /// Held while the hub is asked about a revision.
    resolving: Mutex<Resolving>,
    commits: Cache<String, Arc<Commit>>,
    walker: Walker,
}

#[derive(Default)]
struct Resolving {
    /// With when it was asked for.
    current: Option<(Arc<Commit>, Duration)>,
    /// With when it ended: it is the answer for all who waited for it.
    failure: Option<(Error, Duration)>,
    /// A large tree has more pages than the hub gives at a time, so the next try goes on from here.
    tree: Tree,
}

/// What has come of the tree of a commit.
#[derive(Default)]
struct Tree {
    sha: String,
    entries: Vec<Entry>,
    /// The query of the next page.
    next: Option<String>,
}

impl Hub {
    pub(crate) fn new(
        rest: Rest,
        (endpoint, place): (String, &str),
        config: &StoreConfig,
        environment: &Environment,
    ) -> Self {
        let (repository, revision) = place.split_once('@').unwrap_or((place, "main"));
        let path = |name| environment.first(&[name]).map(PathBuf::from);
        let cache = path("XDG_CACHE_HOME").or(environment.home().map(|it| it.join(".cache")));
        let home = path("HF_HOME").or(cache.map(|it| it.join("huggingface")));
        let token =
            environment.first(&["HF_TOKEN"]).filter(|_| !config.s3.anonymous).map(str::to_owned);
        let usual = path("HF_TOKEN_PATH")
            .or(home.map(|it| it.join("token")))
            .filter(|it| token.is_none() && it.exists());
        Self {
            rest,
            endpoint,
            repository: repository.to_owned(),
            revision: revision.replace("%2F", "/"),
            token_file: config
                .s3
                .credentials_file
                .clone()
                .or(usual)
                .filter(|_| !config.s3.anonymous),
            token,
            fresh_for: config.fresh_for,
            resolving: Mutex::default(),
            commits: Cache::new(COMMITS_MAX),
            walker: Walker::default(),
        }
    }

    async fn send(&self, mut head: Parts) -> Result<Reply> {
        let token = self.token_file.as_deref().map(rest::read).transpose()?.or(self.token.clone());
        if let Some(token) = token.as_deref().map(str::trim).filter(|it| !it.is_empty()) {
            rest::set(&mut head, "authorization", &format!("Bearer {token}"))?;
        }
        let mut reply = self.rest.follow(head.clone()).await?;
        // The address at the CDN may have expired.
        if reply.status() == 403 {
            reply = self.rest.follow(head).await?;
        }
        match reply.status().as_u16() {
            401 | 403 => Err(self.denied(rest::text(reply.headers(), "x-error-message"))),
            _ => Ok(reply),
        }
    }

    fn denied(&self, said: Option<&str>) -> Error {
        let said = said.map(|it| format!(" (the hub says: {})", headers::clean(it, 200)));
        Error::denied(format!(
            "{} is private, gated or misspelt; give a token that may read it by HF_TOKEN or \
             credentials_file{}",
            self.repository,
            said.unwrap_or_default()
        ))
    }

    async fn api(&self, path: &str, what: &str) -> Result<Reply> {
        let head =
            rest::head(Method::GET, &format!("{}/api/{}/{path}", self.endpoint, self.repository))?;
        self.rest.good(self.send(head).await?, what).await
    }

    async fn commit(&self, id: Option<&str>) -> Result<Arc<Commit>> {
        let (clock, known) = (self.rest.0.clock(), || id.and_then(|id| self.commits.get(id)));
        let asked = clock.elapsed();
        if let Some(known) = known() {
            return Ok(known);
        }
        let Resolving { current, failure, tree } = &mut *self.resolving.lock().await;
        match (id, &*current, &*failure) {
            (Some(_), ..) if let Some(known) = known() => Ok(known),
            (Some(id), ..) => Box::pin(self.resolve(id, tree)).await,
            (None, Some((commit, at)), _) if asked.saturating_sub(*at) <= self.fresh_for => {
                Ok(commit.clone())
            }
            (None, _, Some((error, ended))) if asked < *ended => Err(error.duplicate()),
            (None, ..) => Box::pin(self.resolve(&self.revision, tree))
                .await
                .inspect(|commit| *current = Some((Arc::clone(commit), asked)))
                .inspect_err(|error| *failure = Some((error.duplicate(), clock.elapsed()))),
        }
    }

    /// The files and directories of a commit, by path.
    async fn tree(&self, sha: &str, what: &str, tree: &mut Tree) -> Result<Vec<Entry>> {
        if tree.sha != sha {
            let next = Some("recursive=true".to_owned());
            *tree = Tree { sha: sha.to_owned(), entries: Vec::new(), next };
        }
        while let Some(query) = &tree.next {
            let reply = self.api(&format!("tree/{sha}?{query}"), what).await?;
            let link = rest::text(reply.headers(), "link")
                .and_then(|all| all.split(',').find(|it| it.contains("rel=\"next\"")));
            let next =
                link.and_then(|it| Some(it.split_once('?')?.1.split_once('>')?.0.to_owned()));
            if next == tree.next {
                return Err(Error::unavailable("the store's listing does not move on"));
            }
            let page: Vec<Entry> = self.rest.json(reply).await?;
            // Anybody may list a gated repository, but sees stars for the hashes of large files.
            if page.iter().any(|it| it.version().starts_with('*')) {
                return Err(self.denied(None));
            }
            tree.entries.extend(page);
            tree.next = next;
        }
        let mut entries = std::mem::take(tree).entries;
        entries.sort_by(|one, other| one.path.cmp(&other.path));
        Ok(entries)
    }

    async fn resolve(&self, revision: &str, tree: &mut Tree) -> Result<Arc<Commit>> {
        let what = format!("the revision {revision} of {}", self.repository);
        let told: Value = self
            .rest
            .json(self.api(&format!("revision/{}", rest::word(revision)), &what).await?)
            .await?;
        let sha = told["sha"]
            .as_str()
            .filter(|it| hub::is_hash(it))
            .ok_or_else(|| rest::unreadable("no commit"))?;
        let is_public =
            told["private"] == false && (told["gated"] == false || told["gated"].is_null());
        if let Some(known) = self.commits.get(sha).filter(|it| it.is_public == is_public) {
            return Ok(known);
        }
        let tree = self.tree(sha, &what, tree).await.inspect_err(|error| {
            if !matches!(error.kind(), ErrorKind::Exhausted | ErrorKind::Unavailable) {
                *tree = Tree::default();
            }
        })?;
        let date = told["lastModified"].as_str().unwrap_or_default().to_owned();
        let commit = Arc::new(Commit {
            sha: sha.to_owned(),
            repository: self.repository.clone(),
            revision: self.revision.clone(),
            is_public,
            date,
            tree,
        });
        self.commits.insert(sha.to_owned(), Arc::clone(&commit));
        Ok(commit)
    }
}

fn document(commit: &Commit) -> String {
    serde_json::to_string(commit).expect("plain values")
}

fn status(commit: &Commit, name: &str) -> Result<Status> {
    let date = rest::instant(&commit.date);
    let status = match commit.file(name) {
        Some(file) => listed(file.size, file.version(), date),
        None if name == hub::KEY => {
            let text = document(commit);
            listed(text.len() as u64, &format!("c{}", FileId::of_uri(&text)), date)
        }
        None => return Err(Error::not_found(format!("{} has no file {name}", commit.repository))),
    };
    let attributes = Attributes { version_id: Some(commit.sha.clone()), ..Attributes::default() };
    Ok(Status { attributes: Some(attributes.into()), ..status })
}

impl Levels for Commit {
    async fn level(&self, directory: &str) -> Result<Level> {
        let (below, date) = (
            &self.tree[self.tree.partition_point(|it| *it.path < *directory)..],
            rest::instant(&self.date),
        );
        let own = below
            .iter()
            .take_while(|it| it.path.starts_with(directory))
            .filter(|it| !it.path[directory.len()..].contains('/'));
        Ok(own
            .map(|it| {
                (
                    it.path.clone() + if it.is_file() { "" } else { "/" },
                    listed(it.size, it.version(), date),
                )
            })
            .collect())
    }
}

#[async_trait]
impl Adapter for Hub {
    async fn stat(&self, name: &str) -> Result<Status> {
        let (name, id) = versioned(name);
        status(&*self.commit(id).await?, name)
    }

    async fn read(&self, name: &str, asked: Asked<'_>) -> Result<ReadOutcome> {
        let (name, id) = versioned(name);
        let commit = self.commit(id).await?;
        let status = status(&commit, name)?;
        let (None, Some(range)) = (asked.judge(&status)?, asked.span.resolve(status.length)) else {
            return asked.answer_without_bytes(status);
        };
        if name == hub::KEY {
            let bytes =
                Bytes::from(document(&commit)).slice(range.start as usize..range.end as usize);
            return Ok(ReadOutcome::Content(Content {
                status,
                range,
                body: stream::iter([Ok(bytes)]).boxed(),
            }));
        }
        let repository = self.repository.strip_prefix("models/").unwrap_or(&self.repository);
        let url =
            format!("{}/{repository}/resolve/{}/{}", self.endpoint, commit.sha, rest::path(name));
        let same = |told: &HeaderMap| match rest::length(told) {
            Ok(length) if length != status.length => {
                Err(Error::unavailable(format!("the hub sends another {name} than it lists")))
            }
            _ => Ok(status.clone()),
        };
        self.rest
            .outcome(self.send(rest::get(&url, &asked)?).await?, asked, same, async {
                Ok(status.clone())
            })
            .await
    }

    async fn list(&self, request: &ListRequest) -> Result<Page> {
        self.walker.page(&*self.commit(None).await?, request).await
    }
}
