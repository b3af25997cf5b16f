// SPDX-License-Identifier: Apache-2.0
//! Reads that are served only from memory, for threads that must not block on disk I/O.

use std::{fs::File, io::IoSliceMut};

use rustix::{
    fs::fstatfs,
    io::{Errno, ReadWriteFlags, preadv2},
};

/// `TMPFS_MAGIC` of linux/magic.h.
const TMPFS: u64 = 0x0102_1994;

/// Calls `preadv2` with `RWF_NOWAIT`.
///
/// Fails with `AGAIN` if the read would block; `OPNOTSUPP` if the file system does not support the
/// flag. Some kernels reject it for tmpfs, which has no disk, so a plain read is used there.
pub(crate) fn read(file: &File, slices: &mut [IoSliceMut<'_>], at: u64) -> Result<usize, Errno> {
    let read = preadv2(file, slices, at, ReadWriteFlags::NOWAIT);
    let is_in_memory = || fstatfs(file).is_ok_and(|system| system.f_type as u64 == TMPFS);
    if read == Err(Errno::OPNOTSUPP) && is_in_memory() {
        return preadv2(file, slices, at, ReadWriteFlags::empty());
    }
    read
}

/// Fills `bytes` from the page cache; returns `false` if that is not possible.
pub(crate) fn fill(file: &File, offset: u64, bytes: &mut [u8]) -> bool {
    let mut filled = 0;
    while filled < bytes.len() {
        match read(file, &mut [IoSliceMut::new(&mut bytes[filled..])], offset + filled as u64) {
            Ok(0) => return false,
            Ok(count) => filled += count,
            Err(Errno::INTR) => {}
            Err(_) => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn tmpfs_reads_succeed() {
        let Ok(mut file) = tempfile::tempfile_in("/dev/shm") else { return };
        file.write_all(b"0123456789").expect("tmpfs has free space");
        let mut bytes = [0; 4];
        assert_eq!(read(&file, &mut [IoSliceMut::new(&mut bytes)], 3), Ok(4));
        assert_eq!(&bytes, b"3456");
    }
}
