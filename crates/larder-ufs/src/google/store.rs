// SPDX-License-Identifier: Apache-2.0
//! The adapter for one Google Cloud Storage bucket.
//!
//! Reads use the XML API, which returns metadata along with the data; everything else uses the JSON
//! API. Every read sends `Accept-Encoding: gzip`, because Google would otherwise decompress
//! gzip-encoded objects in transit.

use std::{
    path::Path,
    sync::{Arc, OnceLock, Weak},
};

use futures::future::BoxFuture;
use http::{HeaderMap, Method, StatusCode, request::Parts};
use larder_async_trait::async_trait;
use larder_core::{
    Attributes, Error, ErrorKind, FileStatus, Random, Result, Version, attribute::field,
};
use reqsign_google::{Credential, RequestSigner};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;

use super::{
    attributes::{COLD_CLASSES, fields, resource},
    composite::CompositeUpload,
    credentials::GoogleTokenProvider,
    error,
    probe::CompositeSupport,
    temporary,
};
use crate::{
    Condition, ListRequest, ListStart, NewFile, ReadOutcome, WritePrecondition,
    adapter::{
        Adapter, AdapterPage, PartSink, SigningClient, Uploader, listing_status,
        rest::{self, Reply, RestClient, encode_component, query},
        split_version, with_class,
    },
    environment::Environment,
    http::{BucketPresence, OutgoingBody, RangeRead, headers},
    missing_as_outage,
    multipart::{journal::JournalCell, needs_multipart},
    settings::S3Config,
};

/// The prefix of a continuation token that holds a start name instead of Google's page token.
const START_TOKEN_PREFIX: &str = "from:";
const PAYER: &str = "GOOGLE_CLOUD_QUOTA_PROJECT";
/// The object fields that Google's rewrite (server-side copy) preserves only if the request has no
/// body.
const COPIED_FIELDS: &str = "cacheControl,contentDisposition,contentEncoding,contentLanguage,\
                             contentType,customTime,metadata";
const LISTED_FIELDS: &str =
    "items(name,size,generation,updated,storageClass),prefixes,nextPageToken";

pub(crate) struct Google {
    pub(super) rest: RestClient,
    signer: SigningClient<Credential>,
    pub(super) endpoint: String,
    pub(super) bucket: String,
    /// The project to bill for requests to a Requester Pays bucket.
    payer: Option<String>,
    presence: BucketPresence,
    /// Whether the bucket has a hierarchical namespace, once a rename has asked.
    pub(super) has_hierarchy: OnceLock<bool>,
    pub(super) uploader: Uploader,
    pub(super) composite_support: CompositeSupport,
    pub(super) journal: JournalCell,
    this: Weak<Self>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct GoogleListing {
    pub(super) items: Vec<GoogleObject>,
    prefixes: Vec<String>,
    next_page_token: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct GoogleObject {
    pub(super) name: String,
    size: Option<String>,
    pub(super) generation: String,
    updated: String,
    pub(super) storage_class: Option<String>,
    retention_expiration_time: Option<String>,
    event_based_hold: Option<bool>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RewriteResponse {
    resource: Option<GoogleObject>,
    rewrite_token: Option<String>,
}

impl Google {
    pub(crate) fn new(
        rest: RestClient,
        endpoint: String,
        bucket: String,
        config: &S3Config,
        environment: &Environment,
        uploader: Uploader,
    ) -> Arc<Self> {
        let tokens = GoogleTokenProvider::new(config, environment);
        let hint = match tokens.configured_file {
            Some(_) => {
                "provide a valid Google credentials JSON file, or set a profile with HMAC keys"
            }
            None => {
                "set credentials_file or GOOGLE_APPLICATION_CREDENTIALS, run `gcloud auth \
                 application-default login`, or set anonymous = true"
            }
        };
        let files = Vec::from_iter(tokens.configured_file.clone().or(tokens.default_file.clone()));

        let signer = SigningClient::new(
            &rest,
            environment,
            files,
            (!config.anonymous).then_some(tokens),
            RequestSigner::new("storage"),
            hint,
        );
        let payer = environment.first(&[PAYER, "GOOGLE_CLOUD_PROJECT"]);
        let payer = payer.filter(|_| config.requester_pays).map(str::to_owned);
        Arc::new_cyclic(|this| Self {
            rest,
            signer,
            endpoint,
            bucket,
            payer,
            presence: BucketPresence::default(),
            has_hierarchy: OnceLock::new(),
            uploader,
            composite_support: CompositeSupport::default(),
            journal: JournalCell::new(),
            this: this.clone(),
        })
    }

    /// Returns the adapter for work that outlives a call.
    fn shared(&self) -> Arc<Self> {
        self.this.upgrade().expect("the adapter is in use")
    }

    pub(super) async fn send(
        &self,
        mut head: Parts,
        body: OutgoingBody,
        name: &str,
    ) -> Result<Reply> {
        if let Some(project) = &self.payer {
            rest::set_header(&mut head, "x-goog-user-project", project)?;
        }
        let reply = self.signer.send(head, body).await?;
        if reply.status().is_success() || reply.status() == StatusCode::RANGE_NOT_SATISFIABLE {
            self.presence.confirm(self.rest.0.clock());
            return Ok(reply);
        }
        let reply = self.rest.error_reply(reply).await;
        if reply.reason() == "NoSuchBucket" || (name.is_empty() && reply.status() == 404) {
            self.presence.forget();
        }
        Err(error::error(&reply, &self.display_uri(name)))
    }

    fn display_uri(&self, name: &str) -> String {
        format!("gs://{}/{name}", self.bucket)
    }

    pub(super) fn objects(&self) -> String {
        format!("{}/storage/v1/b/{}/o", self.endpoint, self.bucket)
    }

    /// Returns the download URL of an object. The URL for the current generation includes a random
    /// parameter to bypass Google's cache. Google caches public objects by URL, for an hour by
    /// default, and does not reliably honor a request's `Cache-Control`.
    fn media_url(&self, name: &str) -> String {
        let (name, generation) = split_version(name);
        let unique = generation.is_none().then(|| format!("{:x}", Random::new().next()));
        let query = query(&[("generation", generation), ("ignoreCache", unique.as_deref())]);
        format!("{}/{}/{}?{query}", self.endpoint, self.bucket, rest::encode_path(name))
    }

    async fn fetch(&self, mut head: Parts, name: &str) -> Result<Reply> {
        rest::set_header(&mut head, "accept-encoding", "gzip")?;
        rest::set_header(&mut head, "cache-control", "no-cache")?;
        let reply = self.send(head, OutgoingBody::empty(), name).await;
        if reply.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound)
            && !self.presence.is_confirmed(self.rest.0.clock())
        {
            let probe =
                ListRequest { prefix: name.replace('\0', ""), max: 1, ..Default::default() };
            match self.list(&probe).await {
                // Only a bucket that exists has permissions.
                Err(error) if error.kind() != ErrorKind::Denied => {
                    return Err(missing_as_outage(error));
                }
                _ => self.presence.confirm(self.rest.0.clock()),
            }
        }
        reply
    }

    async fn headers(&self, name: &str) -> Result<HeaderMap> {
        let reply =
            self.fetch(rest::request_head(Method::HEAD, &self.media_url(name))?, name).await?;
        Ok(reply.into_parts().0.headers)
    }

    pub(super) async fn request_json<T: DeserializeOwned>(
        &self,
        head: Parts,
        body: OutgoingBody,
        name: &str,
    ) -> Result<T> {
        self.rest.json(self.send(head, body, name).await?).await
    }

    /// Builds the body of a rewrite request, and returns the source generation if the body depends
    /// on it.
    async fn rewrite_body(
        &self,
        from: &str,
        headers: &HeaderMap,
        mut wanted: Option<Value>,
    ) -> Result<(Option<Value>, Option<String>)> {
        let (source, generation) = split_version(from);
        let Some(class) = rest::header_str(headers, field::GOOGLE_CLASS) else {
            return Ok((wanted, generation.map(str::to_owned)));
        };
        let generation = rest::header_str(headers, "x-goog-generation");
        if wanted.is_none() {
            let query = query(&[("generation", generation), ("fields", Some(COPIED_FIELDS))]);
            let url = format!("{}/{}?{query}", self.objects(), encode_component(source));
            let head = rest::request_head(Method::GET, &url)?;
            wanted = Some(self.request_json(head, OutgoingBody::empty(), from).await?);
        }
        if let Some(Value::Object(fields)) = &mut wanted {
            fields.insert("storageClass".to_owned(), class.into());
            let access = self.access(from).await?;
            if !access.acl.is_empty() {
                fields.entry("acl").or_insert(serde_json::json!(access.acl));
            }
            fields.extend(access.holds().map(|hold| (hold.to_owned(), Value::Bool(true))));
        }
        Ok((wanted, generation.map(str::to_owned)))
    }

    /// Returns the metadata of a newly written object, including attributes unless it has since
    /// been overwritten.
    pub(super) async fn written_status(&self, object: GoogleObject) -> Result<FileStatus> {
        let (name, status) = object.entry()?;
        let current = self.stat(&name).await.ok();
        Ok(current.filter(|now| now.version == status.version).unwrap_or(status))
    }
}

impl GoogleListing {
    /// Converts the response to a page of at most `max` names.
    pub(crate) fn page(self, max: u32) -> Result<AdapterPage> {
        let files = self.items.into_iter().map(|it| {
            let class =
                COLD_CLASSES.into_iter().find(|class| it.storage_class.as_deref() == Some(*class));
            it.entry().map(|(name, status)| (name, Some(with_class(status, class))))
        });
        let mut items: Vec<_> = files
            .chain(self.prefixes.into_iter().map(|it| Ok((it, None))))
            .collect::<Result<_>>()?;
        // Emulators do not count prefixes toward the page size, so truncate an oversized page here.
        if items.len() > max as usize {
            items.sort_by(|(one, _), (other, _)| one.cmp(other));
            items.truncate(max as usize);
            let suffix = |it: &Option<FileStatus>| if it.is_some() { '\u{1}' } else { char::MAX };
            let next =
                items.last().map(|(name, it)| format!("{START_TOKEN_PREFIX}{name}{}", suffix(it)));
            return Ok(AdapterPage { items, next });
        }
        Ok(AdapterPage { items, next: self.next_page_token.filter(|it| !it.is_empty()) })
    }
}

impl GoogleObject {
    /// Returns whether a retention policy or a default hold of the bucket applies to the object.
    pub(super) fn is_retained(&self) -> bool {
        self.retention_expiration_time.is_some() || self.event_based_hold == Some(true)
    }

    fn entry(self) -> Result<(String, FileStatus)> {
        let length =
            self.size.map_or(Ok(0), |size| size.parse()).map_err(rest::invalid_response)?;
        Ok((
            self.name,
            listing_status(length, &self.generation, rest::parse_timestamp(&self.updated)),
        ))
    }
}

fn status(response: &HeaderMap) -> Result<FileStatus> {
    let generation = rest::header_str(response, "x-goog-generation")
        .ok_or_else(|| rest::invalid_response("no generation"))?;
    let mut attributes = Attributes {
        version_id: Some(generation.to_owned()),
        passed_on: fields(response),
        ..rest::attributes(response, "x-goog-meta-")
    };
    if rest::header_str(response, "x-goog-stored-content-encoding") == Some("gzip")
        && attributes.content_encoding.is_none()
    {
        return Err(Error::unsupported(
            "a proxy decompressed the object; configure it to forward Accept-Encoding",
        ));
    }
    let checksums = response
        .get_all("x-goog-hash")
        .iter()
        .flat_map(|it| it.to_str().unwrap_or_default().split(','));
    let checksum = checksums.filter_map(|it| it.trim().strip_prefix("crc32c="));
    attributes
        .passed_on
        .extend(checksum.map(|checksum| ("x-amz-checksum-crc32c".to_owned(), checksum.to_owned())));
    // Fall back to `x-goog-stored-content-length`, which may be the only length header of a
    // gzip-encoded object.
    let stored =
        rest::header_str(response, "x-goog-stored-content-length").and_then(|it| it.parse().ok());
    let length = rest::length(response).or_else(|error| stored.ok_or(error))?;
    Ok(FileStatus {
        attributes: Some(attributes.into()),
        ..listing_status(length, generation, headers::modified(response).unwrap_or_default())
    })
}

pub(super) fn condition(precondition: WritePrecondition<'_>) -> String {
    let generation = match precondition {
        WritePrecondition::None => None,
        WritePrecondition::IfAbsent => Some("0"),
        WritePrecondition::IfVersion(version) => Some(version.as_str()),
    };
    query(&[("ifGenerationMatch", generation)])
}

#[async_trait]
impl Adapter for Google {
    async fn stat(&self, name: &str) -> Result<FileStatus> {
        status(&self.headers(name).await?)
    }

    async fn read(&self, name: &str, request: RangeRead<'_>) -> Result<ReadOutcome> {
        let mut head = rest::range_request(&self.media_url(name), &request)?;
        match request.condition {
            Condition::Match(it) => {
                rest::set_header(&mut head, "x-goog-if-generation-match", it.as_str())?
            }
            // The XML API has no "if generation does not match" precondition, so emulate it with a
            // stat.
            Condition::NoneMatch(_)
                if let Some(unchanged) = request.check_condition(&self.stat(name).await?)? =>
            {
                return Ok(unchanged);
            }
            _ => {}
        }
        self.rest
            .read_outcome(self.fetch(head, name).await?, request, status, self.stat(name))
            .await
    }

    async fn list(&self, request: &ListRequest) -> Result<AdapterPage> {
        let start = match &request.start {
            ListStart::Beginning => ("", None),
            ListStart::After(name) => ("startOffset", Some(&**name)),
            ListStart::Token(token) if let Some(name) = token.strip_prefix(START_TOKEN_PREFIX) => {
                ("startOffset", Some(name))
            }
            ListStart::Token(token) => ("pageToken", Some(&**token)),
        };
        let fields = ("fields", Some(LISTED_FIELDS));
        let parameters = query(&[
            ("prefix", Some(&request.prefix)),
            ("delimiter", request.delimiter.as_deref()),
            start,
            fields,
        ]);
        let head = rest::request_head(
            Method::GET,
            &format!("{}?maxResults={}{parameters}", self.objects(), request.max),
        )?;
        let response: GoogleListing = self.request_json(head, OutgoingBody::empty(), "").await?;
        response.page(request.max)
    }

    async fn write(&self, name: &str, file: NewFile<'_>) -> Result<FileStatus> {
        if needs_multipart(file.length)
            && let Some(upload) = self.begin_upload(name, file.attributes).await?
        {
            return Box::pin(self.uploader.write(name, &*upload, file)).await;
        }
        let precondition = file.precondition;
        let object = self.insert(name, file).await;
        let object =
            object.map_err(|error| rest::map_precondition_error(error, precondition, name))?;
        self.written_status(object).await
    }

    async fn begin_upload(
        &self,
        name: &str,
        attributes: &Attributes,
    ) -> Result<Option<Box<dyn PartSink>>> {
        let upload = CompositeUpload::begin(self.shared(), name, attributes).await?;
        Ok(upload.map(|it| Box::new(it) as Box<dyn PartSink>))
    }

    fn enable_journal(&self, directory: &Path) -> Option<BoxFuture<'static, ()>> {
        Some(Box::pin(temporary::enable_journal(self.shared(), directory)))
    }

    async fn delete(&self, name: &str, version: Option<&Version>) -> Result<()> {
        let condition =
            condition(version.map_or(WritePrecondition::None, WritePrecondition::IfVersion));
        let url = format!("{}/{}?{condition}", self.objects(), encode_component(name));
        self.send(rest::request_head(Method::DELETE, &url)?, OutgoingBody::empty(), name)
            .await
            .map(drop)
    }

    fn hides_access(&self) -> bool {
        true
    }

    async fn access_fields(&self, name: &str) -> Result<Vec<(String, String)>> {
        Ok(self.access(name).await?.fields())
    }

    async fn renames_directories(&self) -> Result<bool> {
        self.is_hierarchical().await
    }

    /// Google never replaces a folder that has objects.
    async fn rename(&self, from: &str, to: &str, _replaces: bool) -> Result<()> {
        self.rename_folder(from, to).await
    }

    async fn copy(
        &self,
        from: &str,
        to: &str,
        attributes: Option<&Attributes>,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        let wanted = attributes.map(|it| resource(to, it));
        let headers = self.headers(from).await?;
        let own = Attributes { passed_on: fields(&headers), ..Attributes::default() };
        let key =
            own.field(field::GOOGLE_KEY).or(attributes.and_then(|it| it.field(field::GOOGLE_KEY)));
        let (wanted, generation) = self.rewrite_body(from, &headers, wanted).await?;
        let source = split_version(from).0;
        let generation = generation.as_deref();
        let mut token = None;
        let url = format!(
            "{}/{}/rewriteTo/b/{}/o/{}?{}",
            self.objects(),
            encode_component(source),
            self.bucket,
            encode_component(to),
            condition(precondition)
        );
        loop {
            let more = query(&[
                ("sourceGeneration", generation),
                ("destinationKmsKeyName", key),
                ("rewriteToken", token.as_deref()),
            ]);
            let mut head = rest::request_head(Method::POST, &format!("{url}{more}"))?;
            rest::set_header(&mut head, "content-type", "application/json")?;
            let body = wanted
                .as_ref()
                .map_or_else(OutgoingBody::empty, |it| OutgoingBody::from_bytes(it.to_string()));
            match self
                .request_json(head, body, from)
                .await
                .map_err(|error| rest::map_precondition_error(error, precondition, to))?
            {
                RewriteResponse { resource: Some(object), .. } => {
                    return self.written_status(object).await;
                }
                RewriteResponse { rewrite_token: None, .. } => {
                    return Err(rest::invalid_response("no copy"));
                }
                RewriteResponse { rewrite_token, .. } => token = rewrite_token,
            }
        }
    }
}
