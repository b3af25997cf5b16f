// SPDX-License-Identifier: Apache-2.0
//! Grants tokens, so that those of different sessions never conflict.
//!
//! The arbiter's state is disposable. It begins by having every session report its locks, and does
//! so again to forget the tokens that are no longer used.
//!
//! Locking: the requests for one file take turns, so no token is granted during a recall.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use larder_core::{Error, Result};
use tokio::sync::{Mutex, MutexGuard};

use super::{
    notices::{Notice, Notices},
    register::Membership,
    span::Span,
};
use crate::protocol::{Member, Message, Name, TokenRequest};

/// After this many more files than were reported, the arbiter starts over.
const NEW_FILES_MAX: usize = 100_000;
/// A session with this many tokens on one file has them recalled.
const SPANS_MAX: usize = 256;
/// How long a request waits for its turn before its sender is told to repeat it.
const TURN_TIMEOUT: Duration = Duration::from_millis(500);

type Tokens = BTreeMap<Member, SessionTokens>;

#[derive(Debug, Default)]
pub(crate) struct Arbiter {
    ledger: Mutex<TokenLedger>,
    notices: parking_lot::Mutex<Notices>,
}

#[derive(Debug, Default)]
struct TokenLedger {
    files: HashMap<Name, Arc<Mutex<Tokens>>>,
    /// Zero until all sessions have reported.
    files_max: usize,
    /// See [`Membership::generation`].
    generation: u64,
}

/// At least the tokens that one session has on one file.
#[derive(Debug, Default)]
struct SessionTokens {
    spans: Vec<Span>,
    granted: u64,
}

impl Arbiter {
    /// Grants a token, or returns a locked span that prevents it.
    pub(crate) async fn decide(
        &self,
        membership: &Arc<Membership>,
        request: TokenRequest,
    ) -> Result<Option<Span>> {
        let TokenRequest { from, name, span, ticket } = request;
        let file = self.file(membership, name).await?;
        let mut tokens = take_turn(membership, &file).await?;
        let conflict = |member: &Member, tokens: &SessionTokens| {
            tokens.spans.iter().copied().find(|it| *member != from && it.conflicts_with(span))
        };
        let is_due = |member: &Member, tokens: &SessionTokens| {
            conflict(member, tokens).is_some()
                || (*member == from && tokens.spans.len() >= SPANS_MAX)
        };
        let mut recalls = Vec::new();
        for (member, tokens) in tokens.iter_mut().filter(|(member, tokens)| is_due(member, tokens))
        {
            recalls.push(async move {
                let recall = Message::Recall { name, granted: tokens.granted };
                let kept = self.take_back(membership, *member, recall).await?;
                tokens.spans = kept.into_iter().map(|(_, span)| span).collect();
                Ok(conflict(member, tokens))
            });
        }
        let recalled: Vec<Result<_>> = join_all(recalls).await;
        tokens.retain(|_, it| !it.spans.is_empty());
        if let Some(locked) = recalled.iter().flatten().find_map(|it| *it) {
            return Ok(Some(locked));
        }
        recalled.into_iter().try_for_each(|it| it.map(drop))?;
        if let Some(ticket) = ticket {
            let own = tokens.entry(from).or_default();
            own.spans.retain(|it| !span.covers(*it));
            own.spans.push(span);
            own.granted = own.granted.max(ticket);
        }
        Ok(None)
    }

    /// Returns the notices that go with a grant to `node`.
    pub(crate) fn notices_for(&self, membership: &Membership, node: u64) -> Vec<Notice> {
        let mut notices = membership.notices_for(node);
        notices.extend(self.notices.lock().for_node(node));
        notices
    }

    async fn file(&self, membership: &Arc<Membership>, name: Name) -> Result<Arc<Mutex<Tokens>>> {
        let mut ledger = take_turn(membership, &self.ledger).await?;
        if ledger.files.len() >= ledger.files_max || ledger.generation != membership.generation() {
            *ledger = self.recover(membership).await?;
        }
        Ok(Arc::clone(ledger.files.entry(name).or_default()))
    }

    /// Collects the locks of all sessions.
    async fn recover(&self, membership: &Arc<Membership>) -> Result<TokenLedger> {
        membership.sync(&[]).await?;
        let generation = membership.generation();
        let members = membership.members();
        if members.first() != Some(&membership.own) {
            return Err(Error::unavailable("another node has become the arbiter"));
        }
        let reports =
            join_all(members.iter().map(|it| self.take_back(membership, *it, Message::Report)))
                .await;
        let mut files: HashMap<Name, Tokens> = HashMap::new();
        for (member, report) in members.into_iter().zip(reports) {
            for (name, span) in report? {
                files.entry(name).or_default().entry(member).or_default().spans.push(span);
            }
        }
        let files_max = files.len() + NEW_FILES_MAX;
        Ok(TokenLedger {
            files: files.into_iter().map(|(name, it)| (name, Arc::new(it.into()))).collect(),
            files_max,
            generation,
        })
    }

    /// Sends a recall or a request for a report, and returns the spans that the session keeps.
    async fn take_back(
        &self,
        membership: &Arc<Membership>,
        from: Member,
        message: Message,
    ) -> Result<Vec<(Name, Span)>> {
        // The register has the notices of a session that is gone.
        let Some(answer) = membership.ask(from, message).await? else { return Ok(Vec::new()) };
        self.notices.lock().post(answer.behind, membership.environment.new_notice());
        Ok(answer.spans)
    }
}

async fn take_turn<'a, T>(
    membership: &Membership,
    turns: &'a Mutex<T>,
) -> Result<MutexGuard<'a, T>> {
    let turn = membership.environment.clock.within(TURN_TIMEOUT, async { Ok(turns.lock().await) });
    turn.await.map_err(|_| Error::unavailable("the arbiter is waiting for another node"))
}
