// SPDX-License-Identifier: Apache-2.0
//! Keeps conditional writes through different nodes apart, where the store ignores the condition.
//!
//! Larder then checks the condition itself, just before the write. The name stays claimed from
//! before that check until the store has answered, even if the client disconnects.

use futures::{StreamExt, stream};
use http::{
    HeaderMap,
    header::{IF_MATCH, IF_NONE_MATCH},
};
use http_body_util::BodyExt;
use larder_client::{
    Change, ConditionalWrite, MountRecord, WriteCondition, WriteMethod, move_lock::NameGuard,
};
use larder_core::{Error, Key, Path, TaskKind, request::inherit, table_layout::is_generated_name};
use s3s::Body;
use tokio::sync::mpsc;

use super::reply;
use crate::{
    error::ErrorReply,
    operation::Operation,
    state::{Reply, S3State},
};

/// Maximum number of response chunks queued for the client.
const QUEUED_MAX: usize = 4;

/// Claims the name of a conditional write, unless its store or this node alone can decide.
pub(super) async fn claim(
    state: &S3State,
    operation: Operation,
    record: &MountRecord,
    key: &str,
    headers: &HeaderMap,
) -> Result<Option<NameGuard>, ErrorReply> {
    let method = match operation {
        Operation::PutObject => WriteMethod::Upload,
        Operation::CopyObject => WriteMethod::Copy,
        Operation::CompleteMultipartUpload => WriteMethod::Completion,
        _ => return Ok(None),
    };
    let condition = match (headers.contains_key(IF_MATCH), headers.contains_key(IF_NONE_MATCH)) {
        (true, _) => WriteCondition::Version,
        // Two writers never race for a generated name.
        (false, true) if !is_generated_name(key) => WriteCondition::Absent,
        (false, _) => return Ok(None),
    };
    // The handler of the request reports an invalid key.
    let Ok(key) = Key::new(key) else { return Ok(None) };
    let path = &Path::new(record.name.clone(), key);
    let change = Change::Commit(ConditionalWrite { path, method, condition });
    Ok(Some(state.filesystem.claim(change).await?).filter(|it| it.fence.is_some()))
}

/// Runs `write` in its own task, under the fence of its claim.
pub(super) async fn run_claimed(
    claim: NameGuard,
    write: impl Future<Output = Result<Reply, ErrorReply>> + Send + 'static,
) -> Result<Reply, ErrorReply> {
    let fence = claim.fence.clone().expect("a claim without a fence is not kept");
    let claimed = async move {
        match write.await {
            Ok(reply) => Ok(reply.map(|body| hold_until_end(body, claim))),
            Err(error) if error.status.is_server_error() && claim.has_lapsed() => {
                let message = "this node lost touch with its cluster during the write; try again";
                Err(Error::unavailable(message).into())
            }
            Err(error) => Err(error),
        }
    };
    TaskKind::Upload.spawn(inherit(fence.scope(claimed))).await.map_err(Error::from_join)?
}

/// Keeps `claim` until `body` has ended, because a copy or a completion ends only with its reply.
fn hold_until_end(body: Body, claim: NameGuard) -> Body {
    if http_body::Body::size_hint(&body).exact().is_some() {
        return body;
    }
    let (sender, mut receiver) = mpsc::channel(QUEUED_MAX);
    TaskKind::Upload.spawn(async move {
        let _claim = claim;
        let mut chunks = body.into_data_stream();
        while let Some(chunk) = chunks.next().await {
            // Keep reading even if the client has disconnected.
            _ = sender.send(chunk.map_err(|it| Error::unavailable(it.to_string()))).await;
        }
    });
    reply::streamed(stream::poll_fn(move |context| receiver.poll_recv(context)).boxed())
}
