// SPDX-License-Identifier: Apache-2.0
//! Holds back the short reads of a file that is being truncated.
//!
//! The kernel pads a short read with zeros until the truncating thread has set the new length. No
//! request tells when that thread is done, but /proc does.

use std::{ops::Range, time::Duration};

use larder_core::TaskKind;

use super::caches::KernelCaches;
use crate::{pending_requests::Truncation, request::Request};

/// How long a thread that Larder can't see may take to wake up after its reply.
const WAKE_UP: Duration = Duration::from_millis(50);
/// How often any other thread is checked. It is done once it has slept, or run for this long.
const POLL: Duration = Duration::from_millis(1);
const POLLS_MAX: u32 = 10_000;

impl KernelCaches {
    /// Records that `request` shortens an inode to `length`.
    pub(crate) fn begin_truncation(&self, request: Request, inode: u64, length: u64) {
        let truncation = Truncation { request: request.id, inode, length };
        self.truncating.send_modify(|all| all.push(truncation));
    }

    /// Ends the truncation of an answered request, if it has one, once its thread has resumed.
    pub(crate) fn end_truncation(&self, request: Request) {
        if self.truncating.borrow().iter().all(|it| it.request != request.id) {
            return;
        }
        let all = self.truncating.clone();
        let clock = self.context.clock().clone();
        let thread = request.task();
        TaskKind::Request.spawn_on(&self.context.runtime, async move {
            let before = thread.cpu_time();
            for _ in 0..POLLS_MAX {
                clock.sleep(if before.is_zero() { WAKE_UP } else { POLL }).await;
                if before.is_zero()
                    || !thread.may_be_runnable()
                    || thread.cpu_time() > before + POLL
                {
                    break;
                }
            }
            all.send_modify(|all| all.retain(|it| it.request != request.id));
        });
    }

    /// Delays the `reply` to a short read until the truncation that cut it has reached the kernel.
    pub(crate) fn after_truncation(
        &self,
        handle: u64,
        read: Range<u64>,
        reply: impl FnOnce() + Send + 'static,
    ) {
        let inode = self.handles.inode_of(handle).unwrap_or(0);
        let mut all = self.truncating.subscribe();
        let is_cut =
            move |it: &Truncation| it.inode == inode && it.length.max(read.start) == read.end;
        if !all.borrow().iter().any(is_cut) {
            return reply();
        }
        TaskKind::Request.spawn_on(&self.context.runtime, async move {
            _ = all.wait_for(|all| !all.iter().any(is_cut)).await;
            reply();
        });
    }
}
