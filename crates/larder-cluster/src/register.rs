// SPDX-License-Identifier: Apache-2.0
//! The other nodes, as the register of keys and purges asks them.

use async_trait::async_trait;
use larder_client::rights::register::{OtherNode, Others};
use larder_core::Result;

use crate::{nodes::Nodes, speak::REGISTER};

#[async_trait]
impl Others for Nodes {
    fn secret(&self) -> [u8; 32] {
        self.settings.key.derive("register")
    }

    fn known(&self) -> Vec<OtherNode> {
        let members = self.members();
        let all = members.others.values().map(|it| OtherNode {
            id: it.member.id.to_string(),
            address: it.member.address.clone(),
            is_away: it.is_away,
        });
        all.collect()
    }

    async fn seeds(&self) -> Vec<String> {
        self.named().await
    }

    async fn exchange(&self, address: &str, message: String) -> Result<String> {
        let known = self
            .members()
            .others
            .values()
            .find(|it| it.member.address == address && !it.is_away)
            .map(|it| it.member.id);
        let answer = self.send(&self.client, address, REGISTER, &message);
        match known {
            Some(node) => self.while_alive(&self.line(node)?, answer).await,
            None => answer.await,
        }
    }
}
