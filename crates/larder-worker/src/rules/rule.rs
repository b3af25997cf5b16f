// SPDX-License-Identifier: Apache-2.0
//! Per-path cache rules, as they are stated. A rule changes only the settings that it names;
//! [`super::set`] works out what applies to a file.

use std::{fmt, str::FromStr, time::Duration};

use larder_core::{ByteSize, Error, FileId, Freshness, Path, Priority, Result, UnixMillis};
use larder_pages::ContentClass;
use larder_protocol::wire::message::RuleReport;

/// Maximum number of rules. The page store identifies a class by one byte, and the class of a
/// removed rule stays in use until its files are reclassified.
pub const RULES_MAX: usize = 100;

/// The scope of a rule: the file or directory with this name and everything below it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RulePath(RuleScope);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum RuleScope {
    All,
    /// Files cached on behalf of the access key with this name.
    Share(String),
    /// The live files of pinned tables.
    PinnedTables,
    /// An absolute path, without a final slash. It covers the mounts below it too.
    Below(Box<str>),
}

impl RulePath {
    pub(super) const PINNED_TABLES: Self = Self(RuleScope::PinnedTables);

    pub(crate) fn for_access_key(name: String) -> Self {
        Self(RuleScope::Share(name))
    }

    pub(crate) fn class(&self) -> ContentClass {
        // Class 0 is reserved for files without a rule.
        ContentClass((FileId::of_uri(&self.to_string()).0 as u64).max(1))
    }

    /// Returns the file or directory, or `None` if the rule is not limited to one.
    pub fn path(&self) -> Option<&str> {
        match &self.0 {
            RuleScope::All | RuleScope::Share(_) | RuleScope::PinnedTables => None,
            RuleScope::Below(path) => Some(path),
        }
    }

    /// Returns whether `other` is this path, or lies below it.
    pub(crate) fn contains(&self, other: &Self) -> bool {
        match other.path().map(str::parse) {
            Some(Ok(path)) => self.covers(&path),
            _ => self == other,
        }
    }

    pub(crate) fn covers(&self, path: &Path) -> bool {
        self.path().map_or(self.0 == RuleScope::All, |own| path.is_within(own))
    }
}

impl FromStr for RulePath {
    type Err = Error;

    /// Parses `/`, `/mount` or `/mount/key`. A trailing slash is ignored.
    fn from_str(text: &str) -> Result<Self> {
        if text == "/" {
            return Ok(Self(RuleScope::All));
        }
        if !text.starts_with('/') {
            return Err(Error::invalid(format!(
                "invalid path '{text}': expected an absolute path such as /MOUNT/DIRECTORY"
            )));
        }
        let path: Path = text.strip_suffix('/').unwrap_or(text).parse()?;
        let text = path.to_string();
        let end = text.len() - usize::from(path.key.is_root());
        Ok(Self(if end == 0 { RuleScope::All } else { RuleScope::Below(text[..end].into()) }))
    }
}

impl fmt::Display for RulePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            RuleScope::All => f.write_str("/"),
            RuleScope::Share(name) => write!(f, "key {name}"),
            RuleScope::PinnedTables => f.write_str("pinned tables"),
            RuleScope::Below(path) => f.write_str(path),
        }
    }
}

/// The format of the tables under a path, which decides how fresh their files must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TableFormat {
    /// Tables are recognized by their commit files, and their other files by generated names.
    #[default]
    Auto,
    /// Iceberg tables. No name with a UUID is written twice.
    Iceberg,
    /// Delta tables. No name with a UUID is written twice.
    Delta,
    /// All files have the mount's freshness.
    None,
}

/// The cache policy for the files that a path covers. A setting that is `None` is inherited.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// The files that the rule applies to.
    pub path: RulePath,
    /// Whether the files are cached at all.
    pub cache: Option<bool>,
    /// Whether a file may be loaded because others near it are read. Unless it is set, that
    /// happens only where the store does not charge for retrieval.
    pub prefetch: Option<bool>,
    /// Number of bytes of this rule's files that are protected from eviction.
    pub pin: Option<ByteSize>,
    /// Eviction priority relative to other files.
    pub priority: Option<Priority>,
    /// How long a file is served from the cache after its first page was cached.
    pub ttl: Option<Duration>,
    /// Maximum cached size. Beyond it, files under this rule evict each other.
    pub quota: Option<ByteSize>,
    /// Maximum number of cached files. Beyond it, files under this rule evict each other.
    pub quota_files: Option<u64>,
    /// The format of the tables under the path.
    pub table: Option<TableFormat>,
    /// How long a file's metadata is used before it is revalidated.
    pub freshness: Option<Freshness>,
    /// When a command has set `freshness`.
    pub freshness_since: Option<UnixMillis>,
    /// How much longer metadata may be used while the store is unreachable.
    pub stale_if_error: Option<Duration>,
    /// Whether FUSE mounts queue their changes. Unless it is set, their configuration decides.
    pub write_back: Option<bool>,
    /// If not set, the other settings have their defaults, and no share applies.
    pub inherits: bool,
    /// Whether the limits are for the whole cluster. A node then applies its fraction of them.
    pub is_cluster_wide: bool,
}

impl Rule {
    /// Creates a rule that names no setting.
    pub fn new(path: RulePath) -> Self {
        Self {
            path,
            cache: None,
            prefetch: None,
            pin: None,
            priority: None,
            ttl: None,
            quota: None,
            quota_files: None,
            table: None,
            freshness: None,
            freshness_since: None,
            stale_if_error: None,
            write_back: None,
            inherits: true,
            is_cluster_wide: false,
        }
    }

    /// Creates the rule for an access key's quota, or for its share of the cluster. The files of a
    /// share are evicted only after those without one.
    pub fn share(key: String, bytes: u64, is_cluster_wide: bool) -> Self {
        let priority = is_cluster_wide.then_some(Priority::High);
        let quota = Some(ByteSize(bytes));
        let path = RulePath::for_access_key(key);
        Self { quota, priority, is_cluster_wide, ..Self::new(path) }
    }

    /// Creates the rule that a command has set.
    pub(crate) fn for_cluster(stated: &RuleReport) -> Result<Self> {
        let RuleReport { quota_files, freshness, freshness_since, inherits, .. } = *stated;
        let names_priority = stated.names_priority || stated.priority != Priority::Normal;
        Ok(Self {
            cache: (!stated.cache).then_some(false),
            pin: stated.pin_bytes.map(ByteSize),
            priority: names_priority.then_some(stated.priority),
            ttl: stated.ttl_s.map(Duration::from_secs),
            quota: stated.quota_bytes.map(ByteSize),
            quota_files,
            freshness,
            freshness_since,
            stale_if_error: stated.stale_if_error_s.map(Duration::from_secs),
            write_back: stated.write_back,
            inherits,
            is_cluster_wide: true,
            ..Self::new(stated.path.parse()?)
        })
    }

    /// Describes the settings that this rule names, without any usage.
    pub(crate) fn report(&self) -> RuleReport {
        RuleReport {
            path: self.path.to_string(),
            is_cluster_wide: self.is_cluster_wide,
            cache: self.is_cached(),
            pin_bytes: self.pin.map(|pin| pin.0),
            priority: self.priority.unwrap_or_default(),
            ttl_s: self.ttl.map(|ttl| ttl.as_secs()),
            quota_bytes: self.quota.map(|quota| quota.0),
            quota_files: self.quota_files,
            freshness: self.freshness,
            stale_if_error_s: self.stale_if_error.map(|it| it.as_secs()),
            write_back: self.write_back,
            inherits: self.inherits,
            names_priority: self.priority.is_some(),
            freshness_since: self.freshness_since,
            resident_bytes: 0,
            resident_files: 0,
        }
    }

    /// Returns a hash by which nodes compare their rules.
    pub(crate) fn digest(&self) -> u64 {
        let Self { path, pin, ttl, quota, quota_files, freshness, stale_if_error, .. } = self;
        let cache = self.is_cached();
        let prefetch = self.prefetch != Some(false);
        let priority = self.priority.unwrap_or_default();
        let table = self.table.unwrap_or_default();
        let caching = (cache, prefetch, pin, priority, ttl, quota, quota_files);
        let text =
            format!("{:?}", (path, caching, table, freshness, stale_if_error, self.inherits));
        FileId::of_uri(&text).0 as u64
    }

    pub(crate) fn is_cached(&self) -> bool {
        self.cache != Some(false)
    }

    pub(crate) fn is_configured(&self) -> bool {
        !self.is_share() && !self.is_cluster_wide
    }

    pub(crate) fn is_share(&self) -> bool {
        self.share_name().is_some()
    }

    pub(super) fn share_name(&self) -> Option<&str> {
        if let RuleScope::Share(name) = &self.path.0 { Some(name) } else { None }
    }

    pub(crate) fn class(&self) -> ContentClass {
        self.path.class()
    }

    pub(super) fn has_quota(&self) -> bool {
        self.quota.is_some() || self.quota_files.is_some()
    }

    /// Returns whether the rule says how the page store treats its files.
    pub(super) fn names_limits(&self) -> bool {
        self.has_quota() || self.pin.is_some() || self.priority.is_some() || self.ttl.is_some()
    }

    /// Returns whether the rule continues those above it. One that names nothing is an exception
    /// to them.
    pub(super) fn continues_parents(&self) -> bool {
        self.inherits && !self.names_nothing()
    }

    fn names_nothing(&self) -> bool {
        let Self { inherits, is_cluster_wide, .. } = *self;
        *self == Self { inherits, is_cluster_wide, ..Self::new(self.path.clone()) }
    }

    /// Validates this rule in isolation.
    pub(super) fn check(&self) -> Result<()> {
        // A setting that only repeats its default does no harm.
        let changes_pages = self.has_quota()
            || self.pin.is_some()
            || self.ttl.is_some()
            || self.priority.is_some_and(|it| it != Priority::Normal)
            || self.prefetch == Some(false)
            || self.table.is_some_and(|it| it != TableFormat::Auto);
        let nothing = |what| format!("{what} of 0 caches nothing; use cache = false instead");
        let problem = if !self.is_cached() && changes_pages {
            "other settings have no effect with cache = false; remove them".to_owned()
        } else if self.names_nothing() && self.path.path().is_none() {
            "the rule has no effect; remove it or add a setting".to_owned()
        } else if self.quota == Some(ByteSize(0)) {
            nothing("a quota")
        } else if self.quota_files == Some(0) {
            nothing("a quota_files")
        } else if self.ttl == Some(Duration::ZERO) {
            nothing("a ttl")
        } else if self.pin == Some(ByteSize(0)) {
            "a pin of 0 pins nothing; remove it".to_owned()
        } else if let (Some(pin), Some(quota)) = (self.pin, self.quota)
            && pin > quota
        {
            format!("pin of {pin} exceeds the quota of {quota}; lower the pin or raise the quota")
        } else {
            return Ok(());
        };
        Err(Error::invalid(format!("rule {}: {problem}", self.path)))
    }
}
