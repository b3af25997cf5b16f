// SPDX-License-Identifier: Apache-2.0
//! The `larder-atomic` header: the client asks that the backing store enforce `If-None-Match: *`.
//! Larder's fallback, a HEAD before the write, is not atomic across nodes.

use http::HeaderMap;
use larder_client::{MountRecord, write::AtomicCreate};
use larder_core::{Key, Path, table_layout::is_generated_name};

use super::CheckedHead;
use crate::{error::ErrorReply, operation::Operation, state::S3State};

/// With `required`, a write that cannot be atomic is refused. With any other value, it is checked.
const ATOMIC: &str = "larder-atomic";

/// Refuses a request that must be atomic if the store cannot do that. A copy that is atomic only as
/// an upload becomes one.
pub(super) async fn check_supported(
    state: &S3State,
    CheckedHead { call, operation, .. }: CheckedHead<'_>,
    record: &MountRecord,
    headers: &HeaderMap,
) -> Result<(), ErrorReply> {
    let key = call.key();
    let has = |name: &str, value: &str| headers.get(name).is_some_and(|it| it == value);
    // Two writers never race for a generated name.
    if !has(ATOMIC, "required") || !has("if-none-match", "*") || is_generated_name(key) {
        return Ok(());
    }
    let (length, requests) = match operation {
        Operation::PutObject | Operation::CopyObject => (0, "uploads"),
        Operation::CompleteMultipartUpload => (u64::MAX, "multipart uploads"),
        _ => return Ok(()),
    };
    let method = async {
        let path = Path::new(record.name.clone(), Key::new(key)?);
        state.filesystem.atomic_create(&path, length).await
    };
    if method.await? != AtomicCreate::Unsupported {
        return Ok(());
    }
    Err(ErrorReply::not_implemented(format!(
        "The store of mount '{}' was not seen to enforce If-None-Match on {requests}; `larder \
         doctor` lists what it lacks",
        record.name
    )))
}
