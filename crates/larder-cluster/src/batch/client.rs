// SPDX-License-Identifier: Apache-2.0
//! Sends a batched request and streams its answers. The stream fails quickly if the peer dies.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
};

use futures::{StreamExt, TryStreamExt, stream};
use http_body_util::BodyExt;
use larder_core::Result;
use larder_protocol::{
    member::WorkerId,
    wire::batch::{PeerAnswers, PeerCall},
};
use tokio_util::io::StreamReader;

use super::record;
use crate::{nodes::Cluster, wire::BATCH};

impl Cluster {
    pub(crate) async fn request_batch(
        self: Arc<Self>,
        node: WorkerId,
        calls: Vec<PeerCall>,
    ) -> Result<PeerAnswers> {
        let peer = self.peer(node)?;
        let reply = self.post_json(&self.client, &peer.address, BATCH, &calls);
        let body = self.while_alive(&peer, reply).await?.into_body();
        let body = StreamReader::new(body.into_data_stream().map_err(io::Error::other));
        let answers = stream::try_unfold((body, calls.len()), move |(mut body, remaining)| {
            let this = Arc::clone(&self);
            let peer = peer.clone();
            async move {
                if remaining == 0 {
                    // Read the end of the body, so that the connection returns to the pool.
                    let _may_be_closed = body.into_inner().next().await;
                    return Ok(None);
                }
                let (index, answer) = this.while_alive(&peer, record::read(&mut body)).await?;
                peer.detector.record_activity(this.settings.clock.elapsed());
                if let Some(data) = answer.as_ref().ok().and_then(|it| it.data.as_ref()) {
                    peer.read_bytes.fetch_add(data.range.length(), Ordering::Relaxed);
                }
                Ok(Some(((index, answer), (body, remaining - 1))))
            }
        });
        Ok(answers.boxed())
    }
}
