// SPDX-License-Identifier: Apache-2.0
//! Listings with List Blobs. A storage account with a hierarchical namespace does not list in key
//! order, so it is walked directory by directory. Such an account is detected by the `ResourceType`
//! of its entries.

use http::Method;
use larder_core::{Error, ErrorKind, FileStatus, Result, UnixMillis, optional};
use larder_xml::Element;
use percent_encoding::percent_decode_str;

use super::store::{Azure, is_directory, status};
use crate::{
    ListRequest, ListStart,
    adapter::{
        AdapterPage, DirectoryEntries, DirectorySource, SeenTokens, listing_status, rest,
        with_class,
    },
    http::OutgoingBody,
};

const PAGE_MAX: u32 = 5_000;

impl Azure {
    pub(super) async fn is_hierarchical(&self) -> Result<bool> {
        if self.has_hierarchy.get().is_none() {
            match self.page(&ListRequest { max: 1, ..ListRequest::default() }).await {
                // Credentials that are scoped to a directory cannot list the root. Assume a
                // hierarchical namespace, because a directory walk is correct for any account.
                Err(error) if error.kind() == ErrorKind::Denied => return Ok(true),
                page => drop(page?),
            }
        }
        // Listing an empty container does not reveal the namespace type, so query the account
        // properties. Errors are ignored, because not all credentials permit this request.
        if self.has_hierarchy.get().is_none() {
            let url = format!("{}?restype=account&comp=properties", self.container);
            let response = self
                .send(rest::request_head(Method::GET, &url)?, OutgoingBody::empty(), "")
                .await
                .ok();
            let hns_enabled = response
                .as_ref()
                .and_then(|it| rest::header_str(it.headers(), "x-ms-is-hns-enabled"));
            if let Some(hns_enabled) = hns_enabled {
                self.has_hierarchy.get_or_init(|| hns_enabled == "true");
            }
        }
        Ok(self.has_hierarchy.get() == Some(&true))
    }

    /// Returns whether `directory`, or its nearest existing ancestor, is known to be a file.
    async fn has_file_ancestor(&self, directory: &str) -> bool {
        for (end, _) in directory.rmatch_indices('/') {
            match self.get_properties(&directory[..end]).await {
                Ok(response) => {
                    return rest::header_str(&response, "x-ms-resource-type") == Some("file");
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(_) => break,
            }
        }
        false
    }

    /// Fetches one page from Azure, along with the greatest raw blob name on it.
    pub(super) async fn page(
        &self,
        request: &ListRequest,
    ) -> Result<(AdapterPage, Option<String>)> {
        let start = match &request.start {
            ListStart::Beginning => ("", None),
            ListStart::After(name) => (
                "startFrom",
                Some(name.trim_end_matches(char::MAX)).filter(|it| it.starts_with(&request.prefix)),
            ),
            ListStart::Token(token) => ("marker", Some(&**token)),
        };
        let prefix = Some(&*request.prefix).filter(|it| !it.is_empty());
        // Folder blobs can only be recognized by their metadata.
        let include = ("include", (self.has_hierarchy.get() != Some(&true)).then_some("metadata"));
        let delimiter = ("delimiter", request.delimiter.as_deref());
        let parameters = rest::query(&[("prefix", prefix), delimiter, include, start]);
        let url = format!(
            "{}?restype=container&comp=list&maxresults={}{parameters}",
            self.container, request.max
        );
        let head = rest::request_head(Method::GET, &url)?;
        let body = self.rest.bytes(self.send(head, OutgoingBody::empty(), "").await?).await?;
        let (page, info) = parse_page(&body)?;
        if let Some(has_hierarchy) = info.has_hierarchy {
            self.has_hierarchy.get_or_init(|| has_hierarchy);
        }
        Ok((page, info.last_blob))
    }
}

/// Information in a listing response other than its entries.
pub(crate) struct PageInfo {
    /// Whether the account has a hierarchical namespace, if the response reveals it.
    has_hierarchy: Option<bool>,
    last_blob: Option<String>,
}

/// Parses a List Blobs response.
pub(crate) fn parse_page(body: &[u8]) -> Result<(AdapterPage, PageInfo)> {
    let root = Element::parse(body).map_err(rest::invalid_response)?;
    let blobs = root.child("Blobs").ok_or_else(|| rest::invalid_response("no blobs"))?;
    let entries = blobs.children.iter();
    let properties = entries.clone().filter_map(|it| it.child("Properties"));
    let has_hierarchy = properties.map(|it| it.child("ResourceType").is_some()).max();
    let items = entries.clone().map(item).collect::<Option<_>>();
    let items = items.ok_or_else(|| Error::unavailable("failed to parse the store's listing"))?;
    // Fail on an invalid continuation token, so that it is not mistaken for the end of the listing.
    let next = root.bytes("NextMarker").filter(|it| !it.is_empty()).map(str::from_utf8);
    let next = next.transpose().map_err(rest::invalid_response)?.map(str::to_owned);
    Ok((
        AdapterPage { items, next },
        PageInfo { has_hierarchy, last_blob: entries.filter_map(name).max() },
    ))
}

/// Returns the text of the child element `name`, unless it is empty. Only direct children are
/// searched, because nested user metadata can use any element name.
fn text<'a>(node: &'a Element, name: &str) -> Option<&'a str> {
    node.text(name).filter(|it| !it.is_empty())
}

fn name(node: &Element) -> Option<String> {
    let name = text(node, "Name")?;
    if node.child("Name")?.attribute("Encoded") == Some("true") {
        return Some(percent_decode_str(name).decode_utf8().ok()?.into_owned());
    }
    Some(name.to_owned())
}

fn has_folder_metadata(node: &Element) -> bool {
    node.child("Metadata").into_iter().flat_map(|it| &it.children).any(|it| {
        it.name.eq_ignore_ascii_case("hdi_isfolder") && it.content().eq_ignore_ascii_case("true")
    })
}

fn item(node: &Element) -> Option<(String, Option<FileStatus>)> {
    let name = name(node)?;
    if node.name == "BlobPrefix" {
        return Some((name, None));
    }
    let properties = node.child("Properties")?;
    if text(properties, "ResourceType") == Some("directory") {
        return Some((name + "/", None));
    }
    let modified = httpdate::parse_http_date(text(properties, "Last-Modified")?).ok()?;
    let length = text(properties, "Content-Length")?.parse().ok()?;
    let status =
        listing_status(length, text(properties, "Etag")?, UnixMillis::from_system_time(modified));
    let status = with_class(status, text(properties, "AccessTier").and_then(storage_class));
    let is_folder = length == 0 && !name.ends_with('/') && has_folder_metadata(node);
    Some((if is_folder { name + "/" } else { name }, Some(status)))
}

/// Returns the S3 storage class that corresponds to an Azure access tier, or `None` for the
/// standard class.
fn storage_class(tier: &str) -> Option<&'static str> {
    match tier {
        "Cool" => Some("STANDARD_IA"),
        "Cold" => Some("GLACIER_IR"),
        "Archive" => Some("GLACIER"),
        _ => None,
    }
}

impl DirectorySource for Azure {
    async fn read_directory(&self, directory: &str) -> Result<DirectoryEntries> {
        let mut request = ListRequest {
            prefix: directory.to_owned(),
            delimiter: Some("/".to_owned()),
            start: ListStart::Beginning,
            max: PAGE_MAX,
        };
        let mut entries = DirectoryEntries::new();
        let mut tokens = SeenTokens::default();
        loop {
            tokens.visit(&request.start)?;
            let page = match self.page(&request).await {
                // Azure returns an error if an ancestor of the prefix is a file. Treat that case as
                // an empty directory.
                Err(error)
                    if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Unavailable)
                        && self.has_hierarchy.get() == Some(&true)
                        && self.has_file_ancestor(directory).await =>
                {
                    return Ok(DirectoryEntries::new());
                }
                page => page?.0,
            };
            entries.extend(page.items.into_iter().map(|(name, it)| {
                (name, it.unwrap_or_else(|| listing_status(0, "0", UnixMillis(0))))
            }));
            let Some(token) = page.next else { return Ok(entries) };
            request.start = ListStart::Token(token);
        }
    }

    async fn marker(&self, directory: &str) -> Result<Option<FileStatus>> {
        let Some(name) = directory.strip_suffix('/') else { return Ok(None) };
        let response = optional(self.get_properties(name).await)?;
        response.filter(is_directory).as_ref().map(status).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(names: &str, marker: &str) -> Result<AdapterPage> {
        let body =
            format!("\u{feff}<R><Blobs>{names}</Blobs><NextMarker>{marker}</NextMarker></R>");
        parse_page(body.as_bytes()).map(|(page, _)| page)
    }

    #[test]
    fn names_keep_their_spaces_and_are_unescaped() {
        let prefixes = "<BlobPrefix><Name> a &amp;&#x20;b </Name></BlobPrefix>\n\
            <BlobPrefix><Name>  </Name></BlobPrefix>\
            <BlobPrefix><Name Encoded=\"true\">%EF%BF%BF%20</Name></BlobPrefix>";
        let listed = page(prefixes, "").expect("a page");
        let names: Vec<_> = listed.items.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, [" a & b ", "  ", "\u{ffff} "]);
        assert_eq!(listed.next, None);
    }

    #[test]
    fn unreadable_name_or_marker_fails_the_page() {
        assert!(page("<BlobPrefix><Name>&unknown;</Name></BlobPrefix>", "").is_err());
        assert!(page("", "&unknown;").is_err());
    }
}
