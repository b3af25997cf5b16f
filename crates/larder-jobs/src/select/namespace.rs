// SPDX-License-Identifier: Apache-2.0
//! Maps URIs and paths on the FUSE mount to Larder paths. This module performs no I/O.

use std::collections::BTreeSet;

use larder_client::MountRecord;
use larder_core::{Error, MountName, MountPoint, MountPoints, Path, Result, StoreKind, path::join};
use larder_ufs::location::redact_credentials;

/// What a running server exposes.
#[derive(Debug)]
pub struct Namespace {
    /// The name and canonical store URI of each mount, except snapshots.
    stores: Vec<(MountName, String)>,
    points: MountPoints,
    /// The FUSE mount point, if there is one.
    pub mount_point: Option<MountPoint>,
}

impl Namespace {
    /// Describes a server with these mounts.
    pub fn new(mounts: &[MountRecord], mount_point: Option<MountPoint>) -> Self {
        let mounts = mounts.iter().filter(|it| it.kind != StoreKind::Snapshot);
        Self::of_stores(mounts.map(|it| (it.name.clone(), it.uri.clone())).collect(), mount_point)
    }

    /// Describes a server by the name and canonical URI of each store.
    pub fn of_stores(stores: Vec<(MountName, String)>, mount_point: Option<MountPoint>) -> Self {
        let points = MountPoints::new(stores.iter().map(|(name, _)| (name.clone(), false)));
        Self { stores, points, mount_point }
    }

    /// Returns whether a mount is at `/`, so that any top-level name may exist.
    pub fn has_root(&self) -> bool {
        self.points.has_root()
    }

    /// Converts a path or a URI that was typed without a working directory. A name that is a mount
    /// is not taken for the start of the mount point.
    ///
    /// Fails if a URI matches no mount, or several.
    pub fn larder_path(&self, typed: &str) -> Result<String> {
        if !typed.starts_with('/') && typed.contains("://") {
            return self.path_of_uri(typed);
        }
        let relative = typed.strip_prefix('/').unwrap_or(typed);
        let is_mount = relative.split('/').next().is_some_and(|it| self.has_mount(it));
        let on_mount = self
            .mount_point
            .as_ref()
            .filter(|_| !is_mount)
            .and_then(|point| Some(point.larder_path(key_in(point.path.to_str()?, typed)?)));
        Ok(on_mount.unwrap_or_else(|| format!("/{relative}")))
    }

    /// Returns whether the top-level directory `name` is a mount, leads to one, or has the form of
    /// a snapshot name for a mount. Only the form can be checked: snapshots are mounted on first
    /// use, so the server cannot list them.
    pub fn has_mount(&self, name: &str) -> bool {
        let Ok(Path { mount, .. }) = name.parse() else { return false };
        self.points.contains(&mount)
            || !self.points.below(&mount.directory()).is_empty()
            || !self.points.possible_snapshots(name).is_empty()
    }

    /// Converts the URI `typed` to a Larder path. The URI may refer to a bucket of Larder's S3
    /// endpoint, to a location in a mount's store, or to a path that Alluxio had.
    ///
    /// Fails unless it matches exactly one path.
    pub fn path_of_uri(&self, typed: &str) -> Result<String> {
        let uri = typed.strip_prefix("s3a://").map_or(typed.to_owned(), |it| format!("s3://{it}"));
        if let Some(address) = typed.strip_prefix("alluxio://") {
            return Ok(address.find('/').map_or("/", |start| &address[start..]).to_owned());
        }
        let in_stores = self.stores.iter().filter_map(|(name, store)| {
            let key = key_in(store, &uri).filter(|it| self.points.hiding(name, it).is_none())?;
            Some(name.join(key))
        });
        let mut paths: BTreeSet<String> = in_stores.collect();
        // A URL may carry a password or a signature.
        let shown = redact_credentials(typed.split('?').next().unwrap_or_default());
        let bucket = uri.strip_prefix("s3://").map(|it| it.split_once('/').unwrap_or((it, "")));
        if let Some((bucket, key)) = bucket.filter(|(bucket, _)| self.has_mount(bucket)) {
            let path = join(bucket, key);
            let root = format!("s3://{bucket}");
            // With `lake = s3://lake/prod`, `s3://lake/x` is also an object that no mount covers.
            if paths.is_empty() && self.stores.iter().any(|(_, uri)| key_in(&root, uri).is_some()) {
                let message = format!(
                    "{shown} is ambiguous: {bucket} is both a mount and a bucket of a store; \
                     write {path} for the mount"
                );
                return Err(Error::invalid(message));
            }
            paths.insert(path);
        }
        match Vec::from_iter(paths).as_slice() {
            [path] => Ok(path.clone()),
            [] => Err(Error::invalid(format!(
                "{shown} is not in any mount; use /MOUNT/KEY, or a URI that `larder status -v` \
                 lists"
            ))),
            paths => {
                Err(Error::invalid(format!("{shown} is ambiguous; write {}", paths.join(" or "))))
            }
        }
    }
}

/// Returns the key of `uri` relative to `store`, if it is at or below it.
fn key_in<'a>(store: &str, uri: &'a str) -> Option<&'a str> {
    let rest = uri.strip_prefix(store)?;
    if rest.is_empty() || store.ends_with('/') { Some(rest) } else { rest.strip_prefix('/') }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ErrorKind;

    #[test]
    fn a_uri_resolves_only_if_it_has_one_meaning() {
        let stores = [
            ("lake", "s3://acme/prod"),
            ("hot", "s3://acme/prod/hot"),
            ("same", "s3://same"),
            ("part", "s3://part/prod"),
            ("one", "s3://two"),
            ("two", "gs://pond/a"),
            ("disk", "file:///"),
            ("/lake/in/ner", "s3://inner"),
        ];
        let stores = stores.map(|(name, uri)| (MountName::new(name).unwrap(), uri.to_owned()));
        let namespace = Namespace::of_stores(stores.into(), None);
        for (uri, expected) in [
            ("s3://lake/a//b/", Ok("/lake/a//b/")),
            ("s3a://lake", Ok("/lake/")),
            ("s3://lake@v1/x", Ok("/lake@v1/x")),
            ("s3a://acme/prod/x", Ok("/lake/x")),
            ("s3://acme/prod", Ok("/lake/")),
            ("s3://acme/prod/hotter", Ok("/lake/hotter")),
            ("s3://same/x", Ok("/same/x")),
            ("gs://pond/a/x", Ok("/two/x")),
            ("file:///etc/x", Ok("/disk/etc/x")),
            ("s3://inner/x", Ok("/lake/in/ner/x")),
            ("alluxio://master:19998/lake/x", Ok("/lake/x")),
            ("s3://acme/prod/in/ner/x", Err(ErrorKind::Invalid)),
            ("s3://acme/prod/hot/x", Err(ErrorKind::Invalid)),
            ("s3://part/prod/x", Err(ErrorKind::Invalid)),
            ("s3://part/x", Err(ErrorKind::Invalid)),
            ("s3://two/x", Err(ErrorKind::Invalid)),
            ("s3://acme/production", Err(ErrorKind::Invalid)),
            ("s3://acme/", Err(ErrorKind::Invalid)),
            ("s3://", Err(ErrorKind::Invalid)),
            ("gs://lake/x", Err(ErrorKind::Invalid)),
        ] {
            let found = namespace.path_of_uri(uri).map_err(|error| error.kind());
            assert_eq!(found, expected.map(str::to_owned), "{uri}");
        }
        let error = namespace.path_of_uri("https://me:secret@host/x?sig=secret").unwrap_err();
        assert!(!error.message().contains("secret"), "{error}");
    }
}
