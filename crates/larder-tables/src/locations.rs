// SPDX-License-Identifier: Apache-2.0
//! Maps the absolute URIs in a table's metadata to Larder paths.
//!
//! A URI names a store's own location, or a mount as if it were a bucket if the table was written
//! through Larder. A table may also have been moved, or written under a scheme such as `alluxio`.

use std::sync::Arc;

use larder_client::MountRecord;
use larder_core::{Error, Key, MountPoints, Path, Result, StoreKind};

use crate::reader::child;

const ALLUXIO: &str = "alluxio:";

/// Maps the URIs of one table.
#[derive(Debug, Clone)]
pub(crate) struct Locations {
    mounts: Arc<[MountRecord]>,
    points: Arc<MountPoints>,
    directory: Path,
    /// The URI of the table's directory, with a trailing slash, if its metadata states one.
    own_uri: Option<String>,
    /// Whether that location is relative to its writer's working directory, as the table's other
    /// names then are.
    is_relative: bool,
}

impl Locations {
    pub(crate) fn new(mounts: Arc<[MountRecord]>, directory: &Path, own_uri: Option<&str>) -> Self {
        let is_relative = own_uri.is_some_and(|uri| !is_absolute(uri));
        let points = Arc::new(MountRecord::points(&mounts));
        let mut this =
            Self { mounts, points, directory: directory.clone(), own_uri: None, is_relative };
        let is_snapshot =
            |it: &MountRecord| it.name == directory.mount && it.kind == StoreKind::Snapshot;
        // Engines read the files where the metadata says, even if the metadata is a copy.
        let is_here = |uri: &String| {
            let found = this.candidates(uri);
            is_relative
                || found.is_empty()
                || found.contains(directory)
                || this.mounts.iter().any(is_snapshot)
        };
        let own_uri = own_uri.map(|uri| normalize(uri.trim_end_matches('/')) + "/").filter(is_here);
        this.own_uri = own_uri;
        this
    }

    /// Returns the path of a URI, or of a name that is relative to the table's directory.
    pub(crate) fn path(&self, uri: &str) -> Result<Path> {
        let normal = normalize(uri);
        let own_uri = self.own_uri.as_deref().filter(|_| self.is_relative != is_absolute(uri));
        if let Some(relative) = own_uri.and_then(|it| normal.strip_prefix(it)) {
            return child(&self.directory, relative);
        }
        if !is_absolute(uri) {
            return child(&self.directory, uri);
        }
        let found = self.candidates(&normal).into_iter().next();
        found.or_else(|| self.alluxio_path(&normal)).ok_or_else(|| {
            Error::not_found(format!(
                "the table has the file {uri}, which is in no mount; add one with \
                 `larder mount add`"
            ))
        })
    }

    /// Returns the path of a normalized Alluxio URI. Unless mounts are nested as in Alluxio, only
    /// the Hadoop jar knows the mapping. Then this assumes that the table's mount is Alluxio's
    /// root, or a directory of its name there.
    fn alluxio_path(&self, uri: &str) -> Option<Path> {
        let mount = &self.directory.mount;
        let path = uri.strip_prefix(ALLUXIO)?.strip_prefix('/')?;
        if self.points.is_nested() {
            return self.points.resolve_key(path).ok();
        }
        let key = path.strip_prefix(&format!("{mount}/")).unwrap_or(path);
        Some(Path::new(mount.clone(), Key::new(key).ok()?))
    }

    /// Returns the paths that a normalized URI may mean, those in the table's mount first.
    fn candidates(&self, uri: &str) -> Vec<Path> {
        let live = || self.mounts.iter().filter(|mount| mount.kind != StoreKind::Snapshot);
        let by_store = live().map(|it| (it, normalize(it.uri.trim_end_matches('/'))));
        let by_name = uri.strip_prefix("s3://").and_then(|it| self.points.resolve_key(it).ok());
        let by_name = by_name.filter(|path| live().any(|it| it.name == path.mount));
        let paths = by_store.filter_map(|(mount, root)| {
            let key = uri.strip_prefix(&root)?.strip_prefix('/')?;
            Some(Path::new(mount.name.clone(), Key::new(key).ok()?))
        });
        let mut paths: Vec<Path> = paths.collect();
        // With a mount at `/`, any bucket could be a directory of it.
        paths.extend(by_name.filter(|it| !it.mount.is_root() || it.mount == self.directory.mount));
        paths.sort_by_key(|path| path.mount != self.directory.mount);
        paths
    }
}

fn is_absolute(uri: &str) -> bool {
    let is_scheme = |it: &str| it.bytes().all(|byte| byte.is_ascii_alphanumeric());
    uri.starts_with('/') || uri.split_once(":/").is_some_and(|(scheme, _)| is_scheme(scheme))
}

/// Returns one spelling for the schemes that different clients use for one store.
fn normalize(uri: &str) -> String {
    let (scheme, rest) =
        uri.split_once(':').filter(|_| !uri.starts_with('/')).unwrap_or(("file", uri));
    match scheme {
        "file" => {
            format!("file:///{}", rest.trim_start_matches('/')).trim_end_matches("///").to_owned()
        }
        "s3a" | "s3n" | "larder" => format!("s3:{rest}"),
        // One cluster has many authorities: each master, all of them, or ZooKeeper.
        "alluxio" => match rest.strip_prefix("//") {
            Some(rest) => format!("{ALLUXIO}{}", rest.find('/').map_or("", |at| &rest[at..])),
            None => format!("{ALLUXIO}{rest}"),
        },
        "gcs" => format!("gs:{rest}"),
        "abfss" | "wasb" | "wasbs" => format!("abfs:{}", rest.replacen(".blob.", ".dfs.", 1)),
        _ => uri.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn path_of(own_uri: &str, uri: &str) -> Option<String> {
        let mounts =
            [("lake", "s3://acme/prod"), ("old", "s3://old-bucket"), ("disk", "file:///srv")];
        let record = |(name, uri)| json!({"name": name, "uri": uri, "freshness": "always"});
        let mounts: Vec<MountRecord> = serde_json::from_value(json!(mounts.map(record))).unwrap();
        let locations = Locations::new(mounts.into(), &"/lake/t/".parse().unwrap(), Some(own_uri));
        locations.path(uri).ok().map(|path| path.to_string())
    }

    #[test]
    fn uris_are_mapped_to_mounts_and_to_nothing_else() {
        for (own_uri, uri, expected) in [
            ("s3://acme/prod/t", "s3a://acme/prod/t/data/a b%20c", Some("/lake/t/data/a b%20c")),
            ("s3://lake/t/", "s3://lake/t/data/f", Some("/lake/t/data/f")),
            ("alluxio://m:19998/w/t", "alluxio://m:19998/w/t/f", Some("/lake/t/f")),
            ("alluxio://m:19998/w/t", "alluxio://zk@a:1;b:2/w/t/f", Some("/lake/t/f")),
            ("alluxio:///w/t", "alluxio:/w/t/f", Some("/lake/t/f")),
            ("s3://lake/t", "alluxio://m:19998/source/f", Some("/lake/source/f")),
            ("s3://lake/t", "alluxio://m:19998/lake/source/f", Some("/lake/source/f")),
            ("s3://old-bucket/t", "s3://old-bucket/t/f", Some("/old/t/f")),
            ("s3://lake/t", "file:/srv/x/f", Some("/disk/x/f")),
            ("s3://lake/t", "hour=10:/f", Some("/lake/t/hour=10:/f")),
            ("warehouse/t", "warehouse/t/data/f", Some("/lake/t/data/f")),
            ("./t", "./t/data/f", Some("/lake/t/data/f")),
            ("/srv/t", "srv/t/f", Some("/lake/t/srv/t/f")),
            ("s3://lake/t", "s3://acme/production/f", None),
            ("s3://lake/t", "/etc/passwd", None),
            ("s3://lake/t", "http://host/f", None),
        ] {
            assert_eq!(path_of(own_uri, uri).as_deref(), expected, "{uri}");
        }
    }
}
