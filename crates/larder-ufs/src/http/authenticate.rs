// SPDX-License-Identifier: Apache-2.0
//! Signs a request, and repeats it once if the store rejects credentials that have been replaced.
//!
//! Every store that caches credentials sends all its requests through [`send_authenticated`]. (HDFS
//! and the Hugging Face Hub read theirs for each request.) Repeating is safe for any method,
//! because the store has not executed a request that it rejected.
//!
//! Credentials in a file carry no expiry, so a rejection is often the first sign of a rotation. A
//! large body can be sent only once, so the files are checked before it leaves.

use std::{os::unix::fs::MetadataExt, path::PathBuf, time::Duration};

use http::{Request, Response, StatusCode, request::Parts};
use hyper::body::Body;
use larder_core::{Clock, Error, Result};
use tokio::time::timeout;

use super::{
    OutgoingBody,
    replay::{REPLAY_MAX, ReplayableBody},
};

/// How long to wait for the metadata of a credentials file, whose file system may hang.
const STAT_TIMEOUT: Duration = Duration::from_secs(1);

/// The cached credentials of a store.
pub(crate) trait Authenticator: Sync {
    /// Identifies the credentials that signed a request.
    type Identity: Send + Sync;

    /// Signs a request. Returns `None` if its credentials cannot be reloaded.
    fn sign(&self, head: &mut Parts)
    -> impl Future<Output = Result<Option<Self::Identity>>> + Send;

    /// Reloads the credentials if their files have changed since they were loaded.
    fn reload_if_rotated(&self) -> impl Future<Output = ()> + Send;

    /// Reloads the credentials if they may be the cause of `rejection`. Returns whether a request
    /// that is signed now may succeed.
    fn renew(&self, rejection: Rejection<Self::Identity>) -> impl Future<Output = bool> + Send;
}

/// A response with a client error.
pub(crate) struct Rejection<I> {
    pub(crate) status: StatusCode,
    /// The credentials that signed the request.
    pub(crate) identity: I,
    pub(crate) has_body: bool,
}

/// Which of the two possible sends of a request this is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Attempt {
    First,
    Repeated,
}

/// The inode, length and change time of each credentials file. A rotation changes them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FileStamps(Vec<Option<(u64, u64, i64, i64)>>);

impl FileStamps {
    pub(crate) async fn read(files: &[PathBuf]) -> Self {
        let mut stamps = Vec::new();
        for file in files {
            let found = timeout(STAT_TIMEOUT, tokio::fs::metadata(file)).await;
            let found = found.ok().and_then(Result::ok);
            stamps.push(found.map(|it| (it.ino(), it.len(), it.ctime(), it.ctime_nsec())));
        }
        Self(stamps)
    }
}

/// Signs `request`, passes it to `send`, and returns the response regardless of its status.
///
/// # Errors
/// The errors of signing and sending. `Unavailable` if the request needs the new credentials, but
/// its body cannot be sent again.
pub(crate) async fn send_authenticated<B, F: Future<Output = Result<Response<B>>>>(
    (credentials, clock): (&impl Authenticator, &Clock),
    request: Request<OutgoingBody>,
    send: impl Fn(Request<OutgoingBody>, Attempt) -> F,
) -> Result<Response<B>> {
    let (head, body) = request.into_parts();
    let length = body.size_hint().lower();
    if length > REPLAY_MAX {
        Box::pin(credentials.reload_if_rotated()).await;
    }
    let (replayable, mut body) = ReplayableBody::new(body);
    let mut attempt = Attempt::First;
    loop {
        let mut signed = head.clone();
        let identity = credentials.sign(&mut signed).await?;
        let reply = send(Request::from_parts(signed, body), attempt).await?;
        let status = reply.status();
        if status.is_success() {
            return Ok(reply);
        }
        replayable.pause(clock);
        let identity = identity.filter(|_| attempt == Attempt::First && status.is_client_error());
        let Some(identity) = identity else { return Ok(reply) };
        let rejection = Rejection { status, identity, has_body: length > 0 };
        if !Box::pin(credentials.renew(rejection)).await {
            return Ok(reply);
        }
        attempt = Attempt::Repeated;
        body = replayable.replay().ok_or_else(|| {
            Error::unavailable(format!(
                "the store rejected an upload ({status}) whose credentials have been renewed \
                 since; try again"
            ))
        })?;
    }
}
