// SPDX-License-Identifier: Apache-2.0
//! Recognizes the files of Iceberg, Delta, Paimon, Hudi and Lance tables by their keys.
//!
//! A table's writers put a UUID into most names, and never write such a name twice. The remaining
//! names tell a reader which commit is the latest, and return if the table is rolled back or
//! created again.

/// The directory of a Delta table's transaction log.
pub const DELTA_LOG: &str = "_delta_log";
/// The directory of an Iceberg table's metadata.
pub const ICEBERG_METADATA: &str = "metadata";
/// The file that names the latest metadata of an Iceberg table without a catalog.
pub const VERSION_HINT: &str = "version-hint.text";

/// The directory of a Hudi table's metadata. Before Hudi 1.0, it also holds the timeline.
const HUDI_METADATA: &str = ".hoodie";
/// The directory of a Lance table's manifests.
const LANCE_VERSIONS: &str = "_versions";
/// The directories whose names show that they hold a table's commits.
const LOGS: [&str; 4] = [DELTA_LOG, HUDI_METADATA, ".hoodie/timeline", LANCE_VERSIONS];
/// The directories of a Paimon table whose files are named after them, as in `snapshot/snapshot-3`.
const PAIMON_DIRECTORIES: [&str; 5] = ["snapshot", "changelog", "schema", "tag", "consumer"];
/// The other directories that have a table's state in files with fixed names: Hudi's locks,
/// heartbeats and archive, and Lance's references.
const STATE_DIRECTORIES: [&str; 8] = [
    ".hoodie/.aux",
    ".hoodie/.heartbeat",
    ".hoodie/.index_defs",
    ".hoodie/.locks",
    ".hoodie/archived",
    ".hoodie/timeline/history",
    "_refs/branches",
    "_refs/tags",
];

/// The shape of a UUID, for [`strip_shape`].
const UUID: &str = "xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx";
/// What precedes the UUID in the data files of Spark, Flink, PyIceberg, delta-rs and Trino.
const DATA_PREFIXES: [&str; 6] = [
    "part-#-",
    "cdc-#-",
    "0000#-#-",
    "00000000_000000_00000_?????-",
    "00000000_000000_00000_?????_",
    "deletion_vector_",
];

/// A file by which a reader finds the latest commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitFile {
    /// A numbered file of a Delta or Hudi log, which a listing of that log can revalidate.
    LogEntry,
    /// Any other name that may be written again, such as `_last_checkpoint`.
    Pointer,
    /// Iceberg metadata with a UUID in its name, to which a catalog points.
    CatalogTarget,
}

impl CommitFile {
    /// Classifies a key. This is cheap for the keys of other files.
    pub fn of(key: &str) -> Option<Self> {
        let (directory, name) = key.rsplit_once('/').filter(|(_, name)| !name.is_empty())?;
        if is_log(directory) {
            // A reader of Lance opens only one entry, and may do so without a listing.
            let is_listed_first = name.starts_with(|it: char| it.is_ascii_digit())
                && !is_named(directory, LANCE_VERSIONS);
            let file = if is_listed_first { Self::LogEntry } else { Self::Pointer };
            return (!has_uuid(name)).then_some(file);
        }
        if !is_named(directory, ICEBERG_METADATA) {
            return is_pointer(directory, name).then_some(Self::Pointer);
        }
        match iceberg_version(name) {
            Some(_) if has_uuid(name) => Some(Self::CatalogTarget),
            Some(_) => Some(Self::Pointer),
            None => (name == VERSION_HINT).then_some(Self::Pointer),
        }
    }
}

/// Returns the number of an Iceberg metadata file, such as `v3.metadata.json` or
/// `00003-UUID.gz.metadata.json`. A commit that has failed may leave `UUID.metadata.json`, which
/// has none.
pub fn iceberg_version(name: &str) -> Option<u64> {
    let stem = name.strip_suffix(".gz").unwrap_or(name).strip_suffix(".metadata.json")?;
    let number = stem.strip_prefix('v').unwrap_or(stem).split(['-', '.']).next()?;
    number.parse().ok().filter(|_| strip_shape(stem, UUID).is_none())
}

/// Returns the Delta, Hudi or Lance log that a key or a listing's prefix is in, without a trailing
/// slash.
pub fn log_of(prefix: &str) -> Option<&str> {
    let parent = prefix.rsplit_once('/').map(|(directory, _)| directory);
    [Some(prefix), parent].into_iter().flatten().find(|it| is_log(it))
}

/// Returns whether a listing of `prefix` may show commit files although it is in no log. Other
/// programs use these directory names too, so only the names of the files can tell.
pub fn may_show_commits(prefix: &str) -> bool {
    let names = [ICEBERG_METADATA].into_iter().chain(PAIMON_DIRECTORIES).chain(STATE_DIRECTORIES);
    let is_in = |(directory, _)| names.into_iter().any(|name| is_named(directory, name));
    prefix.rsplit_once('/').is_some_and(is_in)
}

/// Returns the directory of the Delta or Iceberg table that has `key` as a commit file. The result
/// ends with a slash, or is empty.
pub fn table_of_commit(key: &str) -> Option<&str> {
    CommitFile::of(key)?;
    let (directory, _) = key.rsplit_once('/')?;
    let name = [DELTA_LOG, ICEBERG_METADATA].into_iter().find(|it| is_named(directory, it))?;
    directory.strip_suffix(name)
}

/// Returns whether a key has a name that table writers generate and never write twice. A UUID alone
/// does not show that: applications also name the files that they update after one.
pub fn is_generated_name(key: &str) -> bool {
    let (directory, name) = key.rsplit_once('/').unwrap_or(("", key));
    if is_named(directory, ICEBERG_METADATA) {
        let is_manifest = strip_shape(name, UUID).and_then(|it| strip_shape(it, "-m#.avro"));
        let is_list = strip_shape(name, "snap-#-#-").and_then(|it| strip_shape(it, UUID));
        if is_manifest.or(is_list).is_some() || iceberg_version(name).is_some() {
            return has_uuid(name);
        }
    }
    let is_in_log = is_named(directory.strip_suffix("/_sidecars").unwrap_or(directory), DELTA_LOG);
    let follows = |prefix: &&str| strip_shape(name, prefix).and_then(|it| strip_shape(it, UUID));
    (is_in_log && has_uuid(name)) || DATA_PREFIXES.iter().any(|prefix| follows(prefix).is_some())
}

/// Returns whether the last component of a key contains a UUID.
pub fn has_uuid(key: &str) -> bool {
    let name = key.rsplit('/').next().unwrap_or(key);
    // The first hyphen follows eight digits.
    let mut starts = name.match_indices('-').filter_map(|(at, _)| name.get(at.checked_sub(8)?..));
    starts.any(|rest| strip_shape(rest, UUID).is_some())
}

fn is_log(directory: &str) -> bool {
    LOGS.iter().any(|log| is_named(directory, log))
}

/// Returns whether a file outside a log has a name that Paimon, Hudi or Lance may write again.
fn is_pointer(directory: &str, name: &str) -> bool {
    let is_of_paimon = |kind: &&str| {
        is_named(directory, kind)
            && (matches!(name, "LATEST" | "EARLIEST")
                || name.strip_prefix(kind).is_some_and(|rest| rest.starts_with('-')))
    };
    name == "_latest.manifest"
        || PAIMON_DIRECTORIES.iter().any(is_of_paimon)
        || STATE_DIRECTORIES.iter().any(|it| is_named(directory, it))
}

fn is_named(directory: &str, name: &str) -> bool {
    directory.strip_suffix(name).is_some_and(|above| above.is_empty() || above.ends_with('/'))
}

/// Returns what follows `shape` at the start of `text`. In a shape, `0` is a digit, `#` one or more
/// digits, `x` a hexadecimal digit and `?` a letter or digit.
fn strip_shape<'a>(text: &'a str, shape: &str) -> Option<&'a str> {
    shape.chars().try_fold(text, |rest, wanted| match wanted {
        '0' => rest.strip_prefix(|it: char| it.is_ascii_digit()),
        '#' => Some(rest.trim_start_matches(|it: char| it.is_ascii_digit()))
            .filter(|after| after.len() < rest.len()),
        'x' => rest.strip_prefix(|it: char| it.is_ascii_hexdigit()),
        '?' => rest.strip_prefix(|it: char| it.is_ascii_alphanumeric()),
        literal => rest.strip_prefix(literal),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(pattern: &str) -> String {
        pattern.replace("UUID", "d2c639aa-8816-431a-aaf6-d3fe2512ff61")
    }

    #[test]
    fn commit_files_are_recognized_by_directory_and_name() {
        for (pattern, expected) in [
            ("t/_delta_log/00000000000000000003.json", Some(CommitFile::LogEntry)),
            ("_delta_log/00000000000000000010.checkpoint.parquet", Some(CommitFile::LogEntry)),
            ("t/_delta_log/_last_checkpoint", Some(CommitFile::Pointer)),
            ("t/metadata/version-hint.text", Some(CommitFile::Pointer)),
            ("t/metadata/v12.gz.metadata.json", Some(CommitFile::Pointer)),
            ("t/metadata/00003-UUID.metadata.json.gz", Some(CommitFile::CatalogTarget)),
            ("t/_delta_log/00000000000000000010.checkpoint.UUID.json", None),
            ("t/snapshot/snapshot-3", Some(CommitFile::Pointer)),
            ("t/branch/branch-b/snapshot/LATEST", Some(CommitFile::Pointer)),
            ("t/schema/schema-0", Some(CommitFile::Pointer)),
            ("t/.hoodie/20261226101500042.commit", Some(CommitFile::LogEntry)),
            ("t/.hoodie/timeline/20261226101500042_2026.commit", Some(CommitFile::LogEntry)),
            ("t/.hoodie/hoodie.properties", Some(CommitFile::Pointer)),
            ("t.lance/_versions/3.manifest", Some(CommitFile::Pointer)),
            ("t.lance/_refs/tags/best.json", Some(CommitFile::Pointer)),
            ("disk/snapshot/block-3", None),
            ("t/timeline/1.commit", None),
            ("t/_delta_log/", None),
            ("t/my_delta_log/1.json", None),
            ("t/metadata/model.metadata.json", None),
            ("t/metadata/12345678-8816-431a-aaf6-d3fe2512ff61.metadata.json", None),
            ("v1.metadata.json", None),
        ] {
            assert_eq!(CommitFile::of(&key(pattern)), expected, "{pattern}");
        }
    }

    #[test]
    fn only_the_names_of_table_writers_are_generated() {
        for pattern in [
            "t/day=1/part-00000-UUID.c000.snappy.parquet",
            "t/data/00000-12-UUID-00001-deletes.parquet",
            "t/data/20261226_101500_00042_ab3de-UUID.orc",
            "t/ab/deletion_vector_UUID.bin",
            "t/metadata/UUID-m0.avro",
            "t/metadata/snap-8744736658442914487-1-UUID.avro",
            "t/metadata/00003-UUID.metadata.json",
            "t/_delta_log/_sidecars/UUID.parquet",
        ] {
            assert!(is_generated_name(&key(pattern)), "{pattern}");
        }
        for pattern in [
            "users/UUID.parquet",
            "tenants/7-UUID.parquet",
            "metadata/UUID.avro",
            "t/metadata/v3.metadata.json",
            "t/part-00000.parquet",
            "UUID/part-00000-é",
        ] {
            assert!(!is_generated_name(&key(pattern)), "{pattern}");
        }
    }

    #[test]
    fn a_listing_is_in_the_log_with_or_without_a_slash() {
        for prefix in ["t/_delta_log", "t/_delta_log/", "t/_delta_log/000"] {
            assert_eq!(log_of(prefix), Some("t/_delta_log"));
        }
        assert_eq!(log_of("t/").or(log_of("t/_delta_log/_sidecars/")), None);
    }
}
