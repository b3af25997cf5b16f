// SPDX-License-Identifier: Apache-2.0
//! Passes the requests for `user.*` extended attributes to the file system.
//!
//! ACLs and security labels fail at once with `EOPNOTSUPP`. That tells `ls -l` not to query them
//! for any other file, and `cp -a` to set the mode instead.

use std::ffi::OsStr;

use fuser::{Errno, INodeNo, ReplyEmpty, ReplyXattr, Request};
use larder_core::xattr::NAMESPACE;
use larder_vfs::XattrChange;

use crate::{
    executor::{FuseOperation, METADATA_TIMEOUT},
    reply::{reply_empty, reply_xattr},
    state::FuseServer,
};

impl FuseServer {
    pub(crate) fn get_xattr(
        &self,
        req: &Request,
        ino: INodeNo,
        name: &OsStr,
        size: u32,
        reply: ReplyXattr,
    ) {
        if !name.as_encoded_bytes().starts_with(NAMESPACE) {
            return reply.error(Errno::EOPNOTSUPP);
        }
        let name = name.as_encoded_bytes().to_vec();
        let (vfs, request) = self.begin(req);
        let work = async move { vfs.xattr(request, ino.0, &name).await };
        let call = FuseOperation("getxattr").by(request);
        self.executor.run(call, METADATA_TIMEOUT, work, reply_xattr(reply, size));
    }

    pub(crate) fn change_xattr(
        &self,
        req: &Request,
        ino: INodeNo,
        change: XattrChange,
        reply: ReplyEmpty,
    ) {
        if !change.name.starts_with(NAMESPACE) {
            return reply.error(Errno::EOPNOTSUPP);
        }
        let operation = if change.value.is_some() { "setxattr" } else { "removexattr" };
        let (vfs, request) = self.begin(req);
        let work = async move { vfs.change_xattr(request, ino.0, change).await };
        self.executor.run_mutation(FuseOperation(operation).by(request), work, reply_empty(reply));
    }
}
