// SPDX-License-Identifier: Apache-2.0
//! Uploads carry the best kind of checksum that the store supports.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use larder_core::{Attributes, FileStatus, MemoryBudget, Result};
use larder_ufs::{
    NewFile, UnderStorage,
    environment::Environment,
    mount::{self, StoreContext},
};

use crate::{
    hostile::{TAGGED, config, key},
    server::{AfterReply, Reply, Server},
    stores::{lake, store_context},
};

/// CRC-32 and MD5 of `hello`.
const CRC32: &str = "x-amz-checksum-crc32: NhCmhg==\r\n";
const MD5: &str = "content-md5: XUFAKrxLKna5cZ2REBfFkg==\r\n";

pub(crate) fn open(server: &Server, memory: u64) -> Arc<dyn UnderStorage> {
    let mut config = config(server);
    config.s3.read_timeout_ms = Some(20_000);
    let seams = StoreContext { memory: MemoryBudget::new(memory), ..store_context() };
    mount::open_in(&Environment::default(), &config, &lake(), seams).expect("a store").foreground()
}

pub(crate) async fn write(store: &dyn UnderStorage, bytes: Bytes) -> Result<FileStatus> {
    let length = bytes.len() as u64;
    let chunks: Vec<_> = bytes.chunks(70_001).map(|chunk| Ok(bytes.slice_ref(chunk))).collect();
    let body = stream::iter(chunks).boxed();
    store.write(&key("k"), NewFile::new(length, body, &Attributes::default())).await
}

#[tokio::test]
async fn upload_includes_checksum() {
    let server = Server::start(vec![Reply::new("200 OK", TAGGED, "")]).await;
    let store = open(&server, 256 << 20);
    write(&*store, Bytes::from_static(b"hello")).await.expect("written");
    write(&*store, Bytes::new()).await.expect("written");
    let heads = server.heads();
    assert!(heads[0].contains(CRC32), "{}", heads[0]);
    assert!(heads[2].contains("x-amz-checksum-crc32: AAAAAA==\r\n"), "{heads:?}");
    assert_eq!(server.bodies()[0], b"hello");
}

#[tokio::test]
async fn rejected_checksum_falls_back_to_content_md5() {
    // The errors that Backblaze B2 and Cloudflare R2 return.
    let refusals = [
        (
            "400 Bad Request",
            "Unsupported header 'x-amz-checksum-crc32' received for this API call.",
        ),
        ("501 Not Implemented", "Header 'x-amz-checksum-crc32' with value 'x' not implemented"),
    ];
    for (status, message) in refusals {
        let document = format!("<Error><Code>E</Code><Message>{message}</Message></Error>");
        let server =
            Server::with_responder(move |head| match head.contains("x-amz-checksum-crc32") {
                true => Reply::new(status, "", &document),
                false => Reply::new("200 OK", TAGGED, ""),
            })
            .await;
        let store = open(&server, 256 << 20);
        for _ in 0..2 {
            write(&*store, Bytes::from_static(b"hello")).await.expect("written");
        }
        let puts: Vec<_> = server.heads().into_iter().filter(|it| it.starts_with("PUT")).collect();
        let checksums: Vec<_> =
            puts.iter().map(|put| (put.contains(CRC32), put.contains(MD5))).collect();
        assert_eq!(
            checksums,
            [(true, false), (false, true), (false, true)],
            "the fallback should be remembered"
        );
    }
}

#[tokio::test]
async fn unrelated_error_is_not_retried() {
    let document = "<Error><Code>AccessDenied</Code></Error>";
    let server = Server::start(vec![Reply::new("403 Forbidden", "", document)]).await;
    let refused = write(&*open(&server, 256 << 20), Bytes::from_static(b"hello")).await;
    assert_eq!(refused.expect_err("denied").kind(), larder_core::ErrorKind::Denied);
    assert_eq!(server.heads().len(), 1);
}

/// When memory is short, an upload is streamed and its checksum can only go in a trailer. The
/// trailer must not be sent to a store without checksum support, which might store the trailer
/// framing as content.
#[tokio::test]
async fn trailer_is_sent_only_if_store_supports_checksums() {
    for is_supported in [true, false] {
        let server = Server::with_responder(move |head| {
            let checksum_header =
                head.lines().find(|line| line.starts_with("x-amz-checksum-crc32"));
            let checksum_header =
                checksum_header.filter(|_| is_supported).map(|line| format!("{line}\r\n"));
            let headers = format!("{TAGGED}{}", checksum_header.unwrap_or_default());
            let length = if head.starts_with("HEAD") { 600_000 } else { 0 };
            let text = format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n{headers}\r\n");
            Reply::raw(&text, AfterReply::Next)
        })
        .await;
        let store = open(&server, 1 << 20);
        write(&*store, Bytes::from_static(b"hello")).await.expect("written");
        write(&*store, Bytes::from(vec![b'a'; 600_000])).await.expect("written");
        let put = server.heads().iter().rposition(|head| head.starts_with("PUT")).expect("a PUT");
        let head = &server.heads()[put];
        let body = &server.bodies()[put];
        assert_eq!(head.contains("content-encoding: aws-chunked\r\n"), is_supported, "{head}");
        assert_eq!(
            head.contains("x-amz-trailer: x-amz-checksum-crc32\r\n"),
            is_supported,
            "{head}"
        );
        if is_supported {
            assert!(head.contains("x-amz-decoded-content-length: 600000\r\n"), "{head}");
            assert!(body.starts_with(b"927c0\r\naaaa"));
            assert!(body.ends_with(b"a\r\n0\r\nx-amz-checksum-crc32:uOPocQ==\r\n\r\n"));
        } else {
            assert_eq!(body.len(), 600_000);
        }
    }
}

#[tokio::test]
async fn multipart_upload_uses_one_checksum_algorithm() {
    let server = Server::with_responder(|head| {
        let line = head.lines().next().unwrap_or_default();
        if line.starts_with("HEAD") {
            let length = 80 << 20;
            let text = format!("HTTP/1.1 200 OK\r\n{TAGGED}Content-Length: {length}\r\n\r\n");
            Reply::raw(&text, AfterReply::Next)
        } else if line.contains("?uploads") {
            Reply::new("200 OK", "", "<R><UploadId>7</UploadId></R>")
        } else if line.starts_with("POST") {
            Reply::new("200 OK", "", "<CompleteMultipartUploadResult/>")
        } else {
            let checksum_header =
                head.lines().find(|line| line.starts_with("x-amz-checksum-crc32"));
            let checksum_header = checksum_header.expect("a part has its checksum");
            Reply::new("200 OK", &format!("ETag: \"p\"\r\n{checksum_header}\r\n"), "")
        }
    })
    .await;
    let store = open(&server, 256 << 20);
    write(&*store, Bytes::from(vec![7; 80 << 20])).await.expect("written");
    let heads = server.heads();
    assert!(heads[0].contains("x-amz-checksum-algorithm: CRC32\r\n"), "{}", heads[0]);
    let end =
        heads.iter().rposition(|head| head.starts_with("POST")).expect("a completion request");
    let list = String::from_utf8(server.bodies()[end].clone()).expect("XML");
    assert_eq!(list.matches("<ChecksumCRC32>").count(), 5, "{list}");
}
