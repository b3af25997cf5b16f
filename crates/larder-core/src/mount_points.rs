// SPDX-License-Identifier: Apache-2.0
//! Resolves a path of the namespace to its mount. No other module decides that.
//!
//! A path belongs to the innermost mount above it. An inner mount *hides* what the outer store has
//! at and below its mount point, so each file has one name. The directories that lead to a mount
//! point exist, whether or not a store has them.
//!
//! A snapshot is a mount beside its origin. It hides what its origin hides, and no listing of a
//! store's directory shows it.

use std::{
    collections::{BTreeMap, HashSet},
    ops::Bound,
};

use crate::{Key, MountName, Path, Result, SnapshotName};

/// The places of a node's mounts.
#[derive(Debug, Default)]
pub struct MountPoints {
    /// By the mount point without its final slash, which is empty for `/`.
    by_path: BTreeMap<String, Point>,
    /// The mounts that have another one inside.
    outer: HashSet<MountName>,
    /// The length of the longest mount point.
    length_max: usize,
    is_nested: bool,
}

#[derive(Debug)]
struct Point {
    name: MountName,
    /// The origin, if the mount is a snapshot.
    origin: Option<MountName>,
}

impl MountPoints {
    /// Takes the name of each mount, and whether it is a snapshot.
    pub fn new(mounts: impl IntoIterator<Item = (MountName, bool)>) -> Self {
        let mut this = Self::default();
        for (name, is_snapshot) in mounts {
            let snapshot = SnapshotName::parse(&name).ok().filter(|_| is_snapshot);
            let path = name.directory().trim_end_matches('/').to_owned();
            this.length_max = this.length_max.max(path.len());
            this.is_nested |= !name.is_plain();
            this.by_path
                .insert(path, Point { name, origin: snapshot.map(|it| it.origin().clone()) });
        }
        let outer = this.by_path.keys().filter_map(|path| this.innermost(ends(path, false)));
        this.outer = outer.map(|(_, point)| point.name.clone()).collect();
        this
    }

    /// Returns whether any mount has other than a plain name. If none has, the first directory of
    /// every path is its mount.
    pub fn is_nested(&self) -> bool {
        self.is_nested
    }

    /// Returns whether a mount has this name.
    pub fn contains(&self, name: &MountName) -> bool {
        self.point(name).is_some()
    }

    /// Returns whether a mount is at `/`.
    pub fn has_root(&self) -> bool {
        self.by_path.contains_key("")
    }

    /// Returns the mount and the key of a file or directory. If no mount has it, its first
    /// directory stands for the mount.
    ///
    /// Fails with `Invalid` if that can't be a mount, or if the key is invalid.
    pub fn resolve(&self, text: &str) -> Result<Path> {
        self.split(text, true)
    }

    /// Like [`Self::resolve`], for the raw name of an object or the prefix of a listing. There a
    /// mount point without its slash is not the mount.
    pub fn resolve_key(&self, text: &str) -> Result<Path> {
        self.split(text, false)
    }

    /// Returns whether `key` of `mount` is hidden, and if so the key of the inner mount point.
    pub fn hiding<'a>(&self, mount: &MountName, key: &'a str) -> Option<&'a str> {
        let outer = self.point(mount).and_then(|it| it.origin.as_ref()).unwrap_or(mount);
        if !self.outer.contains(outer) {
            return None;
        }
        let text = outer.join(key);
        let start = text.len() - key.len();
        let (path, _) = self.innermost(ends(&text, true).take_while(|it| it.len() > start))?;
        Some(&key[..path.len() - start])
    }

    /// Returns whether `mount` hides any of its store.
    pub fn hides_some(&self, mount: &MountName) -> bool {
        self.outer.contains(self.point(mount).and_then(|it| it.origin.as_ref()).unwrap_or(mount))
    }

    /// Returns the mounts whose mount points begin with the absolute `prefix` and lie beyond it,
    /// in the order of a listing. Snapshots are left out.
    pub fn below(&self, prefix: &str) -> Vec<MountName> {
        let after = self.by_path.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        let points = after.take_while(|(path, _)| path.starts_with(prefix)).map(|(_, it)| it);
        let mounts = points.filter(|it| it.origin.is_none()).map(|it| it.name.clone());
        let mut mounts = Vec::from_iter(mounts);
        mounts.sort_by_cached_key(MountName::directory);
        mounts
    }

    /// Returns the mounts inside the directory `path`, with or without its final slash.
    pub fn inside(&self, path: &Path) -> Vec<MountName> {
        let text = path.to_string();
        self.below(&if text.ends_with('/') { text } else { text + "/" })
    }

    /// Returns the names in `directory` that are mount points or lead to one, in the order of a
    /// listing.
    pub fn names_in(&self, directory: &Path) -> Vec<String> {
        let start = directory.to_string().len();
        let name = |it: &MountName| it.directory()[start..].split('/').next().map(str::to_owned);
        let mut names = Vec::from_iter(self.inside(directory).iter().filter_map(name));
        names.dedup();
        names
    }

    /// Returns the directory `name` in `directory`, if it is a mount point or leads to one.
    pub fn entry(&self, directory: &Path, name: &str) -> Option<Path> {
        let text = self.is_nested.then(|| format!("{directory}{name}/"))?;
        let path = self.resolve(&text).ok()?;
        let is_point = path.key.is_root() && self.contains(&path.mount);
        (is_point || !self.below(&text).is_empty()).then_some(path)
    }

    /// Returns the snapshots of these mounts that `text` may lead into, and that are not mounted.
    pub fn possible_snapshots(&self, text: &str) -> Vec<SnapshotName> {
        if !text.contains('@') && !text.contains("--") {
            return Vec::new();
        }
        let text = absolute(text);
        let names = ends(&text, true).filter_map(|it| MountName::from_user_input(it).ok());
        let names = names.filter(|it| !self.contains(it));
        let snapshots = names.filter_map(|it| SnapshotName::parse(&it).ok());
        snapshots.filter(|it| self.contains(it.origin())).collect()
    }

    fn split(&self, typed: &str, includes_last: bool) -> Result<Path> {
        let text = absolute(typed);
        let found = self.innermost(ends(&text, includes_last)).filter(|_| !typed.is_empty());
        if let Some((path, point)) = found {
            let key = Key::new(text.get(path.len() + 1..).unwrap_or_default())?;
            return Ok(Path::new(point.name.clone(), key));
        }
        let first = text[1..].split('/').next().unwrap_or_default();
        if self.below(&format!("/{first}/")).is_empty() {
            MountName::from_user_input(first)?;
        }
        text.parse()
    }

    /// Returns the first of `paths` that is a mount point.
    fn innermost<'a>(&self, paths: impl Iterator<Item = &'a str>) -> Option<(&'a str, &Point)> {
        let snapshot = |path: &str| {
            let name = path.contains('@').then(|| MountName::from_user_input(path).ok())??;
            self.point(&name).filter(|it| it.origin.is_some())
        };
        let mut paths = paths.filter(|it| it.len() <= self.length_max);
        paths.find_map(|path| Some((path, self.by_path.get(path).or_else(|| snapshot(path))?)))
    }

    fn point(&self, name: &MountName) -> Option<&Point> {
        self.by_path.get(name.directory().trim_end_matches('/'))
    }
}

fn absolute(text: &str) -> std::borrow::Cow<'_, str> {
    if text.starts_with('/') { text.into() } else { format!("/{text}").into() }
}

/// Returns the directories above the absolute path `text` without their final slashes, the
/// innermost first. With `includes_last`, `text` itself comes before them.
fn ends(text: &str, includes_last: bool) -> impl Iterator<Item = &str> {
    let above = text.rmatch_indices('/').map(|(slash, _)| &text[..slash]);
    includes_last.then_some(text).into_iter().chain(above)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn points(names: &[&str]) -> MountPoints {
        let point = |name: &&str| (MountName::from_user_input(name).unwrap(), name.contains('@'));
        MountPoints::new(names.iter().map(point))
    }

    fn resolved(points: &MountPoints, text: &str) -> String {
        points
            .resolve(text)
            .map_or_else(|_| "invalid".into(), |it| format!("{} {}", it.mount, it.key))
    }

    #[test]
    fn a_path_belongs_to_the_innermost_mount() {
        let all = points(&["/", "lake", "/data/logs", "/data/logs@v", "/@v"]);
        for (text, expected) in [
            ("/", "/ "),
            ("/a", "/ a"),
            ("/lake", "lake "),
            ("lake/a//b", "lake a//b"),
            ("/data/logs.txt", "/ data/logs.txt"),
            ("/data/logs/x/", "/data/logs x/"),
            ("/data/logs@v/x", "/data/logs--v x"),
            ("/data/logs@other/x", "/ data/logs@other/x"),
            ("/@v/a", "/--v a"),
            ("", "invalid"),
        ] {
            assert_eq!(resolved(&all, text), expected, "{text}");
        }
        let without_root = points(&["lake", "/My/logs"]);
        for (text, expected) in
            [("/pond/a", "pond a"), ("/Pond/a", "invalid"), ("/My/", "/My "), ("/", "invalid")]
        {
            assert_eq!(resolved(&without_root, text), expected, "{text}");
        }
    }

    #[test]
    fn an_inner_mount_hides_its_path_in_the_outer_store_and_in_its_snapshots() {
        let all = points(&["/", "/data/logs", "/@v"]);
        for outer in ["/", "/--v"].map(|it| MountName::new(it).unwrap()) {
            for key in ["data/logs", "data/logs/", "data/logs/a/b"] {
                assert_eq!(all.hiding(&outer, key), Some("data/logs"), "{key}");
            }
            for key in ["", "data/", "data/logs2", "a/data/logs/"] {
                assert_eq!(all.hiding(&outer, key), None, "{key}");
            }
        }
    }

    #[test]
    fn mount_points_are_listed_in_the_order_of_their_keys() {
        let all = points(&["/", "a", "a-b", "/c/d", "/c/e", "a@v"]);
        assert_eq!(all.names_in(&all.resolve("/").unwrap()), ["a-b", "a", "c"]);
    }
}
