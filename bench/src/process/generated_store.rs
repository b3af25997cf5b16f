// SPDX-License-Identifier: Apache-2.0
//! An S3 server in this process for one generated [`Bucket`]. It checks no signatures, and has no
//! multipart uploads.

use std::{
    collections::HashMap,
    convert::Infallible,
    fmt::Write as _,
    sync::{
        Arc, PoisonError, RwLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use anyhow::Result;
use bytes::Bytes;
use futures::StreamExt as _;
use http::{Method, Request, Response, request::Parts, response};
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    body::{Frame, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use larder_core::Clock;
use tokio::{net::TcpSocket, runtime::Runtime};

use super::{larder::Store, pace::Pace};
use crate::{
    generated::{Bucket, FileSet, Object},
    load::signing::S3Credentials,
};

/// The time of all objects, as a header and in a listing.
const MODIFIED: [&str; 2] = ["Wed, 01 Jan 2020 00:00:00 GMT", "2020-01-01T00:00:00.000Z"];
const PAGE_MAX: usize = 1_000;
/// Clients open hundreds of connections at once.
const LISTEN_BACKLOG: u32 = 4_096;

type Body = UnsyncBoxBody<Bytes, Infallible>;

/// A running store, stopped on drop.
#[derive(Debug)]
pub struct GeneratedStore {
    /// Its address. Any bucket name and any credentials will do.
    pub store: Store,
    state: Arc<StoreState>,
    _runtime: Runtime,
}

#[derive(Debug, Default)]
struct StoreState {
    bucket: RwLock<Bucket>,
    pace: Option<Pace>,
    sent_bytes: AtomicU64,
    versions: AtomicU64,
}

impl GeneratedStore {
    /// Starts a store with these files.
    pub fn start(sets: Vec<FileSet>) -> Result<Self> {
        Self::start_with(sets, None)
    }

    /// Starts a store that slows each request. Its generated files hold only zeros, so that sending
    /// them leaves the processors to the client.
    pub fn start_paced(sets: Vec<FileSet>, pace: Pace) -> Result<Self> {
        Self::start_with(sets, Some(pace))
    }

    fn start_with(sets: Vec<FileSet>, pace: Option<Pace>) -> Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let socket = TcpSocket::new_v4()?;
        socket.bind("127.0.0.1:0".parse()?)?;
        let listener = runtime.block_on(async { socket.listen(LISTEN_BACKLOG) })?;
        let keys = S3Credentials { access: "any".into(), secret: "any".into() };
        let store = Store { address: listener.local_addr()?, keys };
        let state =
            Arc::new(StoreState { bucket: Bucket::new(sets).into(), pace, ..<_>::default() });
        let served = Arc::clone(&state);
        runtime.spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let state = Arc::clone(&served);
                _ = socket.set_nodelay(true);
                let service = service_fn(move |request| Arc::clone(&state).serve(request));
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), service));
            }
        });
        Ok(Self { store, state, _runtime: runtime })
    }

    /// Returns how many bytes of generated files it has sent.
    #[must_use]
    pub fn sent_bytes(&self) -> u64 {
        self.state.sent_bytes.load(Relaxed)
    }
}

impl StoreState {
    async fn serve(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Infallible> {
        let (head, body) = request.into_parts();
        let body =
            body.collect().await.map(http_body_util::Collected::to_bytes).unwrap_or_default();
        if let Some(pace) = self.pace {
            Clock::system().sleep(pace.latency).await;
        }
        let query = head.uri.query().unwrap_or_default().as_bytes();
        let query: HashMap<_, _> = url::form_urlencoded::parse(query).into_owned().collect();
        let key = head.uri.path().splitn(3, '/').nth(2).unwrap_or_default();
        let key = percent_encoding::percent_decode_str(key).decode_utf8_lossy();
        let (reply, body) = match head.method {
            Method::GET if query.contains_key("list-type") => {
                (status(200), whole(self.list(&query)))
            }
            Method::GET | Method::HEAD if key.is_empty() => (status(200), whole("<None/>")),
            Method::GET | Method::HEAD if query.is_empty() => self.read(&key, &head),
            Method::PUT | Method::DELETE if query.is_empty() => self.change(&key, &head, body),
            _ => error(501, "NotImplemented"),
        };
        Ok(reply.body(body).expect("the headers are valid"))
    }

    fn read(self: &Arc<Self>, key: &str, head: &Parts) -> (response::Builder, Body) {
        let object = self.bucket.read().unwrap_or_else(PoisonError::into_inner).get(key);
        let Some(object) = object else { return error(404, "NoSuchKey") };
        let reply =
            |code| status(code).header("etag", etag(&object)).header("last-modified", MODIFIED[0]);
        if header(head, "if-match").is_some_and(|it| it != etag(&object)) {
            return error(412, "PreconditionFailed");
        } else if header(head, "if-none-match") == Some(&etag(&object)) {
            return (reply(304), Body::default());
        } else if head.method == Method::HEAD {
            return (reply(200).header("content-length", object.length), Body::default());
        }
        let length = object.length;
        let range = header(head, "range").and_then(|it| it.strip_prefix("bytes=")?.split_once('-'));
        let (start, end) = match range.map(|(first, last)| (first.parse().ok(), last.parse().ok()))
        {
            Some((Some(first), last)) => {
                (first, last.map_or(length, |it: usize| length.min(it + 1)))
            }
            Some((None, Some(count))) => (length.saturating_sub(count), length),
            _ => (0, length),
        };
        let reply = match range {
            Some(_) if start >= end => return error(416, "InvalidRange"),
            Some(_) => {
                reply(206).header("content-range", format!("bytes {start}-{}/{length}", end - 1))
            }
            None => reply(200),
        };
        if object.written.is_some() {
            return (reply, whole(object.bytes().slice(start..end)));
        }
        let Some(pace) = self.pace else {
            self.sent_bytes.fetch_add((end - start) as u64, Relaxed);
            return (reply, whole(object.bytes().slice(start..end)));
        };
        // A client may drop a body that has begun, so each chunk counts when it leaves.
        let state = Arc::clone(self);
        let frames = pace.zeros(end - start).map(move |chunk| {
            state.sent_bytes.fetch_add(chunk.len() as u64, Relaxed);
            Ok(Frame::data(chunk))
        });
        (reply.header("content-length", end - start), StreamBody::new(frames).boxed_unsync())
    }

    fn change(&self, key: &str, head: &Parts, body: Bytes) -> (response::Builder, Body) {
        let written = &mut self.bucket.write().unwrap_or_else(PoisonError::into_inner).written;
        let current = written.get(key).map(etag);
        if header(head, "x-amz-copy-source").or(header(head, "x-amz-trailer")).is_some() {
            return error(501, "NotImplemented");
        } else if header(head, "if-match").is_some_and(|it| Some(it) != current.as_deref())
            || (header(head, "if-none-match").is_some() && current.is_some())
        {
            return error(412, "PreconditionFailed");
        } else if head.method == Method::DELETE {
            written.remove(key);
            return (status(204), Body::default());
        }
        let version = self.versions.fetch_add(1, Relaxed);
        let object = Object { version, length: body.len(), written: Some(body) };
        let reply = status(200).header("etag", etag(&object));
        written.insert(key.to_owned(), object);
        (reply, Body::default())
    }

    /// Returns a page of ListObjectsV2. Its token is the least key that may follow.
    fn list(&self, query: &HashMap<String, String>) -> String {
        let value = |name: &str| query.get(name).map_or("", String::as_str);
        let prefix = value("prefix");
        let delimiter = value("delimiter");
        let after = format!("{}\u{1}", value("start-after"));
        let mut from = prefix.max(value("continuation-token")).max(&after).to_owned();
        let bucket = self.bucket.read().unwrap_or_else(PoisonError::into_inner);
        let mut objects = bucket.objects_from(&from);
        let mut rows = String::new();
        let mut left = value("max-keys").parse().unwrap_or(PAGE_MAX).min(PAGE_MAX);
        while let Some((key, object)) = objects.next().filter(|it| it.0.starts_with(prefix)) {
            if left == 0 {
                _ = write!(rows, "<IsTruncated>true</IsTruncated>");
                _ = write!(rows, "<NextContinuationToken>{key}</NextContinuationToken>");
                break;
            }
            left -= 1;
            if let Some(at) = key[prefix.len()..].find(delimiter).filter(|_| !delimiter.is_empty())
            {
                let group = &key[..prefix.len() + at + delimiter.len()];
                _ = write!(rows, "<CommonPrefixes><Prefix>{group}</Prefix></CommonPrefixes>");
                from = format!("{group}{}", char::MAX);
                objects = bucket.objects_from(&from);
                continue;
            }
            let etag = etag(&object);
            let length = object.length;
            let modified = MODIFIED[1];
            _ = write!(rows, "<Contents><Key>{key}</Key><LastModified>{modified}</LastModified>");
            _ = write!(rows, "<ETag>{etag}</ETag><Size>{length}</Size></Contents>");
        }
        format!("<ListBucketResult>{rows}</ListBucketResult>")
    }
}

fn etag(object: &Object) -> String {
    format!("\"{:032x}\"", object.version)
}

fn header<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    head.headers.get(name)?.to_str().ok()
}

fn status(code: u16) -> response::Builder {
    Response::builder().status(code)
}

fn error(code: u16, name: &str) -> (response::Builder, Body) {
    (status(code), whole(format!("<Error><Code>{name}</Code></Error>")))
}

fn whole(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).boxed_unsync()
}
