// SPDX-License-Identifier: Apache-2.0
//! Copies from any mount to any other.

use std::sync::Arc;

use larder_core::{Error, ErrorKind, Path, Result, Status};
use larder_protocol::wire::{
    message::StatRequest,
    write::{CopyRequest, Precondition, WriteRequest},
};

use crate::{Caller, Filesystem, ReadOptions};

impl Filesystem {
    /// Moves a file: copies it, and removes just what was copied.
    ///
    /// # Errors
    /// `Invalid` when both names are of one file, `Stale` when somebody wrote it meanwhile; then it
    /// stays where it is. Else as [`Filesystem::copy_to`].
    pub async fn move_to(
        self: &Arc<Self>,
        caller: &Caller,
        from: Path,
        to: Path,
    ) -> Result<Status> {
        if self.file_id(&from)? == self.file_id(&to)? {
            return Err(Error::invalid(format!("{from} and {to} are the same file")));
        }
        let now = StatRequest { now: true, ..StatRequest::of(from.clone()) };
        let before = self.stat(caller, now.clone()).await?.status;
        let copied = self.copy_to(caller, from.clone(), to.clone()).await?;
        if self.stat(caller, now).await?.status.version != before.version {
            return Err(Error::stale(format!(
                "{from} was written while it was copied to {to}; it was not removed"
            )));
        }
        self.remove(caller, from).await?;
        Ok(copied)
    }

    /// Copies a file, attributes included. Within a mount its store does it; else the bytes come
    /// through here, as they do where a store refuses a copy.
    ///
    /// # Errors
    /// As [`Filesystem::read`] and [`Filesystem::write`].
    pub async fn copy_to(
        self: &Arc<Self>,
        caller: &Caller,
        from: Path,
        to: Path,
    ) -> Result<Status> {
        self.copy_if(caller, from, to, None).await
    }

    /// The same, if what has to be at the new place is there.
    ///
    /// # Errors
    /// Also as [`Precondition`] says.
    pub async fn copy_if(
        self: &Arc<Self>,
        caller: &Caller,
        from: Path,
        to: Path,
        only_if: Option<Precondition>,
    ) -> Result<Status> {
        if from.mount == to.mount {
            let (from, to, only_if) = (from.clone(), to.key.clone(), only_if.clone());
            let request = CopyRequest { from, to, attributes: None, only_if };
            match self.copy(caller, request).await {
                Err(error) if error.kind() == ErrorKind::Invalid => {}
                copied => return copied,
            }
        }
        let options = ReadOptions { attributes: true, ..ReadOptions::default() };
        let reading = self.read(caller, &from, options).await?;
        let status = reading.head.status.clone();
        let (length, attributes) = (status.length, status.attributes.unwrap_or_default());
        let body = reading.into_stream();
        let (path, attributes) = (to, *attributes);
        self.write(caller, WriteRequest { path, length, body, attributes, only_if, is_bulk: false })
            .await
    }
}
