// SPDX-License-Identifier: Apache-2.0
//! Requests for the directories that are no objects: buckets other than mounts, and mount points.
//!
//! Such a bucket is created and removed as a directory's marker. None of these requests is
//! forwarded, because to the store it would concern the mount's whole bucket.

use futures::{StreamExt, stream};
use http::{HeaderValue, StatusCode, header};
use larder_client::{
    Caller, Grant,
    message::{ListPage, ListRequest, ListStart},
    mount_point_marker,
    write::WriteRequest,
};
use larder_core::{Attributes, MountName, MountPoints, Path};

use crate::{
    error::ErrorReply,
    operation::Operation,
    state::{Reply, S3State},
    target::{ROOT_BUCKET, directory_of},
};

impl S3State {
    /// Returns whether `bucket` is a directory that is not a mount, or would be one.
    pub(crate) fn is_directory_bucket(&self, bucket: &str) -> bool {
        let is_directory = |points: &MountPoints| {
            let name = directory_of(points, bucket).ok()?;
            let may_exist = points.has_root() || !points.below(&name.directory()).is_empty();
            Some(may_exist && (name.is_root() || !points.contains(&name)))
        };
        self.filesystem.nested_mount_points().and_then(|it| is_directory(&it)).unwrap_or(false)
    }

    /// Fails with `NoSuchBucket` if `bucket` would be a directory, and there is none.
    pub(crate) async fn check_directory_bucket(&self, bucket: &str) -> Result<(), ErrorReply> {
        if !self.is_directory_bucket(bucket) || bucket == ROOT_BUCKET {
            return Ok(());
        }
        match Box::pin(self.first_names(bucket)).await?.last() {
            Some(_) => Ok(()),
            None => Err(ErrorReply::no_such_bucket(bucket)),
        }
    }

    /// Returns the top-level directories of the mount at `/`, and the mounts among them.
    pub(crate) async fn top_directories(&self) -> Result<Vec<String>, ErrorReply> {
        let root = larder_client::directory::root(MountName::root());
        let mut request = ListRequest::for_directory(&root, ListStart::Beginning);
        let mut names = Vec::new();
        loop {
            let current = ListRequest { current: true, ..request.clone() };
            let page = self.filesystem.list_across(&Caller::larder(), current).await?.page;
            let directories = page.prefixes.iter().filter_map(|it| it.strip_suffix('/'));
            names.extend(directories.filter(|it| self.is_bucket_name(it)).map(str::to_owned));
            let Some(token) = page.next.clone() else { return Ok(names) };
            request.start = ListStart::Token(token);
        }
    }

    /// Creates or removes a bucket that is a directory.
    pub(crate) async fn change_directory_bucket(
        &self,
        grant: &Grant,
        operation: Operation,
        bucket: &str,
    ) -> Result<Reply, ErrorReply> {
        let marker = self.path_of(bucket, "")?;
        let first = self.first_names(bucket).await?;
        let grant = &Grant::deferred(Caller::clone(grant));
        if operation == Operation::CreateBucket {
            if first.last().is_none() && bucket != ROOT_BUCKET {
                self.filesystem.write(grant, empty_object(marker)).await?;
            }
            return Ok(reply(StatusCode::OK));
        }
        let own = marker.to_string();
        match first.last() {
            None => Err(ErrorReply::no_such_bucket(bucket)),
            Some(name) if name == &own[1..] => {
                self.filesystem.remove(grant, marker).await?;
                Ok(reply(StatusCode::NO_CONTENT))
            }
            Some(_) => {
                let message = "The bucket you tried to delete is not empty";
                Err(ErrorReply::new(StatusCode::CONFLICT, "BucketNotEmpty", message))
            }
        }
    }

    /// Returns the first two names in a bucket's directory, its marker included, relative to `/`.
    async fn first_names(&self, bucket: &str) -> Result<std::sync::Arc<ListPage>, ErrorReply> {
        let directory = directory_of(&self.filesystem.mount_points(), bucket)?.directory();
        let request = ListRequest {
            mount: MountName::root(),
            prefix: directory[1..].to_owned(),
            delimiter: Some("/".to_owned()),
            start: ListStart::Beginning,
            max: 2,
            current: true,
            now: false,
        };
        Ok(self.filesystem.list_across(&Caller::larder(), request).await?.page)
    }
}

/// Answers a request for the marker of a mount point. The directory stays whatever is done to it,
/// as one with files does.
pub(crate) fn mount_point(operation: Operation, has_body: bool) -> Result<Reply, ErrorReply> {
    let mut reply = match operation {
        Operation::GetObject | Operation::HeadObject => reply(StatusCode::OK),
        Operation::PutObject if !has_body => reply(StatusCode::OK),
        Operation::DeleteObject => return Ok(reply(StatusCode::NO_CONTENT)),
        _ => {
            let message = "The key is a mount point; name a file in it";
            return Err(ErrorReply::new(StatusCode::CONFLICT, "OperationAborted", message));
        }
    };
    let headers = reply.headers_mut();
    headers.extend(mount_point_marker().version.to_etag().parse().map(|it| (header::ETAG, it)));
    headers.insert(header::CONTENT_LENGTH, 0.into());
    headers.insert(header::LAST_MODIFIED, HeaderValue::from_static(EPOCH));
    Ok(reply)
}

/// The time of a mount point's marker.
const EPOCH: &str = "Thu, 01 Jan 1970 00:00:00 GMT";

fn empty_object(path: Path) -> WriteRequest {
    let body = stream::empty().boxed();
    let attributes = Attributes::default();
    WriteRequest { path, length: 0, body, attributes, only_if: None, is_bulk: false }
}

fn reply(status: StatusCode) -> Reply {
    let mut reply = Reply::new(s3s::Body::empty());
    *reply.status_mut() = status;
    reply
}
