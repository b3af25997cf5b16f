// SPDX-License-Identifier: Apache-2.0
//! Filters that select the files of a job.
//!
//! A file is selected if both of these hold, regardless of the order of the patterns:
//! - It matches an include pattern, or there are no include patterns.
//! - Neither it nor a parent directory matches an exclude pattern.
//!
//! Other tools interpret exclude patterns differently. So that a user who expects their rules loses
//! no data, removals also spare the files that those tools would exclude.

use std::ops::RangeInclusive;

use globset::{Glob, GlobSet};
use larder_core::{ByteSize, Error, FileStatus, Result, UnixMillis, path::snapshot_folder};
use larder_protocol::wire::job::{Hit, JobOptions, PatternHits};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::select::pattern::Pattern;

/// Limits on the number and total size of a job's patterns, which are sent in every job update.
const PATTERNS_MAX: usize = 10_000;
const PATTERN_BYTES_MAX: usize = 256 << 10;

/// What a job may do with a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Selection {
    /// The job ignores the file.
    Excluded,
    /// The job may read the file but not remove it, because it belongs to a snapshot.
    Protected,
    /// The job may read the file but not remove it, because other tools would treat it as matching
    /// an exclude pattern.
    Spared,
    /// The job may read and remove the file.
    Selected,
}

/// A job's compiled filters.
#[derive(Debug)]
pub(crate) struct Filter {
    include: GlobSet,
    /// The literal path prefix of each include pattern.
    include_prefixes: Vec<String>,
    exclude: GlobSet,
    /// One rule per glob in `exclude`.
    rules: Vec<Rule>,
    sizes: RangeInclusive<u64>,
    /// Accepted modification times, in Unix milliseconds.
    dates: RangeInclusive<i64>,
    /// The sampling rate in parts per million, and the hash seed.
    sample: Option<(u32, u64)>,
    hits: Mutex<PatternHits>,
}

/// The effect of a match of one exclude glob.
#[derive(Debug, Clone, Copy)]
struct Rule {
    /// Index of the pattern that the glob came from, counting includes first.
    pattern: usize,
    /// Applies to a matching file.
    file: Selection,
    /// How the rule affects the files under a directory that matches the glob.
    directory: Selection,
}

impl Filter {
    /// Compiles the filters of a job started at `began`. `roots` are the paths of its directories.
    ///
    /// Fails with `Invalid` if a filter is malformed.
    pub(crate) fn new(options: &JobOptions, began: UnixMillis, roots: &[String]) -> Result<Self> {
        let patterns = || options.include.iter().chain(&options.exclude);
        let bytes: usize = patterns().map(String::len).sum();
        if patterns().count() > PATTERNS_MAX || bytes > PATTERN_BYTES_MAX {
            return Err(Error::invalid(format!(
                "a job accepts at most {PATTERNS_MAX} patterns totalling {}; use wildcards, or \
                 list the files with --files-from",
                ByteSize(PATTERN_BYTES_MAX as u64)
            )));
        }
        let parsed = patterns().map(|text| Pattern::parse(text)).collect::<Result<Vec<_>>>()?;
        let (include, exclude) = parsed.split_at(options.include.len());
        let mut globs = Vec::new();
        let mut rules = Vec::new();
        let mut hits = PatternHits::default();
        for (exclude, pattern) in exclude.iter().zip(include.len()..) {
            // Combined with an include pattern, a match-all exclude only means "exclude everything
            // else".
            if exclude.is_all() && !include.is_empty() {
                hits.insert(pattern, Hit::Matched);
                continue;
            }
            let of_file = |it| if exclude.is_directory { Selection::Selected } else { it };
            let directory =
                if exclude.is_shallow() { Selection::Spared } else { Selection::Excluded };
            globs.push(exclude.names()?);
            rules.push(Rule { pattern, file: of_file(Selection::Excluded), directory });
            globs.extend(exclude.other_interpretations(roots)?);
            for text in exclude.corrections() {
                let Ok(meant) = Pattern::parse(&text) else { continue };
                globs.extend(meant.names().ok());
                globs.extend(meant.other_interpretations(roots).unwrap_or_default());
            }
            let directory = Selection::Spared;
            rules.resize(globs.len(), Rule { pattern, file: of_file(directory), directory });
        }
        Ok(Self {
            include: glob_set(include.iter().map(Pattern::files).collect::<Result<_>>()?)?,
            include_prefixes: include.iter().map(|it| it.literal_prefix().to_owned()).collect(),
            exclude: glob_set(globs)?,
            rules,
            sizes: sizes(options)?,
            dates: dates(options, began)?,
            sample: options.sample.zip(Some(began.0.cast_unsigned())),
            hits: Mutex::new(hits),
        })
    }

    /// Returns what the job may do with the file at the relative `path`. Size and age filters are
    /// ignored without `status`.
    pub(crate) fn select(&self, path: &str, status: Option<&FileStatus>) -> Selection {
        let by_excludes = self.by_excludes(path);
        let includes = self.include.matches(path);
        for &pattern in &includes {
            self.record(pattern, Hit::Matched);
            if by_excludes != Selection::Excluded {
                self.record(pattern, Hit::Selected);
            }
        }
        let is_selected = (self.include.is_empty() || !includes.is_empty())
            && status.is_none_or(|status| {
                self.sizes.contains(&status.length) && self.dates.contains(&status.modified.0)
            })
            && self.sample.is_none_or(|(share, seed)| {
                xxh3_64_with_seed(path.as_bytes(), seed) % 1_000_000 < share.into()
            });
        match snapshot_folder(path) {
            _ if !is_selected => Selection::Excluded,
            Some(_) => by_excludes.min(Selection::Protected),
            None => by_excludes,
        }
    }

    /// Whether no file below `directory`, which ends with a slash, can be selected.
    pub(crate) fn excludes_directory(&self, directory: &str) -> bool {
        let may_match =
            |prefix: &String| prefix.starts_with(directory) || directory.starts_with(prefix);
        self.by_directories(directory) == Selection::Excluded
            || !(self.include.is_empty() || self.include_prefixes.iter().any(may_match))
    }

    /// Whether an exclude would match `path` if it were a directory.
    pub(crate) fn excludes_as_directory(&self, path: &str) -> bool {
        self.apply(path, |rule| rule.directory) == Selection::Excluded
    }

    /// Returns which patterns have matched on this node so far.
    pub(crate) fn hits(&self) -> PatternHits {
        self.hits.lock().clone()
    }

    fn by_excludes(&self, path: &str) -> Selection {
        self.apply(path, |rule| rule.file).min(self.by_directories(path))
    }

    fn by_directories(&self, path: &str) -> Selection {
        let directories = path.match_indices('/').map(|(slash, _)| &path[..slash]);
        let each = directories.map(|directory| self.apply(directory, |rule| rule.directory));
        each.min().unwrap_or(Selection::Selected)
    }

    /// The strictest outcome of the rules that match `path`.
    fn apply(&self, path: &str, outcome: impl Fn(&Rule) -> Selection) -> Selection {
        let mut strictest = Selection::Selected;
        for rule in self.exclude.matches(path).into_iter().map(|at| &self.rules[at]) {
            if outcome(rule) != Selection::Selected {
                self.record(rule.pattern, Hit::Matched);
                strictest = strictest.min(outcome(rule));
            }
        }
        strictest
    }

    fn record(&self, pattern: usize, hit: Hit) {
        self.hits.lock().insert(pattern, hit);
    }
}

fn glob_set(globs: Vec<Glob>) -> Result<GlobSet> {
    GlobSet::new(globs).map_err(|error| {
        Error::invalid("the combined patterns are too complex; use fewer wildcards")
            .with_source(error)
    })
}

fn sizes(options: &JobOptions) -> Result<RangeInclusive<u64>> {
    let sizes = options.min_size.unwrap_or(0)..=options.max_size.unwrap_or(u64::MAX);
    if sizes.is_empty() {
        let least = ByteSize(*sizes.start());
        let most = ByteSize(*sizes.end());
        return Err(Error::invalid(format!("no file can be at least {least} and at most {most}")));
    }
    Ok(sizes)
}

fn dates(options: &JobOptions, began: UnixMillis) -> Result<RangeInclusive<i64>> {
    let before = |seconds: u64| {
        let millis = i64::try_from(seconds.saturating_mul(1_000)).unwrap_or(i64::MAX);
        began.0.saturating_sub(millis)
    };
    let dates = options.max_age_seconds.map_or(i64::MIN, before)
        ..=options.min_age_seconds.map_or(i64::MAX, before);
    if dates.is_empty() {
        let message = "the minimum age is greater than the maximum age";
        return Err(Error::invalid(message));
    }
    Ok(dates)
}

#[cfg(test)]
mod tests {
    use larder_core::Version;

    use super::*;

    const BEGAN: UnixMillis = UnixMillis(1_000_000_000);

    fn file(length: u64, age_seconds: i64) -> FileStatus {
        let version = Version::new("v");
        let modified = UnixMillis(BEGAN.0 - age_seconds * 1_000);
        FileStatus { length, version, modified, attributes: None, execute_bits: 0 }
    }

    impl Filter {
        fn includes(&self, path: &str, status: &FileStatus) -> bool {
            self.select(path, Some(status)) != Selection::Excluded
        }
    }

    fn patterns(include: &[&str], exclude: &[&str]) -> JobOptions {
        let owned = |patterns: &[&str]| patterns.iter().map(|&it| it.to_owned()).collect();
        JobOptions { include: owned(include), exclude: owned(exclude), ..JobOptions::default() }
    }

    #[test]
    fn escaped_wildcard_is_not_a_windows_separator() {
        let select = |pattern, path| {
            Filter::new(&patterns(&[], &[pattern]), BEGAN, &[]).unwrap().select(path, None)
        };
        assert_eq!(select(r"\*", "a"), Selection::Selected);
        assert_eq!(select(r"\*/*.jpg", "d/c.jpg"), Selection::Selected);
        assert_eq!(select(r"tmp\*", "tmp/a"), Selection::Spared);
    }

    #[test]
    fn patterns_follow_glob_conventions() {
        for (pattern, matching, others) in [
            ("*.png", &["a.png", "x/y/a.png", ".png"][..], &["a.png/b", "a.pngs", "a.PNG"][..]),
            ("**.png", &["a.png", "x/y/a.png"], &["a.jpg"]),
            ("x/*", &["x/a", "y/x/a"], &["x/y/a", "ax/a", "x"]),
            ("/x/*", &["x/a"], &["y/x/a", "x/y/a"]),
            ("/*", &["a"], &["x/a"]),
            ("x/**", &["x/a", "x/y/a", "y/x/a"], &["x", "xa"]),
            ("x/**.png", &["x/a.png", "x/y/z/a.png"], &["a.png", "x/a", "xa.png"]),
            ("x/**/a", &["x/a", "x/y/a", "x/y/z/a"], &["x/ya", "a"]),
            ("x**a", &["xa", "x/a", "xy/z/ba"], &["x/ab", "ya"]),
            ("/**/a", &["a", "x/y/a"], &["ya"]),
            ("**", &["a", "x/y/a"], &[]),
            ("*", &["a", "x/y/a", ".a", "a.", ".."], &[]),
            ("tmp/", &["tmp/a", "x/tmp/y/a"], &["tmp", "xtmp/a", "tmps/a"]),
            ("a", &["a", "x/a"], &["a/b", "ba"]),
            ("a?[0-9]", &["ab1"], &["a/1", "a1", "abc"]),
            ("{a,b*}.t", &["a.t", "x/bcd.t"], &["c.t", "ab.t"]),
            (r"\*\**", &["**", "**a"], &["a", "*/a"]),
            ("./x/", &["x/a", "x/y/a"], &["y/x/a", "x"]),
            ("a.", &["a.", "x/a."], &["a"]),
            ("é*", &["é", "x/éa"], &["e"]),
        ] {
            let filter = Filter::new(&patterns(&[pattern], &[]), BEGAN, &[]).expect(pattern);
            for (paths, expected) in [(matching, true), (others, false)] {
                for path in paths {
                    assert_eq!(filter.includes(path, &file(1, 1)), expected, "{pattern} {path}");
                }
            }
        }
    }

    #[test]
    fn a_file_matches_an_include_and_no_exclude() {
        let all = ["a.png", "b.jpg", "x/c.png", "x/d"];
        for (include, exclude, taken) in [
            (&[][..], &[][..], &all[..]),
            (&["*.png", "*.jpg"], &[], &["a.png", "b.jpg", "x/c.png"]),
            (&[], &["*.png"], &["b.jpg", "x/d"]),
            (&["*.png"], &["x/"], &["a.png"]),
            (&["*.png"], &["*"], &["a.png", "x/c.png"]),
            (&["*.png"], &["**"], &["a.png", "x/c.png"]),
            (&[], &["*"], &[]),
        ] {
            let filter =
                Filter::new(&patterns(include, exclude), BEGAN, &[]).expect("valid patterns");
            let found = all.into_iter().filter(|path| filter.includes(path, &file(1, 1)));
            assert_eq!(found.collect::<Vec<_>>(), taken, "{include:?} {exclude:?}");
        }
    }

    #[test]
    fn removals_spare_what_other_tools_exclude() {
        use Selection::{Excluded, Protected, Selected, Spared};
        let paths = ["up/a.jpg", "up/2026/b.jpg", "x/up/c", "up", "upper/d"];
        for (pattern, expected) in [
            ("up", [Excluded, Excluded, Excluded, Excluded, Selected]),
            ("up/", [Excluded, Excluded, Excluded, Selected, Selected]),
            ("./up/", [Excluded, Excluded, Selected, Selected, Selected]),
            (".//up/**", [Excluded, Excluded, Selected, Selected, Selected]),
            ("up/*", [Excluded, Spared, Excluded, Selected, Selected]),
            ("up/*.jpg", [Excluded, Spared, Selected, Selected, Selected]),
            ("*/up/*", [Selected, Selected, Excluded, Selected, Selected]),
            ("logs,up", [Spared, Spared, Spared, Spared, Selected]),
            ("'up/' ", [Spared, Spared, Spared, Spared, Selected]),
            ("site/up", [Spared, Spared, Selected, Spared, Selected]),
            ("/lake/site/up/", [Spared, Spared, Selected, Selected, Selected]),
        ] {
            let roots = ["/lake/site/".to_owned()];
            let filter = Filter::new(&patterns(&[], &[pattern]), BEGAN, &roots).expect(pattern);
            assert_eq!(paths.map(|path| filter.select(path, None)), expected, "{pattern}");
            assert_eq!(filter.select("y/.snapshots-of-larder/kept/1", None), Protected);
        }
    }

    #[test]
    fn directories_that_cannot_match_are_skipped() {
        let options = patterns(&["/in/sub/*.png", "/top*"], &["tmp", "/in/*"]);
        let filter = Filter::new(&options, BEGAN, &[]).expect("valid patterns");
        let directories = ["in/", "in/sub/", "in/other/", "top/tmp/", "top1/", "lost+found/"];
        let skipped = directories.map(|it| filter.excludes_directory(it));
        assert_eq!(skipped, [false, false, true, true, false, true]);
    }

    #[test]
    fn size_and_age_bounds_are_inclusive() {
        let sizes = JobOptions { min_size: Some(10), max_size: Some(20), ..JobOptions::default() };
        let ages = JobOptions {
            min_age_seconds: Some(10),
            max_age_seconds: Some(20),
            ..JobOptions::default()
        };
        let sizes = Filter::new(&sizes, BEGAN, &[]).unwrap();
        let ages = Filter::new(&ages, BEGAN, &[]).unwrap();
        for (value, expected) in [(9, false), (10, true), (20, true), (21, false)] {
            assert_eq!(sizes.includes("a", &file(value, 0)), expected, "{value} bytes");
            assert_eq!(ages.includes("a", &file(0, value as i64)), expected, "{value} seconds");
        }
    }

    #[test]
    fn invalid_filters_give_one_line_errors() {
        let few = JobOptions { min_size: Some(2), max_size: Some(1), ..JobOptions::default() };
        let aged = JobOptions {
            min_age_seconds: Some(2),
            max_age_seconds: Some(1),
            ..JobOptions::default()
        };
        let many = patterns(&["a"; PATTERNS_MAX + 1], &[]);
        for (options, part) in [
            (few, "at least 2 B and at most 1 B"),
            (aged, "minimum age is greater"),
            (many, "10000 patterns"),
            (patterns(&["[a"], &[]), "invalid pattern '[a': unclosed character class"),
            (patterns(&[], &["{a"]), "invalid pattern '{a'"),
            (patterns(&[], &["a\\"]), r"invalid pattern 'a\'"),
            (patterns(&[], &[""]), "matches no file"),
            (patterns(&["/"], &[]), "matches no file"),
        ] {
            let error = Filter::new(&options, BEGAN, &[]).expect_err(part);
            assert!(error.message().contains(part), "{}", error.message());
            assert!(!error.message().contains('\n'));
        }
    }
}
