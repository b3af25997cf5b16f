// SPDX-License-Identifier: Apache-2.0
//! The cluster key that Larder generates for a user who names none. It lets that user's nodes on
//! one machine form a cluster, and keeps the machine's other users out.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt},
    path::Path,
};

use larder_core::{Error, Result};
use ring::rand::{SystemRandom, generate};

use crate::key::{ClusterKey, GENERATED_PREFIX};

impl ClusterKey {
    /// Reads the user's key from `path`, and first generates it if the file does not exist.
    ///
    /// Fails with `Invalid` if the file cannot be written, or if other users have access to it.
    pub fn of_user(path: &Path) -> Result<Self> {
        let shown = path.display();
        let found = match fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                create(path).and_then(|()| fs::metadata(path))
            }
            found => found,
        };
        let found = found.map_err(|error| {
            Error::invalid(format!(
                "cannot keep a cluster key in {shown}; name another file with --cluster-key FILE"
            ))
            .with_source(error)
        })?;
        if found.uid() != rustix::process::geteuid().as_raw() || found.mode() & 0o077 != 0 {
            return Err(Error::invalid(format!(
                "other users have access to the cluster key in {shown}; remove the file and \
                 restart all nodes together, or name another file with --cluster-key FILE"
            )));
        }
        Self::read(path)
    }
}

/// Writes a new key, unless another process is faster. A link, unlike a rename, never replaces the
/// key that another node already uses, and it shows the whole content at once.
fn create(path: &Path) -> io::Result<()> {
    let directory = path.parent().unwrap_or(path);
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let temporary = path.with_added_extension(random_hex::<8>()?);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
    let linked = random_hex::<32>()
        .and_then(|secret| writeln!(file, "{GENERATED_PREFIX}{secret}"))
        .and_then(|()| file.sync_all())
        .and_then(|()| fs::hard_link(&temporary, path));
    fs::remove_file(&temporary)?;
    linked.or_else(|it| if it.kind() == io::ErrorKind::AlreadyExists { Ok(()) } else { Err(it) })
}

fn random_hex<const BYTES: usize>() -> io::Result<String> {
    let random = generate::<[u8; BYTES]>(&SystemRandom::new());
    let random = random.map_err(|_| io::Error::other("the system provides no random bytes"))?;
    Ok(hex::encode(random.expose()))
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, os::unix::fs::PermissionsExt, thread};

    use super::*;

    #[test]
    fn nodes_that_start_together_get_one_private_key() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("state/key");
        let secret = |path: &Path| ClusterKey::of_user(path).unwrap().derive("test");
        let secrets: BTreeSet<_> = thread::scope(|scope| {
            let nodes = [(); 8].map(|()| scope.spawn(|| secret(&path)));
            nodes.into_iter().map(|node| node.join().unwrap()).collect()
        });
        assert_eq!(secrets.len(), 1);
        assert!(!secrets.contains(&secret(&home.path().join("of-another-user"))));
        assert!(ClusterKey::read(&path).unwrap().is_generated());
        assert_eq!(fs::read_dir(home.path().join("state")).unwrap().count(), 1);
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        assert!(ClusterKey::of_user(&path).unwrap_err().message().contains("other users"));
    }
}
