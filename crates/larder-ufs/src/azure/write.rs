// SPDX-License-Identifier: Apache-2.0
//! Put Blob and Copy Blob.

use std::time::Duration;

use http::{HeaderMap, Method, request::Parts};
use larder_core::{Attribute, Attributes, Error, ErrorKind, FileStatus, Result, optional};

use super::{
    attributes::set_fields,
    store::{Azure, FOLDER, file_status, status},
};
use crate::{
    NewFile, WritePrecondition,
    adapter::{
        Adapter, copy_through, listing_status,
        rest::{self, Reply, set_header},
    },
    http::{OutgoingBody, UploadSource, headers},
};

/// Timeout for a copy within an account, in seconds.
const COPY_MAX: u32 = 3_600;

impl Azure {
    pub(super) fn put_request(
        &self,
        name: &str,
        query: &str,
        attributes: &Attributes,
        precondition: WritePrecondition<'_>,
    ) -> Result<Parts> {
        let mut head = rest::request_head(Method::PUT, &(self.url(name) + query))?;
        for (name, value) in rest::with_content_type(name, attributes).headers_mut() {
            value
                .iter()
                .try_for_each(|value| set_header(&mut head, &format!("x-ms-blob-{name}"), value))?;
        }
        // Metadata names must be C# identifiers.
        for (name, value) in &attributes.user {
            set_header(&mut head, &format!("x-ms-meta-{}", name.replace('-', "_")), value)?;
        }
        set_fields(&mut head, attributes)?;
        // Reject non-ASCII header values here, because the signer would panic on them.
        if let Some((name, _)) = head.headers.iter().find(|(_, value)| value.to_str().is_err()) {
            return Err(Error::invalid(format!(
                "Azure accepts only ASCII in {name}; encode the value"
            )));
        }
        match precondition {
            WritePrecondition::None => {}
            WritePrecondition::IfAbsent => set_header(&mut head, "if-none-match", "*")?,
            WritePrecondition::IfVersion(version) => {
                set_header(&mut head, "if-match", &version.to_etag())?
            }
        }
        Ok(head)
    }

    pub(super) async fn put(&self, name: &str, file: NewFile<'_>) -> Result<FileStatus> {
        let length = file.length;
        let directory = self.directory(name).await?;
        let is_new_marker =
            directory.is_none() && matches!(file.precondition, WritePrecondition::IfAbsent);
        if is_new_marker && self.folder_blob(name).await?.is_some() {
            return Err(Error::already_exists(format!("{name} already exists")));
        }
        if directory.is_some()
            && !matches!(file.precondition, WritePrecondition::IfAbsent)
            && let Some(existing) = optional(self.stat(name).await)?
        {
            // A bare marker only asks that the directory exists.
            if file.attributes.user.is_empty()
                && matches!(file.precondition, WritePrecondition::None)
            {
                return Ok(existing);
            }
            return self.update_directory(name, existing, file.attributes, file.precondition).await;
        }
        let blob = directory.unwrap_or(name);
        let mut head = self.put_request(blob, "", file.attributes, file.precondition)?;
        set_header(&mut head, "x-ms-blob-type", "BlockBlob")?;
        if directory.is_some() {
            set_header(&mut head, FOLDER, "true")?;
            set_header(&mut head, "if-none-match", "*")?;
        }
        let source = UploadSource::new(file.body, length);
        if length == 0 {
            source.expect_end().await?;
        }
        let reply = self.send(head, source.body(length), name).await?;
        Ok(self.written_status(name, length, reply).await)
    }

    /// Returns the metadata of a newly written blob, including attributes unless it has since been
    /// overwritten.
    pub(super) async fn written_status(&self, name: &str, length: u64, reply: Reply) -> FileStatus {
        let properties = reply.into_parts().0.headers;
        let etag = rest::header_str(&properties, "etag").unwrap_or_default();
        let modified = headers::modified(&properties).unwrap_or_default();
        let written = listing_status(length, etag, modified);
        let current = self.stat(name).await.ok();
        current.filter(|now| now.version == written.version).unwrap_or(written)
    }

    pub(super) async fn copy_blob(
        &self,
        from: &str,
        to: &str,
        attributes: Option<&Attributes>,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        if from.ends_with('/') {
            return copy_through(self, from, to, attributes, precondition).await;
        }
        self.validate_name(from, ErrorKind::NotFound).await?;
        let source = self.get_properties(from).await?;
        let original = file_status(from, &source)?.attributes.unwrap_or_default();
        let mut wanted = attributes.unwrap_or(&original).clone();
        for kind in [Attribute::StorageClass, Attribute::Encryption] {
            wanted.take_fields(kind, &original);
        }
        let content_type = wanted.content_type.clone().or(original.content_type.clone());
        // A server-side copy (Copy Blob) can neither change the headers nor clear the user
        // metadata, and takes no encryption scope. In those cases, download and re-upload the blob.
        let can_copy_server_side = Attributes { content_type, ..wanted.clone() }.headers_mut()
            == original.clone().headers_mut()
            && (original.user.is_empty() || !wanted.user.is_empty())
            && (from == to || !original.has(Attribute::Encryption));
        let is_in_place = from == to && can_copy_server_side;
        if original.has(Attribute::Tags) && !is_in_place {
            wanted.tags = self.get_tags(from).await?;
        }
        if !can_copy_server_side {
            return copy_through(self, from, to, Some(&wanted), precondition).await;
        }
        // Copying a blob onto itself uses Set Blob Metadata, which leaves these unchanged.
        if is_in_place {
            for kind in [Attribute::StorageClass, Attribute::Tags, Attribute::Lock] {
                wanted.remove(kind);
            }
        }
        let mut head = self.put_request(
            to,
            if from == to { "&comp=metadata" } else { "" },
            &wanted,
            precondition,
        )?;
        if from != to {
            let signed =
                self.signer.sign(rest::request_head(Method::GET, &self.url(from))?).await?;
            set_header(&mut head, "x-ms-copy-source", &signed.uri.to_string())?;
        }
        let begun = self.send(head, OutgoingBody::empty(), to).await?.into_parts().0.headers;
        for _ in 0..COPY_MAX {
            let properties = self.get_properties(to).await?;
            match rest::header_str(&properties, "x-ms-copy-status") {
                Some("pending") => self.rest.0.clock().sleep(Duration::from_secs(1)).await,
                None | Some("success") if !is_replaced(&begun, &properties) => {
                    return status(&properties);
                }
                // Another writer has already replaced the blob. Still report the version that was
                // written here.
                None | Some("success") => {
                    let etag = rest::header_str(&begun, "etag").unwrap_or_default();
                    let modified = headers::modified(&begun).unwrap_or_default();
                    return Ok(listing_status(rest::length(&source)?, etag, modified));
                }
                Some(_) => break,
            }
        }
        Err(Error::unavailable(format!("the store did not complete the copy to {to}")))
    }
}

/// Returns whether a blob's `properties` are not those of the copy that the store answered with
/// `begun`. The ETag changes when a pending copy completes, but the copy id stays.
fn is_replaced(begun: &HeaderMap, properties: &HeaderMap) -> bool {
    let is_same = |name| begun.get(name).is_some_and(|value| properties.get(name) == Some(value));
    begun.contains_key("etag") && !is_same("etag") && !is_same("x-ms-copy-id")
}
