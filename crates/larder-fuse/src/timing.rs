// SPDX-License-Identifier: Apache-2.0
//! Classifies FUSE operations and their results for request timing.

use larder_core::request::{Ending, FrontEnd, RequestClass, RequestInfo, Requester};
use larder_vfs::Request;

use crate::{errno::ErrnoCode, executor::FuseOperation};

pub(crate) fn request_info(operation: FuseOperation, request: Request) -> RequestInfo {
    let class = match operation.0 {
        "read" => RequestClass::Read,
        "readdir" | "readdirplus" => RequestClass::List,
        "lookup" | "open" | "getattr" | "getxattr" | "listxattr" | "readlink" => {
            RequestClass::Lookup
        }
        _ => RequestClass::Write,
    };
    let requester = (request.thread != 0).then_some(Requester::Process(request.thread));
    RequestInfo { front_end: FrontEnd::Fuse, class, operation: operation.0, requester }
}

pub(crate) fn ending_of<T>(result: &Result<T, ErrnoCode>) -> Ending {
    match result.as_ref().err().map(|code| code.name) {
        Some("EIO" | "EBUSY" | "ENOSPC") => Ending::Failed,
        Some("EINTR") => Ending::Cancelled,
        _ => Ending::Answered,
    }
}
