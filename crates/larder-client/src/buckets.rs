// SPDX-License-Identifier: Apache-2.0
//! Bucket creation and deletion, available when all buckets of a store are mounted.

use std::sync::OnceLock;

use futures::future::BoxFuture;
use larder_core::Result;
use larder_protocol::wire::write::{ForwardReply, ForwardRequest};

/// Callback that creates or deletes a bucket.
pub type BucketCallback =
    Box<dyn Fn(ForwardRequest) -> BoxFuture<'static, Result<ForwardReply>> + Send + Sync>;

/// The bucket callback, if one is set.
#[derive(derive_more::Debug, Default)]
#[debug("BucketChanges")]
pub(crate) struct BucketChanges(pub(crate) OnceLock<BucketCallback>);
