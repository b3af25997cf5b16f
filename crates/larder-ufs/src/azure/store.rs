// SPDX-License-Identifier: Apache-2.0
//! The adapter for one Azure container, and its read path.

use std::sync::{Arc, OnceLock, Weak};

use http::{HeaderMap, Method, request::Parts};
use larder_async_trait::async_trait;
use larder_core::{Attributes, Error, ErrorKind, FileStatus, RangeSpec, Result, Version};
use reqsign_azure_storage::Credential;

use super::{account::Account, attributes::fields, error};
use crate::{
    Condition, ListRequest, NewFile, ReadOutcome, WritePrecondition,
    adapter::{
        Adapter, AdapterPage, DirectorySource, PartSink, SigningClient, Uploader, Walker,
        has_dot_segment, listing_status,
        rest::{self, Reply, RestClient},
        split_version,
    },
    http::{OutgoingBody, RangeRead, headers},
    missing_as_outage,
    multipart::needs_multipart,
};

/// The first API version that supports `startFrom` in listings.
const API_VERSION: &str = "2026-02-06";
/// The metadata header that marks a blob as a directory.
pub(super) const FOLDER: &str = "x-ms-meta-hdi_isfolder";

pub(crate) struct Azure {
    pub(super) rest: RestClient,
    pub(super) signer: SigningClient<Credential>,
    /// The URL of the container.
    pub(super) container: String,
    /// Whether the account has a hierarchical namespace; set once a listing reveals it.
    pub(super) has_hierarchy: OnceLock<bool>,
    pub(super) walker: Walker,
    pub(super) uploader: Uploader,
    /// For the uploads that outlive a call.
    pub(super) this: Weak<Self>,
}

impl Azure {
    pub(crate) fn new(
        rest: RestClient,
        account: Account,
        container: &str,
        uploader: Uploader,
    ) -> Arc<Self> {
        let container = format!("{}/{container}", account.endpoint);
        let signer = account.into_signer(&rest);
        Arc::new_cyclic(|this| Self {
            signer,
            rest,
            container,
            has_hierarchy: OnceLock::new(),
            walker: Walker::default(),
            uploader,
            this: this.clone(),
        })
    }

    /// Returns the URL of a blob. More parameters can be appended as `&name=value`.
    pub(super) fn url(&self, name: &str) -> String {
        let (name, version) = split_version(name);
        let query = rest::query(&[("versionid", version)]);
        format!("{}/{}?{query}", self.container, rest::encode_path(name))
    }

    /// Like [`Self::url`], at the endpoint of the Data Lake API.
    pub(super) fn dfs_url(&self, name: &str) -> String {
        self.url(name).replacen(".blob.", ".dfs.", 1)
    }

    /// Sends a request and returns the reply, whatever its status.
    pub(super) async fn exchange(&self, mut head: Parts, body: OutgoingBody) -> Result<Reply> {
        rest::set_header(&mut head, "x-ms-version", API_VERSION)?;
        self.signer.send(head, body).await
    }

    fn display_url(&self, name: &str) -> String {
        format!("{}/{name}", self.container)
    }

    /// Fails if the response has an Azure error code that is more specific than its status.
    fn check_error_code(&self, reply: Reply, name: &str) -> Result<Reply> {
        if !name.is_empty() && error::code(&reply) == Some("ContainerNotFound") {
            return Err(Error::unavailable(format!("{} does not exist", self.container)));
        }
        error::error(&reply, &self.display_url(name)).map_or(Ok(reply), Err)
    }

    /// Returns the response if it is successful, or else converts it to an error.
    pub(super) async fn check_response(&self, reply: Reply, name: &str) -> Result<Reply> {
        self.rest.check_status(self.check_error_code(reply, name)?, &self.display_url(name)).await
    }

    pub(super) async fn send(&self, head: Parts, body: OutgoingBody, name: &str) -> Result<Reply> {
        self.check_response(self.exchange(head, body).await?, name).await
    }

    pub(super) async fn get_properties(&self, name: &str) -> Result<HeaderMap> {
        let head = rest::request_head(Method::HEAD, &self.url(name))?;
        Ok(self.send(head, OutgoingBody::empty(), name).await?.into_parts().0.headers)
    }

    /// Rejects a name that Azure would normalize to a different one, which would read or overwrite
    /// the wrong file.
    pub(super) async fn validate_name(&self, name: &str, kind: ErrorKind) -> Result<()> {
        let name = split_version(name).0;
        let change = if name.contains('\\') {
            "turns `\\` into `/`"
        } else if name.split('/').any(|part| part.ends_with('.')) {
            "strips a trailing dot from a path segment"
        } else if (name.starts_with('/') || name.contains("//"))
            && self.is_hierarchical().await.map_err(missing_as_outage)?
        {
            "removes empty path segments"
        } else {
            return Ok(());
        };
        Err(Error::new(kind, format!("Azure cannot store the name {name:?}, because it {change}")))
    }

    /// Returns `name` without its trailing slash if it is a directory marker and the account has a
    /// hierarchical namespace.
    pub(super) async fn directory<'a>(&self, name: &'a str) -> Result<Option<&'a str>> {
        let Some(bare) = name.strip_suffix('/') else { return Ok(None) };
        Ok(self.is_hierarchical().await.map_err(missing_as_outage)?.then_some(bare))
    }

    /// Returns the metadata of the folder blob that represents `marker` in a flat account, if there
    /// is one.
    pub(super) async fn folder_blob(&self, marker: &str) -> Result<Option<FileStatus>> {
        let bare = marker.strip_suffix('/').filter(|it| !it.is_empty() && !it.ends_with('/'));
        let Some(bare) = bare else { return Ok(None) };
        if has_dot_segment(bare) || self.validate_name(bare, ErrorKind::NotFound).await.is_err() {
            return Ok(None);
        }
        match self.marker(marker).await {
            // Treat these errors as "no folder blob": the credentials may allow only listing, or
            // the name may be invalid for a blob.
            Err(error) if matches!(error.kind(), ErrorKind::Denied | ErrorKind::Invalid) => {
                Ok(None)
            }
            found => found,
        }
    }

    async fn read_blob(&self, name: &str, request: RangeRead<'_>) -> Result<ReadOutcome> {
        // Azure does not support suffix ranges.
        let span = match request.span {
            RangeSpec::Last(count) => {
                RangeSpec::From(self.stat(name).await?.length.saturating_sub(count))
            }
            span => span,
        };
        let mut head = rest::range_request(&self.url(name), &RangeRead { span, ..request })?;
        match request.condition {
            Condition::Match(it) => rest::set_header(&mut head, "if-match", &it.to_etag())?,
            Condition::NoneMatch(it) => {
                rest::set_header(&mut head, "if-none-match", &it.to_etag())?
            }
            Condition::None => {}
        }
        let reply =
            self.check_error_code(self.exchange(head, OutgoingBody::empty()).await?, name)?;
        self.rest
            .read_outcome(
                reply,
                request,
                |properties| file_status(name, properties),
                self.stat(name),
            )
            .await
    }

    async fn delete_blob(&self, name: &str, version: Option<&Version>) -> Result<()> {
        let mut head = rest::request_head(Method::DELETE, &self.url(name))?;
        if let Some(version) = version {
            rest::set_header(&mut head, "if-match", &version.to_etag())?;
        }
        self.send(head, OutgoingBody::empty(), name).await.map(drop)
    }
}

pub(super) fn is_directory(properties: &HeaderMap) -> bool {
    let is_folder_blob = rest::header_str(properties, FOLDER)
        .is_some_and(|it| it.eq_ignore_ascii_case("true"))
        && rest::length(properties).is_ok_and(|length| length == 0);
    is_folder_blob || rest::header_str(properties, "x-ms-resource-type") == Some("directory")
}

pub(super) fn status(properties: &HeaderMap) -> Result<FileStatus> {
    let tag =
        rest::header_str(properties, "etag").ok_or_else(|| rest::invalid_response("no ETag"))?;
    let version_id = rest::header_str(properties, "x-ms-version-id").map(str::to_owned);
    let common = rest::attributes(properties, "x-ms-meta-");
    let attributes =
        Some(Box::new(Attributes { version_id, passed_on: fields(properties), ..common }));
    let modified = headers::modified(properties).unwrap_or_default();
    Ok(FileStatus { attributes, ..listing_status(rest::length(properties)?, tag, modified) })
}

/// Parses the metadata of the blob `name`; fails with `NotFound` if it represents the directory
/// `name/`.
pub(super) fn file_status(name: &str, properties: &HeaderMap) -> Result<FileStatus> {
    if is_directory(properties) && !split_version(name).0.ends_with('/') {
        return Err(Error::not_found("the path is a directory"));
    }
    status(properties)
}

#[async_trait]
impl Adapter for Azure {
    async fn stat(&self, name: &str) -> Result<FileStatus> {
        self.validate_name(name, ErrorKind::NotFound).await?;
        match self.directory(name).await? {
            Some(_) => {
                self.marker(name).await?.ok_or_else(|| Error::not_found("no such directory"))
            }
            None => match self.get_properties(name).await {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    self.folder_blob(name).await?.ok_or(error)
                }
                properties => file_status(name, &properties?),
            },
        }
    }

    async fn read(&self, name: &str, request: RangeRead<'_>) -> Result<ReadOutcome> {
        self.validate_name(name, ErrorKind::NotFound).await?;
        if self.directory(name).await?.is_some() {
            return request.outcome_for_empty_file(self.stat(name).await?);
        }
        match self.read_blob(name, request).await {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                request.outcome_for_empty_file(self.folder_blob(name).await?.ok_or(error)?)
            }
            outcome => outcome,
        }
    }

    async fn list(&self, request: &ListRequest) -> Result<AdapterPage> {
        if self.is_hierarchical().await? {
            self.walker.page(self, request).await
        } else {
            Box::pin(self.flat_page(request)).await
        }
    }

    async fn write(&self, name: &str, file: NewFile<'_>) -> Result<FileStatus> {
        self.validate_name(name, ErrorKind::Invalid).await?;
        if needs_multipart(file.length)
            && let Some(upload) =
                self.begin_blocks(name, Some(file.length), file.attributes).await?
        {
            return Box::pin(self.uploader.write(name, &upload, file)).await;
        }
        let precondition = file.precondition;
        self.put_with_access(name, file.attributes, Box::pin(self.put(name, file)))
            .await
            .map_err(|error| rest::map_precondition_error(error, precondition, name))
    }

    async fn begin_upload(
        &self,
        name: &str,
        attributes: &Attributes,
    ) -> Result<Option<Box<dyn PartSink>>> {
        self.validate_name(name, ErrorKind::Invalid).await?;
        let upload = self.begin_blocks(name, None, attributes).await?;
        Ok(upload.map(|it| Box::new(it) as Box<dyn PartSink>))
    }

    async fn delete(&self, name: &str, version: Option<&Version>) -> Result<()> {
        self.validate_name(name, ErrorKind::Invalid).await?;
        // In a hierarchical namespace, the file `a` and the directory `a/` have the same blob name.
        // Stat first, so that deleting one cannot remove the other.
        if self.is_hierarchical().await? {
            self.stat(name).await?;
        }
        if let Some(directory) = self.directory(name).await? {
            return self.delete_blob(directory, None).await;
        }
        // A directory may have both a folder blob and a marker, so delete both.
        if let Some(folder) = self.folder_blob(name).await? {
            self.delete_blob(name.trim_end_matches('/'), Some(&folder.version)).await?;
        }
        self.delete_blob(name, version).await
    }

    fn has_unlisted_markers(&self) -> bool {
        self.has_hierarchy.get() == Some(&true)
    }

    /// Requires a confirmed hierarchical namespace, since a flat account has no atomic rename.
    async fn renames_directories(&self) -> Result<bool> {
        Ok(self.is_hierarchical().await? && self.has_hierarchy.get().is_some())
    }

    async fn rename(&self, from: &str, to: &str, replaces: bool) -> Result<()> {
        self.rename_path(from, to, replaces).await
    }

    async fn tags(&self, name: &str) -> Result<Option<String>> {
        self.get_tags(name).await
    }

    async fn copy(
        &self,
        from: &str,
        to: &str,
        attributes: Option<&Attributes>,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        self.validate_name(to, ErrorKind::Invalid).await?;
        if let Some(attributes) = attributes
            && from == to
            && self.directory(to).await?.is_some()
        {
            return self.update_directory(to, self.stat(to).await?, attributes, precondition).await;
        }
        let copy = Box::pin(self.copy_blob(from, to, attributes, precondition));
        self.keeping_access(from, to, copy)
            .await
            .map_err(|error| rest::map_precondition_error(error, precondition, to))
    }
}
