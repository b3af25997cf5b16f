// SPDX-License-Identifier: Apache-2.0
//! Replies to readdir with entries whose type is `DT_UNKNOWN`, which the FUSE library can't encode.
//!
//! The reply goes straight to the device. The library must send a reply of its own afterwards.
//! That is an error, which the kernel takes only if the first reply has not ended the request.

use std::sync::Arc;

use larder_vfs::{InodeKind, ReaddirPage, RequestId};

use crate::channel::KernelChannel;

/// Size of `struct fuse_entry_out` in the kernel's `linux/fuse.h`. It precedes each entry of a
/// reply to READDIRPLUS. If it is all zeros, the kernel takes only the name.
pub(crate) const ENTRY_OUT_BYTES: usize = 128;
/// The alignment of the entries in a reply.
const ALIGNMENT: usize = 8;

/// The reply to one request.
#[derive(Debug)]
pub(crate) struct UntypedListing {
    pub(crate) channel: Arc<KernelChannel>,
    pub(crate) request: RequestId,
}

impl UntypedListing {
    /// Sends as many entries of `page` as fit into `capacity` bytes, each after `padding` zeros.
    pub(crate) fn send(&self, page: &ReaddirPage, padding: usize, capacity: usize) {
        let mut body = Vec::new();
        page.fill(|name, next, inode, kind| {
            let start = body.len();
            body.resize(start + padding, 0);
            encode_dirent(&mut body, name, next, inode, kind);
            let is_full = body.len() > capacity;
            if is_full {
                body.truncate(start);
            }
            is_full
        });
        if let Err(error) = self.channel.reply(self.request, &body) {
            tracing::debug!(%error, "kernel rejected a listing");
        }
    }
}

/// Appends a `struct fuse_dirent`.
fn encode_dirent(body: &mut Vec<u8>, name: &str, next: u64, inode: u64, kind: Option<InodeKind>) {
    let length = u32::try_from(name.len()).expect("a name is at most 255 bytes long");
    // A `d_type` is the file type of a mode, without its twelve bits of permissions.
    let kind = kind.map_or(libc::DT_UNKNOWN.into(), |it| it as u32 >> 12);
    body.extend([inode, next].iter().flat_map(|it| it.to_ne_bytes()));
    body.extend([length, kind].iter().flat_map(|it| it.to_ne_bytes()));
    body.extend(name.as_bytes());
    body.resize(body.len().next_multiple_of(ALIGNMENT), 0);
}
