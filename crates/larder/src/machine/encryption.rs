// SPDX-License-Identifier: Apache-2.0
//! Whether what is written to a directory is encrypted by this machine.

use std::{fs, path::Path};

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

/// By what, if by something that can be seen from here.
pub(crate) fn encryption_of(directory: &Path) -> Option<&'static str> {
    let about = directory
        .ancestors()
        .find_map(|it| statx(CWD, it, AtFlags::empty(), StatxFlags::empty()).ok())?;
    if about.stx_attributes.contains(StatxAttributes::ENCRYPTED) {
        return Some("fscrypt");
    }
    let device = format!("/sys/dev/block/{}:{}", about.stx_dev_major, about.stx_dev_minor);
    is_encrypted(Path::new(&device)).then_some("dm-crypt")
}

/// A volume or an array is encrypted if all below it is. cryptsetup also names devices that only
/// check.
fn is_encrypted(device: &Path) -> bool {
    let uuid = fs::read_to_string(device.join("dm/uuid")).unwrap_or_default();
    let below: Vec<_> =
        fs::read_dir(device.join("slaves")).into_iter().flatten().flatten().collect();
    ["CRYPT-LUKS", "CRYPT-PLAIN"].iter().any(|kind| uuid.starts_with(kind))
        || (!below.is_empty() && below.iter().all(|it| is_encrypted(&it.path())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_plain_disk_below_a_volume_is_enough() {
        let volume = tempfile::tempdir().unwrap();
        assert!(!is_encrypted(volume.path()));
        for (name, uuid, is_so) in
            [("a", "CRYPT-LUKS2-1-a", true), ("b", "CRYPT-INTEGRITY-b", false)]
        {
            let about = volume.path().join(format!("slaves/{name}/dm"));
            fs::create_dir_all(&about).unwrap();
            fs::write(about.join("uuid"), uuid).unwrap();
            assert_eq!(is_encrypted(volume.path()), is_so);
        }
    }
}
