// SPDX-License-Identifier: Apache-2.0
//! An S3 server on the loopback interface that holds one object, and knows just enough for
//! multipart uploads and reads. It ignores keys, signatures and preconditions.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use larder_core::{Clock, MemoryBudget, Metrics, MountName, crc32c};
use larder_ufs::{
    environment::Environment,
    mount::{self, MountedStore, StoreConfig, StoreContext},
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
};

/// The id of every upload.
pub(crate) const UPLOAD_ID: &str = "u1";

#[derive(Default)]
pub(crate) struct Bucket {
    pub(crate) object: Vec<u8>,
    /// The parts of the upload in progress, by number.
    pub(crate) upload: Option<BTreeMap<u32, Vec<u8>>>,
    /// The number of `GET` requests so far.
    pub(crate) gets: u32,
    /// Whether the next part is received and then answered with a server error.
    pub(crate) fails_next_part: bool,
}

/// Starts a server that runs until the test ends, and opens it as a store.
pub(crate) async fn start() -> (Arc<Mutex<Bucket>>, MountedStore) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut config = StoreConfig::new("s3://lake");
    config.s3.endpoint = Some(format!("http://{}", listener.local_addr().unwrap()));
    config.s3.anonymous = true;
    let bucket = Arc::<Mutex<Bucket>>::default();
    let shared = Arc::clone(&bucket);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(BufReader::new(stream), Arc::clone(&shared)));
        }
    });
    let metrics = Arc::new(Metrics::new());
    let memory = MemoryBudget::new(64 << 20);
    let context = StoreContext::new(Clock::system(), metrics, memory);
    let name = MountName::new("lake").unwrap();
    (bucket, mount::open_in(&Environment::default(), &config, &name, context).unwrap())
}

pub(crate) fn etag(bytes: &[u8]) -> String {
    format!("\"{:08x}\"", crc32c(bytes))
}

async fn serve(mut stream: BufReader<TcpStream>, bucket: Arc<Mutex<Bucket>>) -> Option<()> {
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            stream.read_line(&mut head).await.ok().filter(|count| *count > 0)?;
        }
        if head.contains("expect: 100-continue") {
            stream.write_all(b"HTTP/1.1 100 Continue\r\n\r\n").await.ok()?;
        }
        let mut body = vec![0; number_after(&head, "content-length: ").unwrap_or(0)];
        stream.read_exact(&mut body).await.ok()?;
        let (status, headers, mut body) = bucket.lock().unwrap().respond(&head, body);
        let length = body.len();
        if head.starts_with("HEAD") {
            body.clear();
        }
        let head = format!("HTTP/1.1 {status} -\r\ncontent-length: {length}\r\n{headers}\r\n");
        stream.write_all(&[head.as_bytes(), &body].concat()).await.ok()?;
    }
}

impl Bucket {
    fn respond(&mut self, head: &str, body: Vec<u8>) -> (u16, String, Vec<u8>) {
        let tagged = |bytes: &[u8]| format!("etag: {}\r\n", etag(bytes));
        let document = |root: &str, name: &str, value: &str| {
            (200, String::new(), format!("<{root}><{name}>{value}</{name}></{root}>").into_bytes())
        };
        match head.split(' ').next().unwrap() {
            "POST" if head.contains("?uploads") => {
                self.upload = Some(BTreeMap::new());
                document("InitiateMultipartUploadResult", "UploadId", UPLOAD_ID)
            }
            "POST" => {
                self.object = self.upload.take().unwrap().into_values().flatten().collect();
                document("CompleteMultipartUploadResult", "ETag", &etag(&self.object))
            }
            "PUT" if std::mem::take(&mut self.fails_next_part) => (500, String::new(), Vec::new()),
            "PUT" => {
                let number = number_after(head, "partNumber=").unwrap();
                let headers = tagged(&body);
                self.upload.as_mut().unwrap().insert(number as u32, body);
                (200, headers, Vec::new())
            }
            "DELETE" => {
                self.upload = None;
                (204, String::new(), Vec::new())
            }
            method => {
                self.gets += u32::from(method == "GET");
                let headers = tagged(&self.object);
                let length = self.object.len();
                let Some(start) = number_after(head, "range: bytes=") else {
                    return (200, headers, self.object.clone());
                };
                let last = number_after(head, &format!("range: bytes={start}-"));
                let last = last.unwrap_or(usize::MAX).min(length - 1);
                let headers = format!("{headers}content-range: bytes {start}-{last}/{length}\r\n");
                (206, headers, self.object[start..=last].to_vec())
            }
        }
    }
}

fn number_after(head: &str, prefix: &str) -> Option<usize> {
    head.split_once(prefix)?.1.split(|it: char| !it.is_ascii_digit()).next()?.parse().ok()
}
