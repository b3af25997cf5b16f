// SPDX-License-Identifier: Apache-2.0
//! The HTTP transport for HDFS: WebHDFS and HttpFS. With several NameNodes, requests go to the one
//! that most recently responded.

use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use http::{Method, StatusCode};
use larder_async_trait::async_trait;
use larder_core::{ByteRange, Error, ErrorKind, Result, Version};
use serde_json::Value;
use tokio::sync::OnceCell;

use super::{
    files::{HdfsClient, HdfsInode, exception_to_error},
    session::HdfsSession,
    umask::CreateMode,
};
use crate::{
    ByteStream,
    adapter::rest::{self, Reply, RestClient, query},
    environment::Environment,
    http::{RangeRead, UploadSource, headers::sanitize},
    settings::S3Config,
};

/// Timeout for a file checksum, which a DataNode computes by querying every block.
const CHECKSUM_TIMEOUT: Duration = Duration::from_secs(2);
/// Operations that a NameNode redirects to a DataNode.
const REDIRECTED: [&str; 3] = ["OPEN&", "CREATE&", "GETFILECHECKSUM"];

pub(crate) struct WebHdfs {
    rest: RestClient,
    nodes: Vec<String>,
    active: AtomicUsize,
    session: HdfsSession,
    checksums_unsupported: AtomicBool,
    user: OnceCell<Option<String>>,
}

impl WebHdfs {
    /// Creates a client. `authority` comes from the mount's URI.
    pub(crate) fn new(
        rest: RestClient,
        authority: &str,
        endpoints: &str,
        config: &S3Config,
        environment: &Environment,
    ) -> Self {
        let nodes: Vec<_> =
            endpoints.split(',').map(|it| it.trim().trim_end_matches('/').to_owned()).collect();
        let authorities = nodes.iter().filter_map(|it| it.split('/').nth(2)).chain([authority]);
        let authorities = authorities.map(str::to_owned).collect();
        Self {
            session: HdfsSession::new(rest.clone(), authorities, config, environment),
            rest,
            nodes,
            active: AtomicUsize::new(0),
            checksums_unsupported: AtomicBool::new(false),
            user: OnceCell::new(),
        }
    }

    async fn request(&self, method: Method, path: &str, operation: &str) -> Result<Reply> {
        let is_redirected = REDIRECTED.iter().any(|it| operation.starts_with(it));
        let mut token = self.session.issued_token().filter(|_| is_redirected);
        let mut at = self.active.load(Relaxed);
        let mut left = self.nodes.len();
        loop {
            let node = &self.nodes[at];
            match Box::pin(self.request_node(node, &method, path, operation, token.as_deref()))
                .await
            {
                Err(error) if error.kind() == ErrorKind::Unavailable && left > 1 => {
                    (at, left) = ((at + 1) % self.nodes.len(), left - 1);
                }
                // The token expired or was cancelled; retry with Kerberos to get a new one.
                Err(error) if token.is_some() && is_token_error(&error) => {
                    self.session.clear_issued_token();
                    token = None;
                }
                reply => {
                    self.active.store(at, Relaxed);
                    return reply;
                }
            }
        }
    }

    async fn request_node(
        &self,
        node: &str,
        method: &Method,
        path: &str,
        operation: &str,
        token: Option<&str>,
    ) -> Result<Reply> {
        let target = format!("/webhdfs/v1/{}?op={operation}", rest::encode_path(path));
        let mut reply = match token {
            Some(token) => {
                self.session.send_with_token(method.clone(), node, &target, token).await?
            }
            None => self.session.send(method.clone(), node, &target).await?,
        };
        if method == Method::GET && reply.status().is_redirection() {
            let mut head = self.redirect_request(Method::GET, &reply, path)?;
            self.session.authenticate_redirect(&mut head).await?;
            reply = self.rest.follow(head).await?;
        }
        self.check_status(reply, path).await
    }

    /// Builds the request that follows a redirect. It keeps the original path, because the NameNode
    /// normalizes Unicode accents in the redirect URL, and the normalized path would name a
    /// different file.
    fn redirect_request(
        &self,
        method: Method,
        reply: &Reply,
        path: &str,
    ) -> Result<http::request::Parts> {
        let location = rest::header_str(reply.headers(), "location")
            .and_then(|it| it.split_once("/webhdfs/v1/"));
        let (node, tail) = location.ok_or_else(|| rest::invalid_response("no DataNode"))?;
        if self.nodes[0].starts_with("https:") && !node.starts_with("https:") {
            return Err(Error::denied("refusing to follow a redirect to a URL without TLS"));
        }
        let query = tail.split_once('?').unwrap_or_default().1;
        rest::request_head(
            method,
            &format!("{node}/webhdfs/v1/{}?{query}", rest::encode_path(path)),
        )
    }

    async fn check_status(&self, reply: Reply, path: &str) -> Result<Reply> {
        match reply.status().as_u16() {
            ..400 => Ok(reply),
            400..=404 | 500 => {
                let code = reply.status();
                let body = self.rest.bytes(reply).await?;
                let response = match (serde_json::from_slice::<Value>(&body), code.as_u16()) {
                    (_, 401) | (Err(_), 403) => return Err(unauthenticated(code, &body)),
                    (Ok(response), _) => response,
                    // A 500 without a JSON body comes from a gateway rather than from HDFS, so
                    // treat it as transient.
                    (Err(_), 500) => {
                        return Err(Error::unavailable(format!(
                            "WebHDFS returned {code} for /{path}"
                        )));
                    }
                    (Err(_), _) => return Err(rest::invalid_response(code)),
                };
                let text = |name| response["RemoteException"][name].as_str().unwrap_or_default();
                let is_standby = text("message").contains("StandbyException");
                Err(exception_to_error(
                    if is_standby { "Standby" } else { text("exception") },
                    text("message"),
                    path,
                ))
            }
            _ => self.rest.check_status(reply, path).await,
        }
    }

    async fn json(&self, path: &str, operation: &str) -> Result<Value> {
        self.rest.json(self.request(Method::GET, path, operation).await?).await
    }
}

/// Converts an error page from Hadoop's authentication filter, whose title contains the cause.
fn unauthenticated(code: StatusCode, page: &[u8]) -> Error {
    let page = String::from_utf8_lossy(page);
    let title = page.split_once("<title>").and_then(|(_, rest)| rest.split_once('<'));
    let cause = title.map_or_else(|| code.to_string(), |(title, _)| sanitize(title, 300));
    if cause.contains("is a replay") {
        return Error::unavailable(format!("WebHDFS rejected a request as a replay ({cause})"));
    }
    Error::denied(format!(
        "WebHDFS rejected the credentials ({cause}); check the clock and that the endpoint uses \
         the host name of its Kerberos principal, set credentials_file to a keytab or a current \
         delegation token, or without Kerberos set HADOOP_USER_NAME"
    ))
}

fn is_token_error(error: &Error) -> bool {
    error.kind() == ErrorKind::Denied && error.message().contains("delegation token")
}

fn permissions(mode: CreateMode) -> String {
    format!("&permission={:o}&unmaskedpermission={:o}", mode.masked, mode.unmasked)
}

fn inode(response: &Value) -> Result<HdfsInode> {
    let read = || {
        Some(HdfsInode {
            name: response["pathSuffix"].as_str()?.to_owned(),
            is_directory: response["type"] == "DIRECTORY",
            id: response["fileId"].as_u64().unwrap_or(0),
            length: response["length"].as_u64()?,
            modified: response["modificationTime"].as_i64()?,
            permissions: u16::from_str_radix(response["permission"].as_str()?, 8).ok()?,
            has_acl: response["aclBit"] == true,
            owner: response["owner"].as_str().unwrap_or_default().to_owned(),
            group: response["group"].as_str().unwrap_or_default().to_owned(),
        })
    };
    read().ok_or_else(|| rest::invalid_response("no status"))
}

#[async_trait]
impl HdfsClient for WebHdfs {
    async fn status(&self, path: &str) -> Result<HdfsInode> {
        inode(&self.json(path, "GETFILESTATUS").await?["FileStatus"])
    }

    async fn entries(&self, path: &str) -> Result<Vec<HdfsInode>> {
        let mut all: Vec<HdfsInode> = Vec::new();
        loop {
            let after = query(&[("startafter", all.last().map(|it| &*it.name))]);
            let response =
                &self.json(path, &format!("LISTSTATUS_BATCH{after}")).await?["DirectoryListing"];
            let batch = response["partialListing"]["FileStatuses"]["FileStatus"]
                .as_array()
                .ok_or_else(|| rest::invalid_response("no listing"))?;
            if batch
                .first()
                .zip(all.first())
                .is_some_and(|(it, first)| it["pathSuffix"] == *first.name)
            {
                return Err(Error::unavailable(
                    "cannot list the directory: WebHDFS returned the first page again instead of \
                     the next one",
                ));
            }
            for one in batch {
                all.push(inode(one)?);
            }
            if batch.is_empty() || response["remainingEntries"] == 0 {
                return Ok(all);
            }
        }
    }

    async fn open(&self, path: &str, _: &Version, range: ByteRange) -> Result<ByteStream> {
        let operation = format!("OPEN&offset={}&length={}", range.start, range.length());
        let reply = self.request(Method::GET, path, &operation).await?;
        Ok(RangeRead::exact_body(&self.rest.0, reply.into_body(), range.length(), path))
    }

    async fn create(
        &self,
        path: &str,
        mode: CreateMode,
        source: UploadSource,
        length: u64,
    ) -> Result<()> {
        let reply =
            self.request(Method::PUT, path, &format!("CREATE{}", permissions(mode))).await?;
        let mut head = self.redirect_request(Method::PUT, &reply, path)?;
        self.session.authenticate_redirect(&mut head).await?;
        rest::set_header(&mut head, "content-type", "application/octet-stream")?;
        self.check_status(self.rest.send(head, source.body(length)).await?, path).await.map(drop)
    }

    async fn make_directory(&self, path: &str, mode: CreateMode) -> Result<()> {
        self.request(Method::PUT, path, &format!("MKDIRS{}", permissions(mode))).await.map(drop)
    }

    async fn rename(&self, from: &str, to: &str, replaces: bool) -> Result<()> {
        let how = if replaces { "OVERWRITE" } else { "NONE" };
        let operation =
            format!("RENAME&renameoptions={how}&destination=/{}", rest::encode_path(to));
        let reply = self.request(Method::PUT, from, &operation).await?;
        // HttpFS ignores the overwrite option and reports failure only as `false`, so assume that
        // the destination exists.
        match serde_json::from_slice::<Value>(&self.rest.bytes(reply).await?) {
            Ok(response) if response["boolean"] == false => Err(Error::already_exists(format!(
                "/{to} already exists, and this server cannot overwrite on rename"
            ))),
            _ => Ok(()),
        }
    }

    async fn delete(&self, path: &str) -> Result<()> {
        self.request(Method::DELETE, path, "DELETE").await.map(drop)
    }

    async fn acl_entries(&self, path: &str) -> Result<Vec<String>> {
        let mut response = self.json(path, "GETACLSTATUS").await?;
        let entries = response.pointer_mut("/AclStatus/entries").map(Value::take);
        let entries = entries.and_then(|it| serde_json::from_value::<Vec<String>>(it).ok());
        entries.ok_or_else(|| rest::invalid_response("no ACL"))
    }

    async fn set_acl(&self, path: &str, acl: &str) -> Result<()> {
        let operation = format!("SETACL&aclspec={}", rest::encode_component(acl));
        self.request(Method::PUT, path, &operation).await.map(drop)
    }

    async fn set_owner(&self, path: &str, owner: Option<&str>, group: Option<&str>) -> Result<()> {
        let operation = format!("SETOWNER{}", query(&[("owner", owner), ("group", group)]));
        self.request(Method::PUT, path, &operation).await.map(drop)
    }

    /// Takes the name from the user's home directory, which need not exist.
    async fn user(&self) -> Result<Option<String>> {
        let ask = async || match self.json("", "GETHOMEDIRECTORY").await {
            Ok(home) => {
                Ok(home["Path"].as_str().and_then(|it| it.rsplit('/').next()).map(str::to_owned))
            }
            Err(error) if error.is_transient() => Err(error),
            Err(_) => Ok(None),
        };
        self.user.get_or_try_init(ask).await.cloned()
    }

    async fn snapshot(&self, path: &str, name: &str, should_exist: bool) -> bool {
        let (method, verb) =
            if should_exist { (Method::PUT, "CREATE") } else { (Method::DELETE, "DELETE") };
        let operation = format!("{verb}SNAPSHOT&snapshotname={}", rest::encode_component(name));
        self.request(method, path, &operation).await.is_ok()
    }

    async fn checksum(&self, path: &str) -> Option<(String, String)> {
        if self.checksums_unsupported.load(Relaxed) {
            return None;
        }
        let response = &tokio::time::timeout(CHECKSUM_TIMEOUT, self.json(path, "GETFILECHECKSUM"))
            .await
            .ok()?
            .ok()?["FileChecksum"];
        // Only composite CRCs are usable: the default checksum depends on the block size, and no
        // other store uses it.
        let kind = response["algorithm"].as_str()?.strip_prefix("COMPOSITE-");
        self.checksums_unsupported.store(kind.is_none(), Relaxed);
        let crc = u32::from_str_radix(response["bytes"].as_str()?, 16).ok()?;
        Some((
            format!("x-amz-checksum-{}", kind?.to_lowercase()),
            BASE64_STANDARD.encode(crc.to_be_bytes()),
        ))
    }
}
