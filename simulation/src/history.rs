// SPDX-License-Identifier: Apache-2.0
//! What has happened in one run: the store's states, the clients' requests, and the faults.

use std::{collections::BTreeMap, fmt::Write};

use larder_core::{ErrorKind, RangeSpec};

/// The index of a node.
pub(crate) type NodeIndex = usize;
/// The content of a file, identified by its length; `None` if there is no file.
pub(crate) type Value = Option<u64>;

/// A point in simulated time. No two are equal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment {
    pub(crate) ms: u64,
    pub(crate) sequence: u64,
}

/// A state that a file had in the store.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FileState {
    pub(crate) value: Value,
    pub(crate) since: Moment,
    /// `None` for a writer outside Larder.
    pub(crate) writer: Option<NodeIndex>,
}

/// What a client asks for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Operation {
    Write(u64),
    Create(u64),
    /// Replaces the first value with the second.
    Replace(u64, u64),
    Remove,
    CopyFrom(&'static str),
    Stat,
    StatAtStore,
    /// A GET over S3.
    Get(RangeSpec),
    /// An open and a read, as on the mount.
    Open,
    Lookup,
    /// Lists the key's directory: for a planner or not, recursively or not, and so many names.
    List(bool, bool, u32),
}

/// What a successful request tells its client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Answer {
    /// These files have these values, as far as the cache knows.
    Cached(Vec<(&'static str, Value)>),
    /// These files had these values during the request.
    Current(Vec<(&'static str, Value)>),
    /// The file has been changed.
    Changed(&'static str, Value),
    /// The file had the first value, and has been changed to the second.
    Replaced(&'static str, Value, Value),
    /// The file did not have this value.
    Refused(&'static str, Value),
    /// The bytes or the version are not those of any value.
    Corrupt(&'static str),
}

/// A client's request.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) node: NodeIndex,
    /// The node's incarnation, which each restart increments.
    pub(crate) run: u32,
    pub(crate) operation: Operation,
    pub(crate) key: &'static str,
    pub(crate) begin: Moment,
    pub(crate) end: Option<(Moment, Result<Answer, ErrorKind>)>,
    /// Whether the node stopped before it responded.
    pub(crate) is_lost: bool,
}

/// A time in which messages from one node may not have reached another.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Disruption {
    pub(crate) from: NodeIndex,
    pub(crate) to: NodeIndex,
    pub(crate) start_ms: u64,
    pub(crate) end_ms: u64,
}

/// A node's request to the store.
#[derive(Debug, Clone)]
pub(crate) struct StoreRequest {
    pub(crate) node: NodeIndex,
    /// The key, or the prefix of a listing.
    pub(crate) name: String,
    pub(crate) at: Moment,
}

/// The record of one run.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// The states of each file in order, beginning with its absence.
    pub(crate) states: BTreeMap<&'static str, Vec<FileState>>,
    pub(crate) requests: Vec<Request>,
    /// In the order of their starts.
    pub(crate) disruptions: Vec<Disruption>,
    /// The requests that the store has applied, and when.
    pub(crate) applied: Vec<StoreRequest>,
    /// The requests that have timed out, and when their senders learned of the timeout.
    pub(crate) failed: Vec<StoreRequest>,
    pub(crate) freezes: Vec<Freeze>,
    pub(crate) notifications: Vec<Notification>,
    /// The file that each value of the commit file names.
    pub(crate) commits: BTreeMap<u64, &'static str>,
    /// Faults and messages, with the key that they concern or an empty one.
    pub(crate) notes: Vec<(Moment, String, String)>,
}

/// A time during which a node was frozen.
#[derive(Debug)]
pub(crate) struct Freeze {
    pub(crate) node: NodeIndex,
    /// When the freeze began.
    pub(crate) at: Moment,
    /// How many milliseconds the freeze lasted.
    pub(crate) ms: u64,
}

/// A notification from the store that has expired a file on one node.
#[derive(Debug)]
pub(crate) struct Notification {
    pub(crate) key: &'static str,
    pub(crate) node: NodeIndex,
    /// When the node began to handle the notification.
    pub(crate) begin: Moment,
    /// When the node had handled it.
    pub(crate) end: Moment,
}

impl History {
    /// Returns the number of the state that a file had at a moment.
    pub(crate) fn newest(&self, key: &str, at: Moment) -> usize {
        self.states[key].partition_point(|it| it.since <= at).saturating_sub(1)
    }

    /// Returns one line for each event whose moment and key are wanted.
    pub(crate) fn describe(&self, is_wanted: impl Fn(Moment, &str) -> bool) -> String {
        let mut lines = self.notes.clone();
        for (key, states) in &self.states {
            lines.extend(states[1..].iter().map(|FileState { value, since, writer }| {
                let writer = writer.map_or("outside".to_owned(), |node| format!("n{node}"));
                (*since, (*key).to_owned(), format!("STORE {key} = {value:?} by {writer}"))
            }));
        }
        for (number, Request { node, operation, key, begin, end, .. }) in
            self.requests.iter().enumerate()
        {
            let request = format!("n{node} #{number} {operation:?} {key}");
            lines.push((*begin, (*key).to_owned(), request.clone()));
            lines.extend(
                end.iter().map(|(at, it)| (*at, (*key).to_owned(), format!("{request} -> {it:?}"))),
            );
        }
        lines.retain(|(at, key, _)| is_wanted(*at, key));
        lines.sort();
        lines.iter().fold(String::new(), |mut text, (at, _, line)| {
            _ = writeln!(text, "{:6} {line}", at.ms);
            text
        })
    }
}

impl Request {
    pub(crate) fn is_pending(&self) -> bool {
        self.end.is_none() && !self.is_lost
    }

    /// Returns the files that the request has shown to its client.
    pub(crate) fn shown(&self) -> &[(&'static str, Value)] {
        match &self.end {
            Some((_, Ok(Answer::Cached(values) | Answer::Current(values)))) => values,
            _ => &[],
        }
    }
}
