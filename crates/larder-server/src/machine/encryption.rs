// SPDX-License-Identifier: Apache-2.0
//! Detects whether a directory is encrypted at rest by this machine.

use std::{fs, path::Path};

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

/// Returns the encryption mechanism that protects `directory`, if one is detectable.
pub(crate) fn encryption_of(directory: &Path) -> Option<&'static str> {
    let stat = directory
        .ancestors()
        .find_map(|it| statx(CWD, it, AtFlags::empty(), StatxFlags::empty()).ok())?;
    if stat.stx_attributes.contains(StatxAttributes::ENCRYPTED) {
        return Some("fscrypt");
    }
    let device = format!("/sys/dev/block/{}:{}", stat.stx_dev_major, stat.stx_dev_minor);
    is_encrypted(Path::new(&device)).then_some("dm-crypt")
}

/// Returns whether a block device is encrypted. A volume or array counts as encrypted if all its
/// underlying devices are. Integrity-only cryptsetup devices do not count.
fn is_encrypted(device: &Path) -> bool {
    let uuid = fs::read_to_string(device.join("dm/uuid")).unwrap_or_default();
    let underlying: Vec<_> =
        fs::read_dir(device.join("slaves")).into_iter().flatten().flatten().collect();
    ["CRYPT-LUKS", "CRYPT-PLAIN"].iter().any(|kind| uuid.starts_with(kind))
        || (!underlying.is_empty() && underlying.iter().all(|it| is_encrypted(&it.path())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_unencrypted_disk_makes_a_volume_unencrypted() {
        let volume = tempfile::tempdir().unwrap();
        assert!(!is_encrypted(volume.path()));
        for (name, uuid, expected) in
            [("a", "CRYPT-LUKS2-1-a", true), ("b", "CRYPT-INTEGRITY-b", false)]
        {
            let dm_directory = volume.path().join(format!("slaves/{name}/dm"));
            fs::create_dir_all(&dm_directory).unwrap();
            fs::write(dm_directory.join("uuid"), uuid).unwrap();
            assert_eq!(is_encrypted(volume.path()), expected);
        }
    }
}
