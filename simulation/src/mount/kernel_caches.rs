// SPDX-License-Identifier: Apache-2.0
//! What a simulated kernel has cached, and the notifications by which the file system changes that.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs::File,
    mem::take,
    path::PathBuf,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use larder_core::Clock;
use larder_vfs::{Entry, EntryName, Kernel, Stat};
use rustix::fs::OFlags;

use crate::step::Call;

/// What a kernel can do. The default keeps only pages.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct KernelFeatures {
    /// Whether names and attributes are cached.
    pub(crate) caches_names: bool,
    /// Whether inodes can be pruned. If not, no revalidation ever comes in time.
    pub(crate) can_prune: bool,
    pub(crate) has_passthrough: bool,
}

/// The system call that a node's program is making.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) enum SystemCall {
    Open(OFlags),
    Stat,
    #[default]
    Other,
}

impl SystemCall {
    pub(crate) fn of(call: Call) -> Self {
        match call {
            Call::Open(_, _, flags) => Self::Open(flags),
            Call::Cat(_) => Self::Open(OFlags::RDONLY),
            Call::Stat(_) | Call::Chmod(..) => Self::Stat,
            _ => Self::Other,
        }
    }
}

/// The caches of one node's kernel.
#[derive(Debug)]
pub(crate) struct KernelCaches {
    features: KernelFeatures,
    clock: Clock,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The inode of each name, by its directory and the name.
    names: BTreeMap<(u64, OsString), Cached<u64>>,
    attributes: BTreeMap<u64, Cached<Stat>>,
    /// When the attributes of each inode were last invalidated.
    invalidations: BTreeMap<u64, AttributeVersion>,
    version: AttributeVersion,
    open: BTreeSet<u64>,
    dropped_pages: BTreeSet<u64>,
    backing_files: BTreeMap<u32, File>,
    last_backing_id: u32,
    system_call: SystemCall,
}

/// Orders requests and invalidations, so that a reply which an invalidation overtook is not cached.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AttributeVersion(u64);

#[derive(Debug)]
struct Cached<T> {
    value: T,
    expiry: Duration,
}

impl KernelCaches {
    pub(crate) fn new(features: KernelFeatures, clock: Clock) -> Self {
        Self { features, clock, state: Mutex::default() }
    }

    pub(crate) fn inode_of(&self, name: &EntryName) -> Option<u64> {
        self.unexpired(self.lock().names.get(&(name.parent, name.name.clone()))?)
    }

    pub(crate) fn attributes_of(&self, inode: u64) -> Option<Stat> {
        self.unexpired(self.lock().attributes.get(&inode)?)
    }

    /// Call this before a request whose reply has attributes.
    pub(crate) fn version(&self) -> AttributeVersion {
        self.lock().version
    }

    pub(crate) fn insert_entry(&self, name: &EntryName, entry: &Entry, sent: AttributeVersion) {
        let cached = Cached { value: entry.stat.inode, expiry: self.expiry(entry.ttl) };
        self.lock().names.insert((name.parent, name.name.clone()), cached);
        self.insert_attributes(entry.stat, sent);
    }

    pub(crate) fn insert_attributes(&self, stat: Stat, sent: AttributeVersion) {
        let mut state = self.lock();
        if state.invalidations.get(&stat.inode).is_none_or(|last| *last <= sent) {
            let cached = Cached { value: stat, expiry: self.expiry(stat.ttl) };
            state.attributes.insert(stat.inode, cached);
        }
    }

    pub(crate) fn remove_name(&self, name: &EntryName) {
        self.lock().names.remove(&(name.parent, name.name.clone()));
    }

    pub(crate) fn evict(&self, inode: u64) {
        let mut state = self.lock();
        state.names.retain(|_, cached| cached.value != inode);
        state.attributes.remove(&inode);
    }

    /// Records which inodes have a descriptor, and so can't be pruned.
    pub(crate) fn set_open(&self, inodes: impl Iterator<Item = u64>) {
        self.lock().open = inodes.collect();
    }

    pub(crate) fn set_system_call(&self, call: SystemCall) {
        self.lock().system_call = call;
    }

    /// Returns the inodes whose pages the file system has dropped since the last call.
    pub(crate) fn take_dropped_pages(&self) -> BTreeSet<u64> {
        take(&mut self.lock().dropped_pages)
    }

    pub(crate) fn backing_file(&self, id: u32) -> Option<File> {
        self.lock().backing_files.get(&id)?.try_clone().ok()
    }

    /// A killed process closes no backing id, but the destructors of a simulated one would.
    pub(crate) fn keep_backing_files_during(&self, kill: impl FnOnce()) {
        let files = take(&mut self.lock().backing_files);
        kill();
        self.lock().backing_files = files;
    }

    fn expiry(&self, ttl: Duration) -> Duration {
        match self.features.caches_names {
            true => self.clock.elapsed().saturating_add(ttl),
            false => Duration::ZERO,
        }
    }

    fn unexpired<T: Copy>(&self, cached: &Cached<T>) -> Option<T> {
        (self.clock.elapsed() < cached.expiry).then_some(cached.value)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Kernel for KernelCaches {
    fn supports_prune(&self) -> bool {
        self.features.can_prune
    }

    fn supports_revalidation(&self) -> bool {
        self.features.caches_names
    }

    fn revalidate(&self, _paths: Vec<PathBuf>) {}

    fn prune(&self, inodes: &[u64]) {
        if !self.features.can_prune {
            return;
        }
        let State { names, open, .. } = &mut *self.lock();
        names.retain(|_, cached| open.contains(&cached.value) || !inodes.contains(&cached.value));
    }

    fn expire_attributes(&self, inode: u64) -> bool {
        let state = &mut *self.lock();
        state.version.0 += 1;
        state.invalidations.insert(inode, state.version);
        state.attributes.remove(&inode);
        true
    }

    fn drop_pages(&self, inode: u64) {
        self.expire_attributes(inode);
        self.lock().dropped_pages.insert(inode);
    }

    fn store(&self, _inode: u64, _offset: u64, _bytes: &[u8]) -> bool {
        false
    }

    fn supports_passthrough(&self) -> bool {
        self.features.has_passthrough
    }

    fn open_backing(&self, file: &File) -> Option<u32> {
        let state = &mut *self.lock();
        state.last_backing_id += 1;
        state.backing_files.insert(state.last_backing_id, file.try_clone().ok()?);
        Some(state.last_backing_id)
    }

    fn close_backing(&self, id: u32) -> bool {
        self.lock().backing_files.remove(&id).is_some()
    }

    /// Both features need the permission to trace programs, so only they come with it.
    fn system_call(&self, _thread: u32) -> String {
        if !(self.features.caches_names || self.features.has_passthrough) {
            return String::new();
        }
        match self.lock().system_call {
            SystemCall::Open(flags) => format!("{} 0x0 0x0 {:#x}", libc::SYS_openat, flags.bits()),
            SystemCall::Stat => format!("{} 0x0 0x0 0x0", libc::SYS_statx),
            SystemCall::Other => libc::SYS_read.to_string(),
        }
    }

    fn supports_mappings(&self) -> bool {
        false
    }
}
