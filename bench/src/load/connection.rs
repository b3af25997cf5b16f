// SPDX-License-Identifier: Apache-2.0
//! A keep-alive HTTP connection that sends prepared requests and times the responses.

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use anyhow::{Context, Result, bail};
use larder_core::Clock;

/// Timeout for connecting and for each socket read or write.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Size of the read buffer; the response headers must fit in it.
const BUFFER: usize = 256 << 10;

/// The status, length and timings of one response.
#[derive(Debug, Clone, Copy)]
pub struct Reply {
    /// The HTTP status.
    pub status: u16,
    /// Length of the body in bytes.
    pub length: u64,
    /// Time from the request to the first body byte, or to the headers if there is no body.
    pub first_byte: Duration,
    /// Time from the request to the last body byte.
    pub total: Duration,
}

/// A connection to a server.
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    buffer: Vec<u8>,
    clock: Clock,
}

impl Connection {
    /// Connects to `address`.
    pub fn open(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect_timeout(&address, TIMEOUT)
            .with_context(|| format!("cannot connect to {address}"))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        Ok(Self { stream, buffer: vec![0; BUFFER], clock: Clock::system() })
    }

    /// Sends `request` and passes each chunk of the response body to `sink`.
    pub fn exchange(&mut self, request: &[u8], mut sink: impl FnMut(&[u8])) -> Result<Reply> {
        let start = self.clock.elapsed();
        self.stream.write_all(request)?;
        let (head, mut filled) = self.read_head()?;
        if is_chunked(&self.buffer[..head]) {
            let (status, length) = self.read_chunks(head, filled, sink)?;
            let total = self.clock.elapsed() - start;
            return Ok(Reply { status, length, first_byte: total, total });
        }
        let (status, length) = parse_head(&self.buffer[..head])?;
        let mut first_byte = None;
        let mut got = (filled - head) as u64;
        if got > 0 {
            first_byte = Some(self.clock.elapsed());
            sink(&self.buffer[head..filled]);
        }
        while got < length {
            filled =
                self.stream.read(&mut self.buffer).context("failed to read the response body")?;
            if filled == 0 {
                bail!("the connection was closed after {got} of {length} body bytes");
            }
            first_byte.get_or_insert_with(|| self.clock.elapsed());
            got += filled as u64;
            sink(&self.buffer[..filled]);
        }
        if got > length {
            bail!("the server sent {got} body bytes, but Content-Length was {length}");
        }
        let end = self.clock.elapsed();
        let first_byte = first_byte.unwrap_or(end) - start;
        Ok(Reply { status, length, first_byte, total: end - start })
    }

    /// Passes a chunked body to `sink` undecoded, including its framing. Only for bodies that fit
    /// in the buffer.
    fn read_chunks(
        &mut self,
        head: usize,
        mut filled: usize,
        mut sink: impl FnMut(&[u8]),
    ) -> Result<(u16, u64)> {
        while !self.buffer[head..filled].ends_with(b"0\r\n\r\n") {
            let count = self.stream.read(&mut self.buffer[filled..])?;
            if count == 0 {
                bail!("connection closed in the middle of a body, or the body is too large");
            }
            filled += count;
        }
        sink(&self.buffer[head..filled]);
        let line = self.buffer.get(9..12).and_then(|code| std::str::from_utf8(code).ok());
        let status =
            line.and_then(|code| code.parse().ok()).context("response has no status code")?;
        Ok((status, (filled - head) as u64))
    }

    /// Reads until the headers are complete. Returns their length and the number of buffered bytes.
    fn read_head(&mut self) -> Result<(usize, usize)> {
        let mut filled = 0;
        loop {
            let count = self
                .stream
                .read(&mut self.buffer[filled..])
                .context("failed to read the response")?;
            if count == 0 {
                bail!(
                    "connection closed before the response headers, or the headers are too large"
                );
            }
            let seen = filled.saturating_sub(3);
            filled += count;
            let end = self.buffer[seen..filled].windows(4).position(|four| four == b"\r\n\r\n");
            if let Some(end) = end {
                return Ok((seen + end + 4, filled));
            }
        }
    }
}

fn is_chunked(head: &[u8]) -> bool {
    head.to_ascii_lowercase().windows(26).any(|part| part == b"transfer-encoding: chunked")
}

/// Parses the status code and body length. A response without a length is an error, since no server
/// under test sends one.
fn parse_head(head: &[u8]) -> Result<(u16, u64)> {
    let text = std::str::from_utf8(head).context("response headers are not UTF-8")?;
    let mut lines = text.split("\r\n");
    let status = lines.next().and_then(|line| line.split(' ').nth(1));
    let status =
        status.and_then(|code| code.parse().ok()).context("response has no status code")?;
    let length = lines.find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse::<u64>())
    });
    match length {
        Some(length) => {
            Ok((status, length.context("Content-Length of the response is not a number")?))
        }
        None if matches!(status, 204 | 304) => Ok((status, 0)),
        None => bail!("response with status {status} has no Content-Length"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_parsed_or_rejected() {
        let parse = |text: &str| parse_head(text.as_bytes());
        let head = "HTTP/1.1 200 OK\r\nServer: x\r\ncontent-LENGTH: 42\r\n\r\n";
        assert_eq!(parse(head).unwrap(), (200, 42));
        assert_eq!(parse("HTTP/1.1 204 No Content\r\n\r\n").unwrap(), (204, 0));
        for wrong in ["", "HTTP/1.1\r\n\r\n", "HTTP/1.1 200 OK\r\ncontent-length: -1\r\n\r\n"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
        assert!(parse("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n").is_err());
    }
}
