// SPDX-License-Identifier: Apache-2.0
//! Adapter for files on a web server. The version is the strong ETag, or else the modification time
//! and length. Web servers cannot list, so names come from `names_file`, and each listed name costs
//! a HEAD request.

use std::{collections::BTreeSet, path::Path};

use futures::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, Method, header::CONTENT_LENGTH};
use larder_async_trait::async_trait;
use larder_core::{Error, ErrorKind, FileStatus, Result, UnixMillis};
use percent_encoding::percent_decode_str;
use url::Url;

use crate::{
    Condition, ListRequest, ReadOutcome,
    adapter::{
        Adapter, AdapterPage, DirectoryEntries, DirectorySource, Walker, has_dot_segment,
        listing_status,
        rest::{self, RestClient},
    },
    http::{OutgoingBody, RangeRead, headers},
};

const HEAD_CONCURRENCY: usize = 16;
/// The prefix of a version that is derived from the modification time instead of an ETag.
const DATE_VERSION_PREFIX: &str = "dated.";

pub(crate) struct WebServerAdapter {
    rest: RestClient,
    url: String,
    names: Option<BTreeSet<String>>,
    walker: Walker,
}

impl WebServerAdapter {
    pub(crate) fn new(rest: RestClient, uri: &str, names: Option<&Path>) -> Result<Self> {
        // Like a browser, `Url::parse` percent-encodes only characters that are not already
        // encoded.
        let url = Url::parse(&uri.replace('#', "%23"))
            .map_err(|error| Error::invalid(format!("invalid URL {uri} ({error})")))?;
        let url = url.as_str().trim_end_matches('/').to_owned();
        let names = names.map(|file| read_names_file(file, &url)).transpose()?;
        Ok(Self { rest, url, names, walker: Walker::default() })
    }

    /// Returns the URL of a file. Directories are `NotFound`, because the server would return an
    /// index page or an error for them.
    fn file_url(&self, name: &str) -> Result<String> {
        let inside = format!("{name}/");
        let is_above = |names: &BTreeSet<String>| {
            !names.contains(name)
                && names.range(inside.clone()..).next().is_some_and(|it| it.starts_with(&inside))
        };
        if name.ends_with('/') || self.names.as_ref().is_some_and(is_above) {
            return Err(Error::not_found("the path is a directory"));
        }
        Ok(format!("{}/{}", self.url, rest::encode_path(name)))
    }
}

fn read_names_file(file: &Path, url: &str) -> Result<BTreeSet<String>> {
    let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let top = decoded(url) + "/";
    let mut names = BTreeSet::new();
    for line in rest::read(file)?.split(['\r', '\n']) {
        // Each line is either a URL, which must be percent-decoded, or a plain name, which must
        // not.
        let name = match Url::parse(line).ok().filter(|_| line.contains("://")) {
            Some(it) if it.query().is_some() => None,
            Some(it) => decoded(it.as_str()).strip_prefix(&top).map(str::to_owned),
            None => Some(line.trim_start_matches("./").trim_start_matches('/').to_owned()),
        };
        match name {
            Some(name) if name.is_empty() || name.ends_with('/') => {}
            Some(name) if !has_dot_segment(&name) => names.extend([name]),
            _ => {
                // The query string may contain a secret.
                let sanitized = headers::sanitize(line.split('?').next().unwrap_or_default(), 300);
                return Err(Error::invalid(format!(
                    "invalid entry in {}: {}; list only files under {top}, without a query string",
                    file.display(),
                    crate::location::redact_credentials(&sanitized)
                )));
            }
        }
    }
    Ok(names)
}

fn status(response_headers: &HeaderMap) -> Result<FileStatus> {
    let length = rest::length(response_headers)?;
    let modified = headers::modified(response_headers);
    let strong = rest::header_str(response_headers, "etag")
        .filter(|tag| !tag.starts_with("W/") && tag.len() > 2)
        .map(str::to_owned);
    let version =
        strong.or(modified.map(|date| format!("{DATE_VERSION_PREFIX}{}.{length}", date.0)));
    let version = version.ok_or_else(|| {
        Error::unsupported(
            "the server returns neither ETag nor Last-Modified, so the file cannot be cached",
        )
    })?;
    Ok(FileStatus {
        attributes: Some(rest::attributes(response_headers, "x-amz-meta-").into()),
        ..listing_status(length, &version, modified.unwrap_or_default())
    })
}

impl DirectorySource for BTreeSet<String> {
    async fn read_directory(&self, directory: &str) -> Result<DirectoryEntries> {
        let below = self
            .range(directory.to_owned()..)
            .map_while(|it| it.strip_prefix(directory)?.split_inclusive('/').next());
        Ok(below
            .collect::<BTreeSet<_>>()
            .into_iter()
            .map(|it| ([directory, it].concat(), listing_status(0, "0", UnixMillis(0))))
            .collect())
    }
}

#[async_trait]
impl Adapter for WebServerAdapter {
    async fn stat(&self, name: &str) -> Result<FileStatus> {
        let url = self.file_url(name)?;
        let mut reply = self.rest.follow(rest::request_head(Method::HEAD, &url)?).await?;
        // Fall back to GET if needed: some servers do not support HEAD, or redirect to a URL that
        // is signed only for GET.
        let needs_get = match reply.status().as_u16() {
            200 => !reply.headers().contains_key(CONTENT_LENGTH),
            code => matches!(code, 403 | 405 | 501),
        };
        if needs_get {
            let mut head = rest::request_head(Method::GET, &url)?;
            rest::set_header(&mut head, "range", "bytes=0-0")?;
            reply = self.rest.follow(head).await?;
            // An empty file has no first byte.
            if reply.status() == 416 {
                reply = self.rest.follow(rest::request_head(Method::GET, &url)?).await?;
            }
        }
        status(self.rest.check_status(reply, &url).await?.headers())
    }

    async fn read(&self, name: &str, request: RangeRead<'_>) -> Result<ReadOutcome> {
        let mut head = rest::range_request(&self.file_url(name)?, &request)?;
        if let Condition::NoneMatch(version) = request.condition {
            if !version.as_str().starts_with(DATE_VERSION_PREFIX) {
                rest::set_header(&mut head, "if-none-match", &version.to_etag())?;
            } else if let Some(unchanged) = request.check_condition(&self.stat(name).await?)? {
                return Ok(unchanged);
            }
        }
        self.rest
            .read_outcome(self.rest.follow(head).await?, request, status, self.stat(name))
            .await
    }

    async fn list(&self, request: &ListRequest) -> Result<AdapterPage> {
        let Some(names) = &self.names else {
            // Contact the server even though it cannot be listed, because startup and `doctor` list
            // the root as a connectivity check.
            if request.prefix.is_empty() {
                let head = rest::request_head(Method::HEAD, &format!("{}/", self.url))?;
                self.rest.send(head, OutgoingBody::empty()).await?;
            }
            return Err(Error::unsupported(
                "a web server cannot be listed; set names_file for this mount",
            ));
        };
        let AdapterPage { items, next } = self.walker.page(names, request).await?;
        let items = stream::iter(items).map(|(name, file)| async move {
            if file.is_none() {
                return Ok((name, None));
            }
            match self.stat(&name).await {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    Err(Error::invalid(format!("{error}; remove it from names_file")))
                }
                status => Ok((name, Some(FileStatus { attributes: None, ..status? }))),
            }
        });
        Ok(AdapterPage { items: items.buffered(HEAD_CONCURRENCY).try_collect().await?, next })
    }
}
