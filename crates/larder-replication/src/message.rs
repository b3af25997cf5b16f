// SPDX-License-Identifier: Apache-2.0
//! The messages between replicators, and how a replica answers them. The answering side keeps no
//! state between messages, so any message may be lost, repeated or delayed.

use std::iter::Peekable;

use larder_core::Result;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Fingerprints, Record, Replica};

/// The size limit of a batch as JSON. A single larger item is sent alone. Tests use a tiny limit,
/// so that they page through every kind of message.
const BATCH_BYTES: usize = if cfg!(test) { 100 } else { 256 << 10 };

/// A request about one map.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Message {
    pub(crate) map: String,
    pub(crate) request: Request,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Asks for the fingerprints of the keys after `after`, unless the digests are equal.
    Compare { digest: u64, after: Option<String>, settled: Option<u64> },
    /// Asks for the records of `keys`, without the first `skip` records of the first key.
    Pull { keys: Vec<String>, skip: usize },
    /// Sends records. With `commit`, the reply waits for [`Replica::commit`].
    Push { records: Vec<Record>, commit: bool, receipt: Option<String> },
}

/// The answer to a [`Message`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Reply(pub(crate) Answer);

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Answer {
    /// The replica's digest is the request's `digest` or `settled`.
    InSync,
    Fingerprints {
        digest: u64,
        page: Fingerprints,
        is_last: bool,
    },
    /// If there are more records, `next` has the index of their key and the value for `skip`.
    Records {
        records: Vec<Record>,
        next: Option<(usize, usize)>,
    },
    Accepted {
        receipt: Value,
    },
    Failed {
        message: String,
    },
}

pub(crate) async fn answer(replica: &dyn Replica, request: Request) -> Result<Answer> {
    match request {
        Request::Compare { digest: theirs, after, settled } => {
            let digest = replica.digest();
            if digest == theirs || Some(digest) == settled {
                return Ok(Answer::InSync);
            }
            let all = replica.fingerprints().into_iter();
            let mut rest = all.filter(|(key, _)| Some(key) > after.as_ref()).peekable();
            let page = next_batch(&mut rest).into_iter().collect();
            Ok(Answer::Fingerprints { digest, page, is_last: rest.peek().is_none() })
        }
        Request::Pull { keys, skip } => {
            let numbered = keys.iter().enumerate().flat_map(|(at, key)| {
                let records = replica.export(key).into_iter().enumerate();
                let records = records.skip(if at == 0 { skip } else { 0 });
                records.map(move |(part, record)| ((at, part), record))
            });
            let mut rest = numbered.peekable();
            let records = next_batch(&mut rest).into_iter().map(|(_, record)| record).collect();
            Ok(Answer::Records { records, next: rest.peek().map(|(position, _)| *position) })
        }
        Request::Push { records, commit, receipt } => {
            replica.import(records)?;
            let receipt =
                if commit { replica.commit(receipt.as_deref()).await? } else { Value::Null };
            Ok(Answer::Accepted { receipt })
        }
    }
}

/// Takes as many items as fit in one message, and at least one if there are any.
pub(crate) fn next_batch<T: Serialize>(items: &mut Peekable<impl Iterator<Item = T>>) -> Vec<T> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while let Some(item) = items.peek() {
        bytes += serde_json::to_vec(item).map_or(0, |json| json.len());
        if bytes > BATCH_BYTES && !batch.is_empty() {
            break;
        }
        batch.extend(items.next());
    }
    batch
}
