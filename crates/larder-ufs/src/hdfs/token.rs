// SPDX-License-Identifier: Apache-2.0
//! Parses Hadoop token storage files, as written by `hdfs fetchdt` and `hadoop dtutil`: `HDTS`, a
//! format byte, then Writables (0) or a protobuf message (1).

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};

pub(super) const MAGIC: &[u8] = b"HDTS";
const HDFS_KINDS: [&[u8]; 3] =
    [b"HDFS_DELEGATION_TOKEN", b"WEBHDFS delegation", b"SWEBHDFS delegation"];

/// A delegation token. It is a secret, so it has no `Debug`.
pub(super) struct DelegationToken<'a> {
    identifier: &'a [u8],
    password: &'a [u8],
    kind: &'a [u8],
    service: &'a [u8],
}

/// Parses the HDFS tokens in a file; returns `None` if it is corrupt or has an unknown format.
pub(super) fn parse(file: &[u8]) -> Option<Vec<DelegationToken<'_>>> {
    let mut tokens = match file.strip_prefix(MAGIC)? {
        [0, rest @ ..] => parse_writables(WritableReader(rest))?,
        [1, rest @ ..] => parse_protobuf(WritableReader(rest))?,
        _ => return None,
    };
    tokens.retain(|token| HDFS_KINDS.contains(&token.kind));
    Some(tokens)
}

/// Finds the token whose service is one of `authorities`. Falls back to a token for the same host
/// on any port, because token files contain the RPC port whereas the mount uses the HTTP port.
pub(super) fn find<'a, 'b>(
    tokens: &'a [DelegationToken<'b>],
    authorities: &[String],
) -> Option<&'a DelegationToken<'b>> {
    let by = |part: fn(&str) -> &str| {
        tokens.iter().find(|token| authorities.iter().any(|it| part(it) == part(token.authority())))
    };
    by(|authority| authority)
        .or_else(|| by(|authority| authority.rsplit_once(':').map_or(authority, |(host, _)| host)))
}

/// Returns the token if the file has exactly one, even if it is listed under several services.
pub(super) fn only<'a, 'b>(tokens: &'a [DelegationToken<'b>]) -> Option<&'a DelegationToken<'b>> {
    tokens.first().filter(|first| tokens.iter().all(|it| it.identifier == first.identifier))
}

impl DelegationToken<'_> {
    /// Returns `HOST:PORT`, or the nameservice for `ha-hdfs:NAME`.
    pub(super) fn authority(&self) -> &str {
        let service = str::from_utf8(self.service).unwrap_or_default();
        let prefixes = ["ha-hdfs:", "ha-webhdfs:", "ha-swebhdfs:"];
        prefixes.iter().find_map(|it| service.strip_prefix(it)).unwrap_or(service)
    }

    /// Encodes the token for the WebHDFS `delegation` parameter.
    pub(super) fn url_string(&self) -> String {
        let mut bytes = Vec::new();
        for field in [self.identifier, self.password, self.kind, self.service] {
            let length = field.len().to_be_bytes();
            let digits = &length[field.len().leading_zeros() as usize / 8..];
            if field.len() < 0x80 {
                bytes.push(field.len() as u8);
            } else {
                bytes.push(0x90 - digits.len() as u8);
                bytes.extend(digits);
            }
            bytes.extend(field);
        }
        BASE64_URL_SAFE_NO_PAD.encode(bytes)
    }
}

fn parse_writables(mut reader: WritableReader<'_>) -> Option<Vec<DelegationToken<'_>>> {
    let mut tokens = Vec::new();
    for _ in 0..reader.vint()? {
        let _alias = reader.writable()?;
        tokens.push(DelegationToken {
            identifier: reader.writable()?,
            password: reader.writable()?,
            kind: reader.writable()?,
            service: reader.writable()?,
        });
    }
    Some(tokens)
}

/// Parses the protobuf format. Field 1 of `CredentialsProto` (`tokens`) is a list of entries, each
/// with a `TokenProto` in field 2 (`token`).
fn parse_protobuf(mut reader: WritableReader<'_>) -> Option<Vec<DelegationToken<'_>>> {
    let mut tokens = Vec::new();
    for pair in fields(reader.delimited()?, 1)? {
        let token = fields(pair, 2)?.pop()?;
        let field = |number| fields(token, number)?.pop();
        tokens.push(DelegationToken {
            identifier: field(1)?,
            password: field(2)?,
            kind: field(3)?,
            service: field(4)?,
        });
    }
    Some(tokens)
}

/// Returns the values of field `number` in a message whose fields are all length-delimited.
fn fields(message: &[u8], number: usize) -> Option<Vec<&[u8]>> {
    let mut reader = WritableReader(message);
    let mut values = Vec::new();
    while !reader.0.is_empty() {
        let tag = reader.varint().filter(|tag| tag & 7 == 2)?;
        let value = reader.delimited()?;
        if tag >> 3 == number {
            values.push(value);
        }
    }
    Some(values)
}

struct WritableReader<'a>(&'a [u8]);

impl<'a> WritableReader<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    /// Reads a non-negative Hadoop variable-length integer: a single byte, or a length marker
    /// followed by big-endian bytes.
    fn vint(&mut self) -> Option<usize> {
        match self.take(1)?[0] {
            small @ ..0x80 => Some(small.into()),
            marker @ 0x8c..0x90 => {
                let digits = self.take(usize::from(0x90 - marker))?;
                Some(digits.iter().fold(0, |all, digit| (all << 8) | usize::from(*digit)))
            }
            _ => None,
        }
    }

    /// Reads a protobuf varint of up to four bytes.
    fn varint(&mut self) -> Option<usize> {
        let length = self.0.iter().take(4).position(|byte| *byte < 0x80)? + 1;
        let digits = self.take(length)?.iter().rev();
        Some(digits.fold(0, |all, digit| (all << 7) | usize::from(digit & 0x7f)))
    }

    fn writable(&mut self) -> Option<&'a [u8]> {
        let length = self.vint()?;
        self.take(length)
    }

    fn delimited(&mut self) -> Option<&'a [u8]> {
        let length = self.varint()?;
        self.take(length)
    }
}
