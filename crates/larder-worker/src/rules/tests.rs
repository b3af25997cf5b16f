// SPDX-License-Identifier: Apache-2.0
//! Checks which settings and classes a set of rules gives to a file.

use std::time::Duration;

use larder_core::{ByteSize, Freshness, Priority};
use larder_pages::{ClassRule, ContentClass};

use super::{CacheDecision, Rule, RulePath, RuleSet};

fn rule(path: &str) -> Rule {
    Rule::new(path.parse().unwrap())
}

fn pinned(path: &str) -> Rule {
    Rule { pin: Some(ByteSize(1)), ..rule(path) }
}

fn found(rules: &RuleSet, path: &str) -> Option<String> {
    rules.find(&path.parse().unwrap()).map(|it| it.rule.path.to_string())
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
        some.cache_decision(&"/lake/b".parse().unwrap(), None),
        CacheDecision::Cache(ContentClass::NONE)
    );
}

#[test]
fn class_depends_only_on_the_path() {
    let other = Rule { ttl: Some(Duration::from_secs(1)), ..rule("/lake/a/") };
    assert_eq!(pinned("/lake/a").class(), other.class());
    assert_ne!(pinned("/lake/b").class(), other.class());
    let never = Rule { cache: Some(false), ..rule("/lake/a/tmp") };
    let rules = RuleSet::new(vec![other, never]).unwrap();
    assert_eq!(
        rules.cache_decision(&"/lake/a/tmp/x".parse().unwrap(), None),
        CacheDecision::Bypass
    );
    assert_eq!(rules.classes().len(), 2, "one rule, and the pinned tables");
}

#[test]
fn invalid_rules_give_one_line_errors() {
    let quota = Some(ByteSize(0));
    let short = Rule { pin: Some(ByteSize(2)), quota: Some(ByteSize(1)), ..rule("/lake/a") };
    for (problem, expected) in [
        (
            vec![Rule { cache: Some(false), ttl: Some(Duration::ZERO), ..rule("/lake") }],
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
        assert!(error.message().contains(expected) && !error.message().contains('\n'), "{error}");
    }
    for (path, expected) in [("lake/a", "/MOUNT/DIRECTORY"), ("", "/MOUNT"), ("/../x", "mount")] {
        let error = path.parse::<RulePath>().expect_err(path);
        assert!(error.message().contains(expected), "{error}");
    }
    // A rule without settings exempts its subtree from a broader rule.
    assert!(RuleSet::new(vec![pinned("/lake"), rule("/lake/plain")]).is_ok());
}

fn class_of(rules: &RuleSet, path: &str, share: Option<&str>) -> Option<ClassRule> {
    let CacheDecision::Cache(class) = rules.cache_decision(&path.parse().unwrap(), share) else {
        return None;
    };
    Some(rules.classes().iter().find(|it| it.class == class).copied().unwrap_or_default())
}

#[test]
fn a_rule_changes_only_the_settings_that_it_names() {
    let day = Some(Duration::from_hours(24));
    let rules = RuleSet::new(vec![
        Rule { quota: Some(ByteSize(100)), prefetch: Some(false), ..rule("/lake/a") },
        Rule { ttl: day, ..rule("/lake/a/b") },
        Rule { freshness: Some(Freshness::Immutable), ..rule("/lake/a/b/c") },
        Rule { cache: Some(false), ..rule("/lake/tmp") },
        Rule { prefetch: Some(false), ..rule("/lake/tmp/deep") },
        Rule { ttl: day, ..rule("/lake/tmp/kept") },
    ])
    .unwrap();
    let outer = class_of(&rules, "/lake/a/f", None).unwrap();
    let inner = class_of(&rules, "/lake/a/b/c/f", None).unwrap();
    assert_eq!((inner.ttl, inner.quota_bytes, outer.ttl), (day, Some(100), None));
    assert_eq!(inner.quota_account, outer.quota_account, "both count against one quota");
    assert_eq!(rules.find(&"/lake/a/b/c/f".parse().unwrap()).unwrap().rule.prefetch, Some(false));
    assert_eq!(class_of(&rules, "/lake/tmp/deep/f", None), None);
    assert!(class_of(&rules, "/lake/tmp/kept/f", None).is_some(), "a ttl implies caching");
}

#[test]
fn a_share_holds_under_every_rule_without_a_size_of_its_own() {
    let low = Some(Priority::Low);
    let rules = RuleSet::new(vec![
        Rule::share("team".to_owned(), 20, false),
        Rule { prefetch: Some(false), ..rule("/lake") },
        Rule { priority: low, ..rule("/lake/low") },
        Rule { quota: Some(ByteSize(100)), ..rule("/lake/quota") },
        Rule { priority: low, inherits: false, ..rule("/lake/apart") },
    ])
    .unwrap();
    let of_team = |path| class_of(&rules, path, Some("team")).unwrap();
    let limits = ["/lake/f", "/lake/low/f", "/lake/quota/f", "/lake/apart/f"]
        .map(|it| of_team(it).quota_bytes);
    assert_eq!(limits, [Some(20), Some(20), Some(100), None]);
    assert_eq!(of_team("/lake/low/f").priority, Priority::Low);
    assert_eq!(of_team("/lake/low/f").quota_account, of_team("/lake/f").quota_account);
}

#[test]
fn a_rule_that_names_nothing_is_an_exception() {
    let rules = vec![Rule { cache: Some(false), ..rule("/lake") }, rule("/lake/a")];
    assert!(class_of(&RuleSet::new(rules.clone()).unwrap(), "/lake/a/f", None).is_some());
    assert_eq!(super::inherited_settings(&rules), []);
}

#[test]
fn inherited_settings_are_named_with_their_source() {
    let rules = [
        Rule { quota: Some(ByteSize(100)), ..rule("/lake") },
        Rule { prefetch: Some(false), ..rule("/lake/a") },
        Rule { priority: Some(Priority::Low), ..rule("/lake/a/b") },
    ];
    let found: Vec<_> = super::inherited_settings(&rules)
        .iter()
        .map(|it| format!("{} {} {}", it.rule, it.setting, it.from))
        .collect();
    assert_eq!(
        found,
        ["/lake/a quota /lake", "/lake/a/b prefetch /lake/a", "/lake/a/b quota /lake"]
    );
}
