// SPDX-License-Identifier: Apache-2.0
//! Verifies that the uploads in a store's listing belong to the listed bucket.
//!
//! MinIO answers a ListMultipartUploads without a prefix with the uploads of all its buckets, and
//! an entry does not name its bucket. So for any store but Amazon S3, each entry of such a listing
//! is looked up in the bucket, and shown only if it is there.

use futures::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, Method, StatusCode};
use larder_client::{
    Grant,
    write::{Effect, ForwardReply, ForwardRequest},
};
use larder_core::{Error, ErrorKind, MountName, Result};
use larder_xml::Element;

use super::{
    reply::collect,
    view::{decode_name, entry_name},
};
use crate::state::S3State;

/// Entries that are looked up at once.
const LOOKUPS_MAX: usize = 16;

/// The bucket whose uploads a caller lists.
pub(super) struct ListedBucket<'a> {
    pub(super) state: &'a S3State,
    pub(super) caller: &'a Grant,
    pub(super) mount: MountName,
}

impl ListedBucket<'_> {
    /// Removes the entries of other buckets from a listing. Any other reply is left as it is.
    pub(super) async fn retain_own(&self, reply: ForwardReply) -> Result<ForwardReply> {
        let mut document = collect(reply.body).await?;
        if let Ok(mut root) = Element::parse(&document)
            && reply.status.is_success()
        {
            self.remove_foreign(&mut root).await?;
            document = root.to_document().into();
        }
        Ok(ForwardReply { body: stream::iter([Ok(document.into())]).boxed(), ..reply })
    }

    async fn remove_foreign(&self, root: &mut Element) -> Result<()> {
        let is_encoded = root.text("EncodingType") == Some("url");
        let count = root.children.len();
        let lookups = stream::iter(std::mem::take(&mut root.children)).map(|it| async move {
            Ok::<_, Error>(self.has(&it, is_encoded).await?.then_some(it))
        });
        let kept: Vec<_> = lookups.buffered(LOOKUPS_MAX).try_collect().await?;
        root.children = kept.into_iter().flatten().collect();
        if root.children.len() == count {
            return Ok(());
        }
        // The store's markers may name a removed entry, so continue after the last one left.
        root.children.retain(|it| !it.name.starts_with("Next"));
        if root.text("IsTruncated") == Some("true") {
            let last = root.all("Upload").last().ok_or_else(|| {
                Error::unsupported("the store lists the uploads of other buckets; send a prefix")
            })?;
            let markers = [("NextKeyMarker", "Key"), ("NextUploadIdMarker", "UploadId")];
            let markers =
                markers.map(|(to, it)| Element::new(to, last.text(it).unwrap_or_default()));
            root.children.extend(markers);
        }
        Ok(())
    }

    /// Returns whether the bucket has an entry of the listing; true for any other element.
    async fn has(&self, entry: &Element, is_encoded: bool) -> Result<bool> {
        let name = decode_name(&entry_name(entry).unwrap_or_default(), is_encoded).into_owned();
        let (key, query) = match entry.name.as_str() {
            "Upload" | "CommonPrefixes" if name.is_empty() => return Ok(false),
            "Upload" => match entry.text("UploadId").filter(|it| !it.trim().is_empty()) {
                Some(id) => (Some(name.clone()), vec![("max-parts", "1"), ("uploadId", id)]),
                None => return Ok(false),
            },
            "CommonPrefixes" => {
                (None, vec![("max-uploads", "1"), ("prefix", &name), ("uploads", "")])
            }
            _ => return Ok(true),
        };
        let is_upload = key.is_some();
        let Some(found) = self.get(key, &query).await? else { return Ok(false) };
        Ok(if is_upload {
            found.name == "ListPartsResult"
        } else {
            found.child("Upload").is_some()
        })
    }

    /// Returns a document from the bucket, or `None` if the bucket has nothing of that name.
    async fn get(&self, name: Option<String>, query: &[(&str, &str)]) -> Result<Option<Element>> {
        let request = ForwardRequest {
            mount: self.mount.clone(),
            name,
            method: Method::GET,
            query: query.iter().map(|(name, it)| ((*name).to_owned(), (*it).to_owned())).collect(),
            headers: HeaderMap::new(),
            length: 0,
            body: stream::empty().boxed(),
            trailer: None,
            effect: Effect::None,
            signer: None,
        };
        let reply = match self.state.filesystem.writer().forward(self.caller, request).await {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Invalid) => {
                return Ok(None);
            }
            reply => reply?,
        };
        let document = collect(reply.body).await?;
        match reply.status {
            StatusCode::OK => Ok(Element::parse(&document).ok()),
            StatusCode::NOT_FOUND | StatusCode::BAD_REQUEST => Ok(None),
            StatusCode::FORBIDDEN => Err(Error::denied(
                "the store denied ListParts, which shows that an upload belongs to this bucket; \
                 give the mount's credentials s3:ListMultipartUploadParts, or send a prefix",
            )),
            status => Err(Error::unavailable(format!(
                "failed to verify a listed upload: the store responded with {status}; try again"
            ))),
        }
    }
}
