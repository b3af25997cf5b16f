// SPDX-License-Identifier: Apache-2.0
//! The messages between sessions, and what they need of their node.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
};

use bytes::Bytes;
use larder_async_trait::async_trait;
use larder_client::{ConditionalWrite, MountRecord, Presence};
use larder_core::{Error, MountName, Path, Result, Version};
use larder_staging::journal_field;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::file_locks::{
    notices::{Behind, Notice},
    span::Span,
};

/// The stores and the peers of a node.
#[async_trait]
pub trait LockHost: Debug + Send + Sync {
    /// Returns the id of this node.
    fn node(&self) -> u64;

    /// Returns the other members of the cluster.
    fn roster(&self) -> Roster;

    /// Returns whether each of those members responds.
    fn presences(&self) -> BTreeMap<u64, Presence>;

    /// Returns the nodes that have not acknowledged all changes that were made through this one.
    fn nodes_behind(&self) -> Vec<u64>;

    /// Makes this node revalidate its cached metadata, and its kernel ask for it again.
    async fn expire_cache(&self);

    /// Returns why the store of `domain` can't hold a register, if it can't. That must be a
    /// property of the store, which every node finds.
    ///
    /// Fails with `Denied` if only this node may be kept out.
    async fn obstacle(&self, domain: &Domain) -> Result<Option<String>>;

    /// Reads an object from the store, if it exists.
    async fn read(&self, domain: &Domain, object: StoredObject)
    -> Result<Option<(Bytes, Version)>>;

    /// Writes an object if it has the version `expected`, or is absent if there is none.
    /// Returns whether it did. If the store lets nobody replace it, the error is `Denied` and
    /// marked as permanent.
    async fn write(
        &self,
        domain: &Domain,
        object: StoredObject,
        content: Bytes,
        expected: Option<Version>,
    ) -> Result<bool>;

    /// Removes an object from the store, if it exists.
    async fn remove(&self, domain: &Domain, object: StoredObject) -> Result<()>;

    /// Returns whether the store itself lets only one of two such writes succeed.
    async fn enforces(&self, _write: ConditionalWrite<'_>) -> bool {
        true
    }

    /// Passes a message to [`crate::LockService::serve`] on `node`, which may be this one.
    async fn call(&self, node: u64, message: Bytes) -> Result<Bytes>;
}

/// An object that a cluster keeps in a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoredObject {
    /// Lists the sessions that have file locks.
    Register,
    /// Names the side of a partition that may rename and remove files.
    Witness,
}

/// The other members of a node's cluster.
#[derive(Debug)]
pub struct Roster {
    /// Their ids, whether or not they respond.
    pub nodes: Vec<u64>,
    /// Whether the node has never reached its cluster, so that it does not know the members.
    pub is_isolated: bool,
}

/// A mount, as long as it points to one place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountId {
    /// The mount's name on this node.
    pub name: MountName,
    /// The id of its store location.
    pub location: String,
}

journal_field!(struct MountId { name, location });

/// The place of a register. Two are equal if they are the same object, through whichever mount.
#[derive(Debug, Clone, Eq)]
pub struct Domain {
    /// The mount through which this node has found it.
    pub mount: MountId,
    /// The endpoint of its store.
    pub endpoint: Option<String>,
    /// The URI of the directory that holds it, with a slash at the end.
    pub root: String,
}

journal_field!(struct Domain { mount, endpoint, root });

impl Domain {
    /// Returns the top of the outermost writable mount that has `path`, or `None` if its own mount
    /// is not shared and writable.
    pub fn outermost(mounts: &[MountRecord], path: &Path) -> Option<Self> {
        let shared = || mounts.iter().filter(|it| it.is_writable && it.is_shared);
        let own = shared().find(|it| it.name == path.mount)?;
        let names = shared().filter(|it| own.alias(&path.key, it).is_some());
        names.min_by_key(|it| (it.uri.len(), &it.name)).map(Self::top_of)
    }

    /// Returns the top of a mount.
    pub fn top_of(mount: &MountRecord) -> Self {
        Self {
            mount: MountId { name: mount.name.clone(), location: mount.location_id() },
            endpoint: mount.endpoint.clone(),
            root: Self::root_of(&mount.uri),
        }
    }

    /// Returns the root at the top of the mount with this URI.
    pub fn root_of(mount_uri: &str) -> String {
        format!("{}/", mount_uri.strip_suffix('/').unwrap_or(mount_uri))
    }

    /// Returns the place of a register in another directory of the mount.
    pub(crate) fn at(&self, root: &str) -> Self {
        Self { root: root.to_owned(), ..self.clone() }
    }
}

impl PartialEq for Domain {
    fn eq(&self, other: &Self) -> bool {
        self.root == other.root && self.endpoint == other.endpoint
    }
}

/// A file or directory whose locks are to be shared.
#[derive(Debug, Clone)]
pub struct LockTarget {
    /// The top of this node's outermost writable mount that has it.
    pub outermost: Domain,
    /// Its URI, which for a directory ends with a slash.
    pub uri: String,
    /// The name under which it is locked.
    pub name: u64,
}

impl LockTarget {
    /// Returns the URIs of the directories on the way down from `domain`, which is not among them.
    pub(crate) fn directories_below(&self, domain: &Domain) -> std::vec::IntoIter<&str> {
        let slashes = self.uri.match_indices('/').filter(|(at, _)| *at >= domain.root.len());
        Vec::from_iter(slashes.map(|(at, _)| &self.uri[..=at])).into_iter()
    }
}

/// The hash of a file's URI. A collision only makes two files share their locks.
pub(crate) type Name = u64;

/// The address of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) session: u64,
    pub(crate) node: u64,
}

/// A request for a token.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct TokenRequest {
    pub(crate) from: Member,
    pub(crate) name: Name,
    pub(crate) span: Span,
    /// Grows with each request of the session. Without it, the span is only tested.
    pub(crate) ticket: Option<u64>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Message {
    /// To the arbiter. The reply has a conflicting span, unless the token is granted.
    Token(TokenRequest),
    /// Takes back the unused tokens on a file. `granted` is the last ticket that was granted. The
    /// reply has the spans that remain.
    Recall {
        name: Name,
        granted: u64,
    },
    /// Takes back all unused tokens and voids those on their way. The reply has what remains.
    Report,
    Ping,
}

/// A message to a node, where a [`Message`] goes to one session.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NodeMessage {
    /// Has the node's sessions enter the new register whose placeholder has this mark. The reply
    /// is whether all that may have locks are listed there.
    RollCall { root: String, mark: u64 },
    /// Tells of the register at `root`. The reply is a [`SurveyReply`].
    Survey { root: String, known: KnownRoots },
    /// From a node that has no access to the register at `root`. The reply has the files that the
    /// sessions in that register have locked, except for the sender's own session. It is `null` if
    /// these files are not known yet.
    Locked { root: String, own_session: u64 },
    /// The reply has the locks and claims that the node holds or waits for.
    List,
    /// Has the node heed the notices of a register before its removal. The reply is `true`.
    Heed(Vec<Notice>),
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct SurveyReply {
    pub(crate) known: KnownRoots,
    /// The files that the node has locked through registers further out, unless it can't tell yet.
    pub(crate) locked: Option<BTreeSet<Name>>,
}

/// The roots that overlap the one of a survey, by URI.
pub(crate) type KnownRoots = BTreeMap<String, RootFacts>;

/// What nodes pass on about a root.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct RootFacts {
    /// The nodes that have taken locks in its register.
    pub(crate) users: BTreeSet<u64>,
    /// The nodes that know the root, and have none of its files locked through an outer register.
    pub(crate) cleared: BTreeSet<u64>,
}

/// A [`Message`] with its addressee. The reply is a [`Reply`], or `null` if there is no such
/// session.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Envelope {
    ToSession { session: u64, message: Message },
}

/// What a session answers to a [`Message`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Answer {
    /// The spans that the message asks for.
    pub(crate) spans: Vec<(Name, Span)>,
    /// With a recall or a report: who may have missed the work of the session's programs.
    pub(crate) behind: Behind,
    /// With a grant: the notices for the node that has asked.
    pub(crate) notices: Vec<Notice>,
}

impl Answer {
    pub(crate) fn new(spans: Vec<(Name, Span)>) -> Self {
        Self { spans, behind: Behind::Unknown, notices: Vec::new() }
    }
}

/// An answer, or why it is not known yet.
pub(crate) type Reply = Result<Answer, String>;

pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("plain values can be serialized").into()
}

pub(crate) fn decode<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<T> {
    serde_json::from_slice(bytes)
        .map_err(|it| Error::corrupt(format!("cannot parse {what}")).with_source(it))
}
