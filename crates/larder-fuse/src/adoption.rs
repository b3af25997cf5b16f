// SPDX-License-Identifier: Apache-2.0
//! Adoption: takes over a live mount whose process has exited, without any program noticing.
//!
//! A mount lives as long as any process holds its device. While nobody reads the device, requests
//! wait. The next process loads the [`MountJournal`], asks the kernel to resend the requests that
//! were taken but not answered, and serves. A planned restart takes the same path as a crash, but
//! usually leaves nothing to resend. Only such a *drained* mount can be adopted before Linux 6.9.
//!
//! Nothing here may access the mount point, because nobody would answer.

use std::{
    ffi::OsStr,
    os::{fd::OwnedFd, unix::ffi::OsStrExt},
    path::Path,
    time::SystemTime,
};

use larder_core::{Error, Result};
use larder_staging::{
    journal_field,
    mount_journal::{JournalField, MountJournal, RecordKind, Records, Slot},
};

use crate::{
    device::MountOptions,
    kernel_version::{self, KernelVersion},
};

/// The first kernel version that supports `FUSE_NOTIFY_RESEND`.
const KERNEL_MIN: KernelVersion = (6, 9);

/// The counter of the [`MountRecord`] while every request that was taken is answered.
pub(crate) const DRAINED: u64 = 1;

/// Returns the reason why a mount cannot survive a crash on this kernel, or `None` if it can.
pub fn resend_unavailable_reason() -> Option<&'static str> {
    let reason = "the kernel cannot resend FUSE requests; this requires Linux 6.9 or later";
    (!kernel_version::is_at_least(KERNEL_MIN)).then_some(reason)
}

/// The descriptors that keep a mount alive, and with which another process can adopt it.
#[derive(Debug)]
pub struct MountDescriptors {
    /// The FUSE device.
    pub device: OwnedFd,
    /// The mount journal.
    pub journal: OwnedFd,
}

/// What was fixed when the file system was mounted.
#[derive(Debug)]
pub(crate) struct MountRecord {
    pub(crate) mountpoint: Vec<u8>,
    pub(crate) options: MountOptions,
    pub(crate) mounted: SystemTime,
    /// The kernel's `FUSE_INIT` request.
    pub(crate) init: Vec<u8>,
    pub(crate) init_reply: Vec<u8>,
}

journal_field!(struct MountRecord { mountpoint, options, mounted, init, init_reply });

impl MountRecord {
    pub(crate) fn write(&self, journal: &MountJournal) -> Slot {
        journal.put(RecordKind::Mount, 0, 0, |out| self.encode(out))
    }

    pub(crate) fn take_from(records: &mut Records) -> Result<(Self, Slot)> {
        let record = records.take(RecordKind::Mount).pop();
        let record = record.ok_or_else(|| Error::corrupt("its journal is incomplete"))?;
        Ok((record.read()?, record.slot))
    }

    pub(crate) fn mountpoint(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.mountpoint))
    }

    /// Checks that mounting with `options` would give the same mount, apart from `ro` or `rw`.
    pub(crate) fn check_options(&self, options: MountOptions) -> Result<()> {
        let before = MountOptions { is_writable: options.is_writable, ..self.options };
        let now = options;
        if before.owner != now.owner {
            return Err(Error::unsupported(format!("it belongs to user {}", before.owner)));
        }
        if before != now {
            let before = before.to_text();
            let now = now.to_text();
            return Err(Error::unsupported(format!("its options changed from {before} to {now}")));
        }
        Ok(())
    }
}
