// SPDX-License-Identifier: Apache-2.0
//! Whether the store lets Larder write, so that a program hears of it when it opens a file and not
//! when it has written it.
//!
//! S3 has no such question. But who may begin an upload in parts may write, and nothing comes of
//! one that is given up. That is done for the first file of a mount. A refusal that comes
//! later, since a store may allow one directory and not the other, holds for that directory for a
//! while.

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::{StreamExt, stream};
use http::{HeaderMap, Method, StatusCode};
use larder_client::write::{Effect, ForwardReply, ForwardRequest};
use larder_core::{Error, ErrorKind, Path, Result};

use crate::{program::asker, tree::Tree};

/// Who opens a file waits so long at most.
const ANSWER_WAIT_MAX: Duration = Duration::from_millis(500);
/// An answer that names an upload is shorter.
const ANSWER_MAX: usize = 64 << 10;

impl Tree {
    /// # Errors
    /// `Denied` where the store would refuse what is written to `file` in `directory`.
    pub(super) async fn may_write(self: &Arc<Self>, directory: &Path, file: &Path) -> Result<()> {
        let now = self.namespace.filesystem().clock().elapsed();
        if self.rights.is_denied(directory, now) {
            return Err(denied(file));
        }
        if self.rights.is_proven(&file.mount) {
            return Ok(());
        }
        let (tree, asked) = (Arc::clone(self), file.clone());
        let asking = tokio::spawn(async move { tree.begin_upload(&asked).await });
        let answer = tokio::select! {
            answer = asking => answer.ok(),
            () = self.namespace.filesystem().clock().sleep(ANSWER_WAIT_MAX) => None,
        };
        // Any other outcome is left to the writing itself.
        if matches!(answer, Some(Ok(StatusCode::FORBIDDEN))) {
            self.rights.deny(directory, now);
            return Err(denied(file));
        }
        self.rights.prove(&file.mount);
        Ok(())
    }

    /// Remembers what came of writing to a file, if it says something about rights.
    pub(crate) fn note_outcome(&self, file: &Path, outcome: &Result<()>) {
        if outcome.as_ref().is_err_and(|error| error.kind() == ErrorKind::Denied) {
            let now = self.namespace.filesystem().clock().elapsed();
            self.rights.deny(&above(file), now);
        }
    }

    /// Begins an upload and gives it up; answers what the store said to the beginning.
    async fn begin_upload(self: &Arc<Self>, file: &Path) -> Result<StatusCode> {
        let begun = self.ask(file, Method::POST, vec![("uploads".into(), String::new())]).await?;
        let status = begun.status;
        if let Some(upload) = upload_in(begun).await {
            let (tree, file) = (Arc::clone(self), file.clone());
            // Some stores take seconds for it, and nobody need wait.
            tokio::spawn(async move {
                let query = vec![("uploadId".into(), upload)];
                if let Err(error) = tree.ask(&file, Method::DELETE, query).await {
                    tracing::debug!(%file, %error, "an upload of nothing was left at the store");
                }
            });
        }
        Ok(status)
    }

    async fn ask(
        &self,
        file: &Path,
        method: Method,
        query: Vec<(String, String)>,
    ) -> Result<ForwardReply> {
        let filesystem = self.namespace.filesystem();
        let prefix = filesystem.mount(&file.mount)?.bucket.map(|bucket| bucket.prefix);
        let request = ForwardRequest {
            mount: file.mount.clone(),
            name: Some(prefix.unwrap_or_default() + file.key.as_str()),
            method,
            query,
            headers: HeaderMap::new(),
            length: 0,
            body: stream::empty().boxed(),
            trailer: None,
            signer: None,
            effect: Effect::None,
        };
        filesystem.forward(&asker(), request).await
    }
}

/// The upload that an answer names.
async fn upload_in(reply: ForwardReply) -> Option<String> {
    let mut answer = BytesMut::new();
    let mut body = reply.body;
    while let Some(Ok::<Bytes, _>(chunk)) = body.next().await {
        answer.extend_from_slice(&chunk);
        if answer.len() > ANSWER_MAX {
            return None;
        }
    }
    let text = std::str::from_utf8(&answer).ok()?;
    let (_, rest) = text.split_once("<UploadId>")?;
    let (upload, _) = rest.split_once("</UploadId>")?;
    Some(upload.to_owned())
}

/// The directory in which a file lies.
pub(super) fn above(file: &Path) -> Path {
    let end = file.key.as_str().rfind('/').map_or(0, |slash| slash + 1);
    let key = larder_core::Key::new(&file.key.as_str()[..end]);
    Path::new(file.mount.clone(), key.expect("a part of a legal key that ends at a slash"))
}

fn denied(file: &Path) -> Error {
    Error::denied(format!(
        "the store does not let Larder write {file}; give its credentials the right to put objects"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_lies_in_its_directory() {
        assert_eq!(above(&"/lake/a/b/c".parse().expect("legal")).key.as_str(), "a/b/");
    }
}
