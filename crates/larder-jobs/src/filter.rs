// SPDX-License-Identifier: Apache-2.0
//! Which files a job is about.
//!
//! A file is taken if it matches an include, or there is none, and matches no exclude. So the order
//! does not matter, and who is used to the first filter that matches, or to the last, gets the same
//! as long as he excludes all but what he includes.
//!
//! A pattern is about the end of a path, from a slash on: `*.png` about names in any directory.
//! One that begins with a slash is about all of the path, one that ends with a slash about all
//! files in such directories.

use globset::{GlobBuilder, GlobMatcher};
use larder_core::{ByteSize, Error, Result, Status, UnixMillis};
use larder_protocol::wire::job::Choice;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Patterns of a job at most: each file is compared with each.
const PATTERNS_MAX: usize = 1_000;

/// A job's choice, ready to be asked.
#[derive(Debug, Clone)]
pub(crate) struct Filter {
    include: Vec<GlobMatcher>,
    exclude: Vec<GlobMatcher>,
    sizes: std::ops::RangeInclusive<u64>,
    /// When a file was written.
    dates: std::ops::RangeInclusive<i64>,
    /// Millionths of the files, and what chooses them.
    sample: Option<(u32, u64)>,
}

impl Filter {
    /// The choice of a job that began at a time; `Invalid` says what is wrong with it.
    pub(crate) fn new(choice: &Choice, began: UnixMillis) -> Result<Self> {
        let Choice { include, exclude, min_size, max_size, .. } = choice;
        if include.len() + exclude.len() > PATTERNS_MAX {
            let sentence = format!("a job has {PATTERNS_MAX} patterns at most; join some: {{a,b}}");
            return Err(Error::invalid(sentence));
        }
        let sizes = min_size.unwrap_or(0)..=max_size.unwrap_or(u64::MAX);
        if sizes.is_empty() {
            let (least, most) = (ByteSize(*sizes.start()), ByteSize(*sizes.end()));
            let sentence = format!("no file has at least {least} and at most {most}");
            return Err(Error::invalid(sentence));
        }
        let before = |seconds: u64| {
            let millis = i64::try_from(seconds.saturating_mul(1_000)).unwrap_or(i64::MAX);
            began.0.saturating_sub(millis)
        };
        let dates = choice.max_age_seconds.map_or(i64::MIN, before)
            ..=choice.min_age_seconds.map_or(i64::MAX, before);
        if dates.is_empty() {
            return Err(Error::invalid(
                "no file is older than the least age and younger than the \
                                       greatest",
            ));
        }
        // Beside an include that says which files there are, this says that there are no others.
        let exclude = exclude.iter().filter(|it| include.is_empty() || !is_all(it));
        let include = include.iter().map(|it| compile(it)).collect::<Result<_>>()?;
        let exclude = exclude.map(|it| compile(it)).collect::<Result<_>>()?;
        Ok(Self {
            include,
            exclude,
            sizes,
            dates,
            sample: choice.sample.zip(Some(began.0.cast_unsigned())),
        })
    }

    /// Whether the job is about a file. `path`: below the directory that the job is about.
    pub(crate) fn takes(&self, path: &str, status: &Status) -> bool {
        let matches = |patterns: &[GlobMatcher]| patterns.iter().any(|it| it.is_match(path));
        self.sizes.contains(&status.length)
            && self.dates.contains(&status.modified.0)
            && (self.include.is_empty() || matches(&self.include))
            && !matches(&self.exclude)
            && self.sample.is_none_or(|(share, seed)| {
                xxh3_64_with_seed(path.as_bytes(), seed) % 1_000_000 < share.into()
            })
    }

    /// Whether a name is excluded of which nothing else is known. It may be a directory, and is one
    /// if it ends with a slash.
    pub(crate) fn excludes(&self, path: &str) -> bool {
        let matches = |path: &str| self.exclude.iter().any(|it| it.is_match(path));
        // Only a pattern for all that lies in a directory matches this.
        let deep_inside = format!("{}/\0/\0", path.trim_end_matches('/'));
        (!path.ends_with('/') && matches(path)) || matches(&deep_inside)
    }
}

/// Whether a pattern is one for all files.
fn is_all(pattern: &str) -> bool {
    matches!(pattern, "*" | "**" | "/**" | "**/*")
}

fn compile(pattern: &str) -> Result<GlobMatcher> {
    let path = pattern.strip_prefix('/').unwrap_or(pattern);
    if path.is_empty() {
        let sentence = format!("the pattern '{pattern}' matches no file; '*' matches all");
        return Err(Error::invalid(sentence));
    }
    let start = if path.len() < pattern.len() { "" } else { "**/" };
    let end = if path.ends_with('/') { "**" } else { "" };
    let glob = format!("{start}{}{end}", spread(path));
    let built = GlobBuilder::new(&glob).literal_separator(true).build();
    let built = built.map_err(|error| {
        Error::invalid(format!("the pattern '{pattern}' is wrong: {}", error.kind()))
    })?;
    Ok(built.compile_matcher())
}

/// Has `**` stand for slashes too where it is not all between two of them, as the library wants it.
fn spread(path: &str) -> String {
    let mut spread = String::with_capacity(path.len());
    let (mut letters, mut before, mut in_class) = (path.chars().peekable(), None, false);
    while let Some(letter) = letters.next() {
        if letter == '*' && !in_class && letters.peek() == Some(&'*') {
            while letters.next_if_eq(&'*').is_some() {}
            let is_whole = matches!((before, letters.peek()), (None | Some('/'), None | Some('/')));
            spread.push_str(if is_whole { "**" } else { "{*,*/**/*}" });
        } else {
            spread.push(letter);
            match letter {
                '\\' => spread.extend(letters.next()),
                '[' => in_class = true,
                ']' => in_class = false,
                _ => {}
            }
        }
        before = Some(letter);
    }
    spread
}

#[cfg(test)]
mod tests {
    use larder_core::Version;

    use super::*;

    const BEGAN: UnixMillis = UnixMillis(1_000_000_000);

    fn file(length: u64, age_seconds: i64) -> Status {
        let (version, modified) = (Version::new("v"), UnixMillis(BEGAN.0 - age_seconds * 1_000));
        Status { length, version, modified, attributes: None, execute_bits: 0 }
    }

    fn patterns(include: &[&str], exclude: &[&str]) -> Choice {
        let owned = |patterns: &[&str]| patterns.iter().map(|&it| it.to_owned()).collect();
        Choice { include: owned(include), exclude: owned(exclude), ..Choice::default() }
    }

    #[test]
    fn patterns_mean_what_people_know() {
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
            ("é*", &["é", "x/éa"], &["e"]),
        ] {
            let filter = Filter::new(&patterns(&[pattern], &[]), BEGAN).expect(pattern);
            for (paths, expected) in [(matching, true), (others, false)] {
                for path in paths {
                    assert_eq!(filter.takes(path, &file(1, 1)), expected, "{pattern} {path}");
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
            let filter = Filter::new(&patterns(include, exclude), BEGAN).expect("right patterns");
            let found = all.into_iter().filter(|path| filter.takes(path, &file(1, 1)));
            assert_eq!(found.collect::<Vec<_>>(), taken, "{include:?} {exclude:?}");
        }
    }

    #[test]
    fn sizes_and_ages_count_both_ends() {
        let sizes = Choice { min_size: Some(10), max_size: Some(20), ..Choice::default() };
        let ages =
            Choice { min_age_seconds: Some(10), max_age_seconds: Some(20), ..Choice::default() };
        let (sizes, ages) =
            (Filter::new(&sizes, BEGAN).unwrap(), Filter::new(&ages, BEGAN).unwrap());
        for (value, expected) in [(9, false), (10, true), (20, true), (21, false)] {
            assert_eq!(sizes.takes("a", &file(value, 0)), expected, "{value} bytes");
            assert_eq!(ages.takes("a", &file(0, value as i64)), expected, "{value} seconds");
        }
    }

    #[test]
    fn what_is_wrong_is_said_in_one_sentence() {
        let few = Choice { min_size: Some(2), max_size: Some(1), ..Choice::default() };
        let aged =
            Choice { min_age_seconds: Some(2), max_age_seconds: Some(1), ..Choice::default() };
        let many = patterns(&["a"; PATTERNS_MAX + 1], &[]);
        for (choice, part) in [
            (few, "at least 2 B and at most 1 B"),
            (aged, "no file is older"),
            (many, "1000 patterns at most"),
            (patterns(&["[a"], &[]), "'[a' is wrong: unclosed character class"),
            (patterns(&[], &["{a"]), "'{a' is wrong"),
            (patterns(&[], &["a\\"]), r"'a\' is wrong"),
            (patterns(&[], &[""]), "matches no file"),
            (patterns(&["/"], &[]), "matches no file"),
        ] {
            let error = Filter::new(&choice, BEGAN).expect_err(part);
            assert!(error.message().contains(part), "{}", error.message());
            assert!(!error.message().contains('\n'));
        }
    }
}
