// SPDX-License-Identifier: Apache-2.0
//! The other nodes, as an overview asks them.

use async_trait::async_trait;
use larder_core::Result;
use larder_overview::{NodeView, Others};

use crate::{nodes::Nodes, speak::VIEW};

#[async_trait]
impl Others for Nodes {
    async fn view(&self, address: &str, seconds: u32) -> Result<NodeView> {
        self.send(&self.client, address, VIEW, &seconds).await
    }
}
