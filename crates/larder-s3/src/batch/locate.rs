// SPDX-License-Identifier: Apache-2.0
//! The `locate` call: the nodes that own the pieces of files, for schedulers that place tasks.

use std::collections::BTreeMap;

use http::uri::Authority;
use larder_client::{Caller, PIECE_SIZE};
use serde::Deserialize;
use serde_json::json;

use super::request::{ENTRIES_MAX, invalid, json_reply, too_large};
use crate::{
    error::ErrorReply,
    state::{Reply, S3State},
};

/// Maximum pieces of all files in a request.
const PIECES_MAX: u64 = 1 << 18;

/// The body of the call.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LocateBody {
    entries: Vec<SizedFile>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SizedFile {
    path: String,
    size: u64,
}

pub(super) fn owners(
    state: &S3State,
    caller: &Caller,
    LocateBody { entries }: LocateBody,
) -> Result<Reply, ErrorReply> {
    if entries.len() > ENTRIES_MAX {
        return Err(too_large());
    }
    if entries.iter().map(|it| it.size.div_ceil(PIECE_SIZE)).sum::<u64>() > PIECES_MAX {
        let limit = (PIECES_MAX * PIECE_SIZE) >> 40;
        return Err(invalid(&format!("The files may have {limit} TiB in all; split the request")));
    }
    let mut indexes = BTreeMap::new();
    let mut nodes = Vec::new();
    let mut index_of = |address: String| {
        *indexes.entry(address).or_insert_with_key(|address| {
            let authority = address.parse::<Authority>().ok();
            let host = authority.as_ref().map(|it| it.host().trim_matches(['[', ']']));
            nodes.push(
                json!({"host": host, "port": authority.as_ref().and_then(Authority::port_u16)}),
            );
            nodes.len() - 1
        })
    };
    let files = entries.iter().map(|SizedFile { path, size }| {
        let owners = super::request::path_of(state, path)
            .map(|path| state.filesystem.locate(caller, &path, *size));
        owners.unwrap_or_default().into_iter().map(|it| [index_of(it)]).collect::<Vec<_>>()
    });
    let files: Vec<_> = files.collect();
    Ok(json_reply(&json!({"piece_size": PIECE_SIZE, "nodes": nodes, "files": files})))
}
