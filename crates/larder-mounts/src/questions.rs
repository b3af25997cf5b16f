// SPDX-License-Identifier: Apache-2.0
//! What one node's registry asks the others before and after a change, and how they answer.

use std::time::Duration;

use larder_control::MountOrigin;
use larder_core::{Error, ErrorKind, Result};
use serde::{Deserialize, Serialize};

use crate::{
    MountRegistry,
    definition::{Definition, OpenedDefinition},
    probe::{ProbeResult, TEST_TIMEOUT},
};

/// How long another node has to answer a question.
const ANSWER_TIMEOUT: Duration = TEST_TIMEOUT.saturating_add(Duration::from_secs(5));

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum PeerQuestion {
    /// Could the mount have these settings, or be removed?
    Test { name: String, values: Option<toml::Table>, depth: TestDepth },
    /// Is the mount's definition in effect?
    Outcome { name: String },
    /// Does the node's map have the cluster's mounts?
    Informed,
}

/// What a node tests. Each depth includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum TestDepth {
    /// The settings are valid on the node.
    Definition,
    /// The change strands no job and no upload.
    Work,
    /// The store responds.
    Store,
}

/// A node's answer to a [`PeerQuestion`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct PeerAnswer {
    error: Option<(ErrorKind, String)>,
    /// Where the tested settings lead on this node, if the store is shared.
    pub(crate) location: Option<String>,
    /// Whether the node's configuration defines the mount, so that the change has no effect on it.
    pub(crate) is_overridden: bool,
    /// Whether that configuration has the mount as the cluster has it.
    pub(crate) is_source: bool,
    /// Why programs on the node cannot write to the mount, although it is writable.
    pub(crate) warning: Option<String>,
}

impl PeerAnswer {
    /// Fails with the node's error, if it has one.
    pub(crate) fn result(&self) -> Result<()> {
        self.error.clone().map_or(Ok(()), |(kind, why)| Err(Error::new(kind, why)))
    }
}

impl MountRegistry {
    /// Returns the JSON answer to a question that another node's registry has sent.
    ///
    /// Fails if the question is malformed.
    pub async fn answer_peer(&self, question: &[u8]) -> Result<Vec<u8>> {
        let question = serde_json::from_slice(question)
            .map_err(|_| Error::invalid("the question about mounts is malformed"))?;
        Ok(serde_json::to_vec(&self.answer(&question).await).expect("plain values"))
    }

    /// Returns the answers of the nodes that give one. The others do not confirm a change either.
    pub(crate) async fn ask_peers(&self, question: &PeerQuestion) -> Vec<(String, PeerAnswer)> {
        let Some(nodes) = self.nodes.get() else { return Vec::new() };
        let question = serde_json::to_value(question).expect("plain values");
        let answers = nodes.ask_about_mounts(&question, ANSWER_TIMEOUT).await.into_iter();
        answers.filter_map(|(node, it)| Some((node, serde_json::from_value(it).ok()?))).collect()
    }

    /// Answers a question of any node, which may be this one.
    pub(crate) async fn answer(&self, question: &PeerQuestion) -> PeerAnswer {
        let answer = match question {
            PeerQuestion::Test { name, values, depth } => self.test(name, values, *depth).await,
            PeerQuestion::Outcome { name } => self.outcome(name),
            PeerQuestion::Informed => self.check_informed().map(|()| PeerAnswer::default()),
        };
        answer.unwrap_or_else(|error| PeerAnswer {
            error: Some((error.kind(), error.to_string())),
            ..PeerAnswer::default()
        })
    }

    fn outcome(&self, name: &str) -> Result<PeerAnswer> {
        if let Some(problem) = self.state.lock().problems.get(name) {
            return Err(Error::unavailable(problem.clone()));
        }
        let is_writable = self.mounts_of(name).iter().any(|it| it.is_writable);
        let warning = self.table.write_warning().filter(|_| is_writable);
        Ok(PeerAnswer { warning, ..PeerAnswer::default() })
    }

    async fn test(
        &self,
        name: &str,
        values: &Option<toml::Table>,
        depth: TestDepth,
    ) -> Result<PeerAnswer> {
        if self.state.lock().configured.contains_key(name) {
            let active = self.state.lock().active.get(name).map(OpenedDefinition::location);
            return Ok(PeerAnswer {
                location: active.filter(|_| values.is_some()),
                is_overridden: true,
                is_source: self.is_source(name),
                ..PeerAnswer::default()
            });
        }
        let open =
            |values| self.opener.open_for_test(&Definition::parse(values, MountOrigin::Command)?);
        let opened = values.clone().map(open).transpose()?;
        if let Some(opened) = opened.as_ref().filter(|_| depth >= TestDepth::Store)
            && let ProbeResult::Unavailable(error) | ProbeResult::Rejected(error) =
                opened.probe().await
        {
            return Err(error.context(format!("mount {name}")));
        }
        if depth >= TestDepth::Work {
            self.check_unused(name, opened.as_ref())?;
        }
        let location = opened.filter(OpenedDefinition::is_shared).map(|it| it.location());
        Ok(PeerAnswer { location, ..PeerAnswer::default() })
    }
}
