// SPDX-License-Identifier: Apache-2.0
//! Lets Larder use `CAP_DAC_READ_SEARCH` for /proc alone.
//!
//! Some files of another user's process, such as `syscall`, need that capability as well as the
//! right to trace. If it were always in effect, `file://` mounts and jobs could read every file of
//! the machine. Capabilities belong to threads, so a thread takes this one up only while it opens a
//! file in /proc.

use std::{
    io,
    sync::atomic::{AtomicBool, Ordering},
};

use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

/// Whether this process has the capability, but keeps it out of effect.
static IS_RESERVED: AtomicBool = AtomicBool::new(false);

/// Takes `CAP_DAC_READ_SEARCH` out of effect, except for /proc. Call it before starting any thread.
pub fn reserve_read_search_for_proc() -> io::Result<()> {
    if capabilities(None)?.permitted.contains(CapabilitySet::DAC_READ_SEARCH) {
        set_in_effect(false)?;
        IS_RESERVED.store(true, Ordering::Relaxed);
    }
    Ok(())
}

/// Runs `access`, which must touch nothing but /proc.
pub(crate) fn with_proc_rights<T>(access: impl FnOnce() -> T) -> T {
    if !IS_RESERVED.load(Ordering::Relaxed) || set_in_effect(true).is_err() {
        return access();
    }
    let result = access();
    set_in_effect(false).expect("a thread may always give up a capability");
    result
}

fn set_in_effect(is_in_effect: bool) -> io::Result<()> {
    let mut sets = capabilities(None)?;
    sets.effective.set(CapabilitySet::DAC_READ_SEARCH, is_in_effect);
    Ok(set_capabilities(None, sets)?)
}
