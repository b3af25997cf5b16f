// SPDX-License-Identifier: Apache-2.0
//! Per-path cache rules. Only the rule with the longest matching path applies; nothing is inherited
//! from shorter paths.
//!
//! The page store does not know paths. Instead, each rule has a *class* in the page store,
//! identified by a hash of the rule's path. Every page is written together with its class.

use std::{collections::BTreeSet, fmt, str::FromStr, sync::Arc, time::Duration};

use larder_core::{ByteSize, Error, FileId, Key, MountName, Path, Priority, Result};
use larder_pages::{ClassRule, ContentClass};
use larder_protocol::wire::dataset::RuleReport;

use super::pins::PinnedFiles;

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
    Below {
        mount: MountName,
        key: Key,
    },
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

    /// Returns the path's mount, or `None` if the rule is not limited to one mount.
    pub fn mount(&self) -> Option<&MountName> {
        match &self.0 {
            RuleScope::All | RuleScope::Share(_) | RuleScope::PinnedTables => None,
            RuleScope::Below { mount, .. } => Some(mount),
        }
    }

    pub(crate) fn key(&self) -> &str {
        match &self.0 {
            RuleScope::All | RuleScope::Share(_) | RuleScope::PinnedTables => "",
            RuleScope::Below { key, .. } => key.as_str(),
        }
    }

    fn covers(&self, path: &Path) -> bool {
        let RuleScope::Below { mount, key } = &self.0 else { return self.0 == RuleScope::All };
        if *mount != path.mount {
            return false;
        }
        let below = path.key.name().strip_prefix(key.as_str());
        below.is_some_and(|rest| key.is_root() || rest.is_empty() || rest.starts_with('/'))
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
        let Path { mount, key } = text.strip_suffix('/').unwrap_or(text).parse()?;
        Ok(Self(RuleScope::Below { mount, key }))
    }
}

impl fmt::Display for RulePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            RuleScope::All => f.write_str("/"),
            RuleScope::Share(name) => write!(f, "key {name}"),
            RuleScope::PinnedTables => f.write_str("pinned tables"),
            RuleScope::Below { mount, key } if key.is_root() => write!(f, "/{mount}"),
            RuleScope::Below { mount, key } => write!(f, "/{mount}/{key}"),
        }
    }
}

/// The format of the tables under a path, which decides how fresh their files must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TableFormat {
    /// Files are recognized by the names that common table writers generate.
    #[default]
    Auto,
    /// Iceberg tables. No name with a UUID is written twice.
    Iceberg,
    /// Delta tables. No name with a UUID is written twice.
    Delta,
    /// All files have the mount's freshness.
    None,
}

/// The cache policy for the files that a path covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// The files that the rule applies to.
    pub path: RulePath,
    /// Whether the files are cached at all.
    pub cache: bool,
    /// Whether a file may be loaded because others near it are read.
    pub prefetch: bool,
    /// Number of bytes of this rule's files that are protected from eviction.
    pub pin: Option<ByteSize>,
    /// Eviction priority relative to other files.
    pub priority: Priority,
    /// How long a file is served from the cache after its first page was cached.
    pub ttl: Option<Duration>,
    /// Maximum cached size. Beyond it, files under this rule evict each other.
    pub quota: Option<ByteSize>,
    /// Maximum number of cached files. Beyond it, files under this rule evict each other.
    pub quota_files: Option<u64>,
    /// The format of the tables under the path.
    pub table: TableFormat,
    /// Whether the limits are for the whole cluster. A node then applies its fraction of them.
    pub is_cluster_wide: bool,
}

impl Rule {
    /// Creates a rule with default settings.
    pub fn new(path: RulePath) -> Self {
        Self {
            path,
            cache: true,
            prefetch: true,
            pin: None,
            priority: Priority::default(),
            ttl: None,
            quota: None,
            quota_files: None,
            table: TableFormat::Auto,
            is_cluster_wide: false,
        }
    }

    /// Creates the rule for an access key's quota, or for its share of the cluster. The files of a
    /// share are evicted only after those without one.
    pub fn share((key, (bytes, is_cluster_wide)): (String, (u64, bool))) -> Self {
        let priority = if is_cluster_wide { Priority::High } else { Priority::Normal };
        let (quota, path) = (Some(ByteSize(bytes)), RulePath::for_access_key(key));
        Self { quota, priority, is_cluster_wide, ..Self::new(path) }
    }

    /// Creates the rule that a command has set.
    pub(crate) fn for_cluster(stated: &RuleReport) -> Result<Self> {
        let RuleReport { cache, priority, quota_files, .. } = *stated;
        let (pin, quota) = (stated.pin_bytes.map(ByteSize), stated.quota_bytes.map(ByteSize));
        let (ttl, defaults) =
            (stated.ttl_s.map(Duration::from_secs), Self::new(stated.path.parse()?));
        Ok(Self {
            cache,
            pin,
            priority,
            ttl,
            quota,
            quota_files,
            is_cluster_wide: true,
            ..defaults
        })
    }

    pub(crate) fn is_configured(&self) -> bool {
        !self.is_share() && !self.is_cluster_wide
    }

    pub(crate) fn is_share(&self) -> bool {
        matches!(self.path.0, RuleScope::Share(_))
    }

    /// Validates this rule in isolation.
    fn check(&self) -> Result<()> {
        let Self { cache, is_cluster_wide, .. } = *self;
        let has_settings = *self != Self { cache, is_cluster_wide, ..Self::new(self.path.clone()) };
        let nothing = |what| format!("{what} of 0 caches nothing; use cache = false instead");
        let problem = if !self.cache && has_settings {
            "other settings have no effect with cache = false; remove them".to_owned()
        } else if self.cache && !has_settings && self.path.mount().is_none() {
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

    pub(crate) fn class(&self) -> ContentClass {
        self.path.class()
    }

    fn class_rule(&self, fraction: f64) -> ClassRule {
        let own = |limit: u64| match self.is_cluster_wide {
            true => ((limit as f64 * fraction) as u64).max(1),
            false => limit,
        };
        ClassRule {
            class: self.class(),
            pin_bytes: self.pin.map_or(0, |pin| own(pin.0)),
            priority: self.priority,
            ttl: self.ttl,
            quota_bytes: self.quota.map(|quota| own(quota.0)),
            quota_files: self.quota_files.map(own),
        }
    }
}

/// Whether and how a file's pages are cached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CacheDecision {
    /// Cache the pages in this class.
    Cache(ContentClass),
    /// Do not cache the pages.
    Bypass,
}

/// A validated set of rules.
#[derive(Debug, Default)]
pub(crate) struct RuleSet {
    /// Sorted by path length, longest first.
    pub(crate) by_length: Vec<Rule>,
    pub(crate) pinned: PinnedFiles,
}

impl RuleSet {
    pub(crate) fn new(mut rules: Vec<Rule>) -> Result<Self> {
        let count = rules.iter().filter(|rule| !rule.is_share()).count();
        if count > RULES_MAX {
            return Err(Error::invalid(format!(
                "too many rules: {count} given, at most {RULES_MAX} allowed"
            )));
        }
        let mut paths = BTreeSet::new();
        for rule in &rules {
            rule.check()?;
            if !paths.insert(&rule.path) {
                return Err(Error::invalid(format!("duplicate rule for {}", rule.path)));
            }
        }
        let length = |rule: &Rule| (rule.path.mount().is_some(), rule.path.key().len());
        rules.sort_by_key(|rule| std::cmp::Reverse(length(rule)));
        Ok(Self { by_length: rules, pinned: PinnedFiles::default() })
    }

    pub(crate) fn with_pins(mut self, pinned: PinnedFiles) -> Arc<Self> {
        self.pinned = pinned;
        self.pinned.rule.pin = Some(ByteSize(self.pin_limit(self.pinned.capacity)));
        Arc::new(self)
    }

    /// Returns the rule that applies to a file. A pin replaces any rule that caches it.
    pub(crate) fn find(&self, path: &Path) -> Option<&Rule> {
        let by_path = self.find_by_path(path);
        let is_pinned = by_path.is_none_or(|rule| rule.cache) && self.pinned.contains(path);
        if is_pinned { Some(&self.pinned.rule) } else { by_path }
    }

    pub(crate) fn find_by_path(&self, path: &Path) -> Option<&Rule> {
        self.by_length.iter().find(|rule| rule.path.covers(path))
    }

    pub(crate) fn cache_decision(&self, path: &Path) -> CacheDecision {
        match self.find(path) {
            None => CacheDecision::Cache(ContentClass::NONE),
            Some(rule) if rule.cache => CacheDecision::Cache(self.class_of(rule, path)),
            Some(_) => CacheDecision::Bypass,
        }
    }

    /// Returns the class of a file under `rule`. Replicas don't count against a cluster's limit.
    pub(super) fn class_of(&self, rule: &Rule, path: &Path) -> ContentClass {
        let is_exempt = rule.is_cluster_wide && rule.ttl.is_none() && !(self.pinned.owns)(path);
        if is_exempt { ContentClass::NONE } else { rule.class() }
    }

    pub(crate) fn share_of(&self, key: &str) -> Option<&Rule> {
        self.by_length.iter().find(|it| matches!(&it.path.0, RuleScope::Share(name) if name == key))
    }

    /// Returns how much of a cache may be pinned: three quarters, less what rules pin.
    pub(crate) fn pin_limit(&self, capacity: u64) -> u64 {
        let pins = self.by_length.iter().map(|it| it.class_rule(self.pinned.fraction).pin_bytes);
        pins.fold(capacity / 4 * 3, u64::saturating_sub)
    }

    pub(crate) fn has_bypass(&self) -> bool {
        self.by_length.iter().any(|rule| !rule.cache)
    }

    pub(crate) fn classes(&self) -> Vec<ClassRule> {
        let cached = self.by_length.iter().filter(|rule| rule.cache);
        cached.chain([&self.pinned.rule]).map(|it| it.class_rule(self.pinned.fraction)).collect()
    }
}

/// Validates rules individually and as a set.
/// Fails with `Invalid`, with a one-line message.
pub fn check_rules(rules: &[Rule]) -> Result<()> {
    RuleSet::new(rules.to_vec()).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(path: &str) -> Rule {
        Rule::new(path.parse().unwrap())
    }

    fn pinned(path: &str) -> Rule {
        Rule { pin: Some(ByteSize(1)), ..rule(path) }
    }

    fn found(rules: &RuleSet, path: &str) -> Option<String> {
        rules.find(&path.parse().unwrap()).map(|rule| rule.path.to_string())
    }

    #[test]
    fn longest_matching_path_wins() {
        let paths = ["/lake/a", "/", "/lake/a/b/", "/lake", "/other/a//c"];
        let rules = RuleSet::new(paths.map(pinned).to_vec()).unwrap();
        for (path, expected) in [
            ("/lake/a/b/c", "/lake/a/b"),
            ("/lake/a/b", "/lake/a/b"),
            ("/lake/a/b/", "/lake/a/b"),
            ("/lake/a/bc", "/lake/a"),
            ("/lake/a", "/lake/a"),
            ("/lake/ab/x", "/lake"),
            ("/lake/", "/lake"),
            ("/lakes/a/b", "/"),
            ("/other/a//c/d", "/other/a//c"),
            ("/other/a/c/d", "/"),
        ] {
            assert_eq!(found(&rules, path).as_deref(), Some(expected), "{path}");
        }
        let some = RuleSet::new(vec![pinned("/lake/a")]).unwrap();
        assert_eq!(found(&some, "/lake/b"), None);
        assert_eq!(
            some.cache_decision(&"/lake/b".parse().unwrap()),
            CacheDecision::Cache(ContentClass::NONE)
        );
    }

    #[test]
    fn class_depends_only_on_the_path() {
        let other = Rule { ttl: Some(Duration::from_secs(1)), ..rule("/lake/a/") };
        assert_eq!(pinned("/lake/a").class(), other.class());
        assert_ne!(pinned("/lake/b").class(), other.class());
        let never = Rule { cache: false, ..rule("/lake/a/tmp") };
        let rules = RuleSet::new(vec![other, never]).unwrap();
        assert_eq!(rules.cache_decision(&"/lake/a/tmp/x".parse().unwrap()), CacheDecision::Bypass);
        assert_eq!(rules.classes().len(), 2, "one rule, and the pinned tables");
    }

    #[test]
    fn invalid_rules_give_one_line_errors() {
        let quota = Some(ByteSize(0));
        let short = Rule { pin: Some(ByteSize(2)), quota: Some(ByteSize(1)), ..rule("/lake/a") };
        for (problem, expected) in [
            (
                vec![Rule { cache: false, ttl: Some(Duration::ZERO), ..rule("/lake") }],
                "other settings have no effect",
            ),
            (vec![Rule { quota, ..rule("/lake") }], "cache = false"),
            (vec![Rule { quota_files: Some(0), ..rule("/lake") }], "cache = false"),
            (vec![Rule { ttl: Some(Duration::ZERO), ..rule("/lake") }], "cache = false"),
            (vec![Rule { pin: quota, ..rule("/lake") }], "pins nothing"),
            (vec![short], "rule /lake/a: pin of 2 B exceeds the quota of 1 B"),
            (vec![rule("/")], "the rule has no effect"),
            (vec![pinned("/lake/a"), pinned("/lake/a/")], "duplicate rule for /lake/a"),
            ((0..101).map(|at| pinned(&format!("/lake/{at}"))).collect(), "at most 100"),
        ] {
            let error = RuleSet::new(problem).expect_err(expected);
            assert!(
                error.message().contains(expected) && !error.message().contains('\n'),
                "{error}"
            );
        }
        for (path, expected) in [("lake/a", "/MOUNT/DIRECTORY"), ("", "/MOUNT"), ("/La/x", "mount")]
        {
            let error = path.parse::<RulePath>().expect_err(path);
            assert!(error.message().contains(expected), "{error}");
        }
        // A rule without settings exempts its subtree from a broader rule.
        assert!(RuleSet::new(vec![pinned("/lake"), rule("/lake/plain")]).is_ok());
    }
}
