// SPDX-License-Identifier: Apache-2.0
//! The names of a history's files, and what `docs/tables.md` says about each.

/// The index of the commit file. The files before it are changed at will, and the commit file names
/// one of the files after it.
const COMMIT: usize = 4;

/// Which rule of freshness applies to a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Plain,
    /// A data file or manifest with a generated name.
    WriteOnce,
    /// A numbered file of a Delta log.
    LogEntry,
    /// A file that is revalidated on each open.
    Pointer,
    /// Iceberg metadata with a UUID in its name.
    CatalogTarget,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Layout {
    Plain,
    Delta,
    Iceberg,
}

const PLAIN: [(&str, Role); 9] = [
    ("a", Role::Plain),
    ("d/b", Role::Plain),
    ("d/c", Role::Plain),
    ("d/e/f", Role::Plain),
    ("t/commit", Role::Plain),
    ("t/data-0", Role::Plain),
    ("t/data-1", Role::Plain),
    ("u/data-2", Role::Plain),
    ("u/data-3", Role::Plain),
];

const DELTA: [(&str, Role); 9] = [
    ("a", Role::Plain),
    ("d/_delta_log/00000000000000000000.json", Role::LogEntry),
    ("d/_delta_log/_last_checkpoint", Role::Pointer),
    ("d/part-00000-3f2b8c1e-7a4d-4e9b-b6c0-5d1e8f2a9c47.parquet", Role::WriteOnce),
    ("t/_delta_log/00000000000000000001.json", Role::LogEntry),
    ("t/part-00000-3f2b8c1e-7a4d-4e9b-b6c0-5d1e8f2a9c47.parquet", Role::WriteOnce),
    ("t/part-00001-3f2b8c1e-7a4d-4e9b-b6c0-5d1e8f2a9c47.parquet", Role::WriteOnce),
    ("t/y=1/part-00002-3f2b8c1e-7a4d-4e9b-b6c0-5d1e8f2a9c47.parquet", Role::WriteOnce),
    ("t/y=1/part-00003-3f2b8c1e-7a4d-4e9b-b6c0-5d1e8f2a9c47.parquet", Role::WriteOnce),
];

const ICEBERG: [(&str, Role); 9] = [
    ("a", Role::Plain),
    ("d/data/00000-0-3f2b8c1e-7a4d-4e9b-b6c0-5d1e8f2a9c47.parquet", Role::WriteOnce),
    ("d/metadata/00001-3f2b8c1e-7a4d-4e9b-b6c0-5d1e8f2a9c47.metadata.json", Role::CatalogTarget),
    ("d/metadata/v1.metadata.json", Role::Pointer),
    ("t/metadata/version-hint.text", Role::Pointer),
    ("t/data/00000-0-3f2b8c1e-7a4d-4e9b-b6c0-5d1e8f2a9c47.parquet", Role::WriteOnce),
    ("t/metadata/snap-1-1-3f2b8c1e-7a4d-4e9b-b6c0-5d1e8f2a9c47.avro", Role::WriteOnce),
    ("t/metadata/v1.metadata.json", Role::Pointer),
    ("t/data/00001-0-3f2b8c1e-7a4d-4e9b-b6c0-5d1e8f2a9c47.parquet", Role::WriteOnce),
];

impl Layout {
    pub(crate) fn keys(self) -> Vec<&'static str> {
        self.files().iter().map(|(key, _)| *key).collect()
    }

    /// Returns the files that are changed at will.
    pub(crate) fn mutable(self) -> Vec<&'static str> {
        self.keys()[..COMMIT].to_vec()
    }

    pub(crate) fn commit(self) -> &'static str {
        let (key, _) = self.files()[COMMIT];
        key
    }

    /// Returns the commit file, and then the files that it names in turn.
    pub(crate) fn table(self) -> Vec<&'static str> {
        self.keys().split_off(COMMIT)
    }

    pub(crate) fn role(self, key: &str) -> Role {
        let role = self.files().iter().find(|(file, _)| *file == key).map(|(_, role)| *role);
        role.expect("the workload uses only its keys")
    }

    fn files(self) -> &'static [(&'static str, Role)] {
        match self {
            Self::Plain => &PLAIN,
            Self::Delta => &DELTA,
            Self::Iceberg => &ICEBERG,
        }
    }
}
