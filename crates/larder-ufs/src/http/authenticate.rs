// SPDX-License-Identifier: Apache-2.0
//! Signs a request, and repeats it once if the store rejects credentials that have been replaced.
//!
//! Every store that caches credentials sends all its requests through [`send_authenticated`]. (HDFS
//! and the Hugging Face Hub read theirs for each request.) Repeating is safe for any method,
//! because the store has not executed a request that it rejected.
//!
//! Credentials in a file carry no expiry, so a rejection is often the first sign of a rotation. A
//! large body can be sent only once, so the files are checked before it leaves.

use std::sync::Arc;

use http::{Request, Response, StatusCode, request::Parts};
use hyper::body::Body;
use larder_core::{Clock, Error, Result};

use super::credentials::{CredentialCache, Renewal, Secret};
use super::{
    OutgoingBody,
    replay::{REPLAY_MAX, ReplayableBody},
};

/// The statuses that outdated credentials can cause. S3 reports an expired token with 400, and the
/// response to a HEAD has no code that tells it from any other bad request.
const SUSPECT: [StatusCode; 3] =
    [StatusCode::BAD_REQUEST, StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN];

/// How the requests to one store are signed.
pub(crate) trait Authenticator: Sync {
    type Credential: Secret;

    /// Returns the credentials, unless requests are anonymous or have keys of their own.
    fn cache(&self) -> Option<&Arc<CredentialCache<Self::Credential>>>;

    /// Signs a request with a credential from that cache, which it returns.
    fn sign(
        &self,
        head: &mut Parts,
    ) -> impl Future<Output = Result<Option<Arc<Self::Credential>>>> + Send;
}

/// Which of the two possible sends of a request this is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Attempt {
    First,
    Repeated,
}

/// Signs `request`, passes it to `send`, and returns the response regardless of its status.
///
/// # Errors
/// The errors of signing and sending. `Unavailable` if the request needs the new credentials, but
/// its body cannot be sent again.
pub(crate) async fn send_authenticated<B, F: Future<Output = Result<Response<B>>>>(
    credentials: &impl Authenticator,
    clock: &Clock,
    request: Request<OutgoingBody>,
    send: impl Fn(Request<OutgoingBody>, Attempt) -> F,
) -> Result<Response<B>> {
    let (head, body) = request.into_parts();
    let cache = credentials.cache();
    if let Some(cache) = cache.filter(|_| body.size_hint().lower() > REPLAY_MAX) {
        Box::pin(cache.reload_if_rotated()).await;
    }
    let (replayable, mut body) = ReplayableBody::new(body);
    let mut attempt = Attempt::First;
    loop {
        let mut signed = head.clone();
        let used = credentials.sign(&mut signed).await?;
        let reply = send(Request::from_parts(signed, body), attempt).await?;
        let status = reply.status();
        if attempt == Attempt::Repeated
            && !SUSPECT.contains(&status)
            && let Some(cache) = cache
        {
            cache.confirm_renewal();
        }
        if status.is_success() {
            return Ok(reply);
        }
        replayable.pause(clock);
        let is_suspect = attempt == Attempt::First && SUSPECT.contains(&status);
        let Some((cache, used)) = cache.zip(used).filter(|_| is_suspect) else { return Ok(reply) };
        let renewal = Box::pin(cache.renew(&used, status)).await;
        attempt = Attempt::Repeated;
        body = match (renewal != Renewal::Unchanged).then(|| replayable.replay()).flatten() {
            Some(body) => body,
            None if renewal == Renewal::Replaced => {
                return Err(Error::unavailable(format!(
                    "the store rejected an upload ({status}) whose credentials have been renewed \
                     since; try again"
                )));
            }
            None => return Ok(reply),
        };
    }
}
