// SPDX-License-Identifier: Apache-2.0
//! Lists directories in a storage account that has no hierarchical namespace.
//!
//! In such an account, blobfuse, AzCopy and Hadoop's WASB represent the directory `a` with a
//! *folder blob*: an empty blob named `a` with the metadata `hdi_isfolder=true`.
//!
//! Larder presents a folder blob as the directory marker `a/`. The marker sorts later than the blob
//! (`a`, `a.txt`, `a/`), so it may belong on a later page. No state is kept between pages for such
//! deferred markers: the name of the folder blob is always a prefix of the key that the next page
//! starts after, so the blob can be looked up again.

use futures::future::{try_join, try_join_all};
use larder_core::{Error, FileStatus, Result};

use super::store::Azure;
use crate::{ListRequest, ListStart, adapter::AdapterPage};

/// The prefix of a continuation token that encodes a [`Position`]. Any other token is Azure's own
/// continuation token (`NextMarker`).
const POSITION: &str = "position:";
/// Maximum number of folder blob lookups per page.
const LOOKUPS_MAX: usize = 16;

/// A position in a listing: Azure's continuation token, and the key up to which the listing is
/// complete.
type Position = (Option<String>, Option<String>);

impl Azure {
    pub(super) async fn flat_page(&self, request: &ListRequest) -> Result<AdapterPage> {
        let (marker, after) = position(&request.start)?;
        let start = (marker.clone().map(ListStart::Token))
            .or(after.clone().map(ListStart::After))
            .unwrap_or_default();
        let pending = match &after {
            None if marker.is_some() => Vec::new(),
            after => pending_markers(after.as_deref().unwrap_or_default(), &request.prefix),
        };
        let lookups = pending.into_iter().map(|name| async move {
            let status = self.folder_blob(&name).await?;
            Ok::<_, Error>(status.map(|status| (name, Some(status))))
        });
        let own = ListRequest { start, ..request.clone() };
        let ((page, last_blob), folders) = try_join(self.page(&own), try_join_all(lookups)).await?;

        let items = page.items.into_iter().chain(folders.into_iter().flatten());
        let mut items: Vec<_> =
            items.map(|(name, status)| apply_delimiter(name, status, request)).collect();
        items.retain(|(name, _)| Some(name) > after.as_ref());
        items.sort_by(|(one, _), (other, _)| one.cmp(other));
        items.dedup_by(|(one, _), (other, _)| one == other);

        // `reached` is the key up to which Azure has listed all blobs. Entries that sort after it
        // are deferred to the next page.
        let is_ahead = after > last_blob;
        let reached = after.max(last_blob).unwrap_or_default().max(request.prefix.clone());
        let found = items.len();
        items.retain(|(name, _)| page.next.is_none() || *name <= reached);
        let next = if items.len() > request.max as usize {
            items.truncate(request.max as usize);
            Some(token(marker.as_deref(), items.last().map(|(name, _)| name.as_str())))
        } else if is_ahead || items.len() < found {
            page.next.map(|marker| token(Some(&marker), Some(&reached)))
        } else {
            page.next
        };
        Ok(AdapterPage { items, next })
    }
}

fn position(start: &ListStart) -> Result<Position> {
    match start {
        ListStart::Beginning => Ok((None, None)),
        ListStart::After(name) => Ok((None, Some(name.clone()))),
        ListStart::Token(token) => match token.strip_prefix(POSITION) {
            Some(position) => serde_json::from_str(position)
                .map_err(|_| Error::invalid("invalid continuation token")),
            None => Ok((Some(token.clone()), None)),
        },
    }
}

fn token(marker: Option<&str>, after: Option<&str>) -> String {
    format!("{POSITION}{}", serde_json::json!([marker, after]))
}

/// Returns the candidate directory markers that sort after the key `after` although their folder
/// blobs do not. A listing that starts after that key misses those blobs, so each must be looked up
/// individually.
fn pending_markers(after: &str, prefix: &str) -> Vec<String> {
    let ends = after.match_indices(|c: char| c < '/').map(|(end, _)| end).chain([after.len()]);
    let markers = ends.map(|end| format!("{}/", &after[..end]));
    let own = Some(prefix.to_owned()).filter(|it| it.ends_with('/') && prefix > after);
    let pending = own.into_iter().chain(markers.filter(|it| it.starts_with(prefix)));
    pending.filter(|it| !it.contains(['\0', char::MAX])).take(LOOKUPS_MAX).collect()
}

/// Collapses an entry into a common prefix if it contains the request's delimiter.
fn apply_delimiter(
    name: String,
    status: Option<FileStatus>,
    request: &ListRequest,
) -> (String, Option<FileStatus>) {
    let end = request.delimiter.as_ref().and_then(|delimiter| {
        let at = name.strip_prefix(&request.prefix)?.find(delimiter)?;
        Some(request.prefix.len() + at + delimiter.len())
    });
    match end {
        Some(end) => (name[..end].to_owned(), None),
        None => (name, status),
    }
}
