// SPDX-License-Identifier: Apache-2.0
//! HDFS over its native protocol, configured from `HADOOP_CONF_DIR`. The library does not report
//! file ids.

use std::{path::Path, sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use hdfs_native::{
    Client, ClientBuilder, HdfsError, WriteOptions,
    acl::{AclEntry, AclEntryScope},
    client::FileStatus,
    file::FileReader,
};
use larder_async_trait::async_trait;
use larder_core::{ByteRange, Error, ErrorKind, Result, Version, fence};
use quick_cache::sync::Cache;
use tokio::{sync::OnceCell, time::timeout};

use super::{
    credentials::{self, HadoopCredentials},
    files::{ACTIONS, HdfsClient, HdfsInode, exception_to_error},
    umask::CreateMode,
};
use crate::{ByteStream, environment::Environment, http::UploadSource, settings::S3Config};

const WAIT_MAX: Duration = Duration::from_secs(30);
/// Maximum number of files whose block lists are cached.
const READERS_MAX: usize = 256;
/// Client properties that keep NameNode failover short, because Larder's retry layer already
/// handles attempts and backoff.
const FAILOVER: [(&str, &str); 2] =
    [("dfs.client.failover.max.attempts", "4"), ("dfs.client.failover.sleep.base.millis", "10")];
/// The bit that the NameNode adds to the mode of a file with an ACL.
const ACL_BIT: u16 = 1 << 12;
const NO_ACLS: [&str; 3] =
    ["AclException", "UnsupportedOperationException", "RpcNoSuchMethodException"];

pub(crate) struct NativeHdfs {
    url: String,
    config: S3Config,
    /// The short name of the configured user. The library does not reveal whom it logs in as.
    user: Option<String>,
    client: OnceCell<Client>,
    readers: Arc<Cache<(String, Version), Arc<FileReader>>>,
}

impl NativeHdfs {
    pub(crate) fn new(authority: &str, config: &S3Config, environment: &Environment) -> Self {
        let user = config.profile.as_deref().or(environment.first(&["HADOOP_USER_NAME", "USER"]));
        Self {
            user: user.and_then(|it| it.split(['/', '@']).next()).map(str::to_owned),
            url: format!("hdfs://{authority}"),
            config: config.clone(),
            client: OnceCell::new(),
            readers: Arc::new(Cache::new(READERS_MAX)),
        }
    }

    async fn client(&self) -> Result<&Client> {
        self.client
            .get_or_try_init(async || {
                let mut builder = ClientBuilder::new().with_url(&self.url).with_config(FAILOVER);
                if let Some(principal) = &self.config.profile {
                    builder = builder.with_kerberos_principal(principal);
                }
                if let Some(file) = &self.config.credentials_file {
                    builder = self.with_credentials(builder, file)?;
                }
                builder.build().map_err(|error| {
                    Error::invalid(format!(
                        "cannot use {} ({error:?}); specify a port, or set HADOOP_CONF_DIR",
                        self.url
                    ))
                })
            })
            .await
    }

    async fn client_for_change(&self) -> Result<&Client> {
        let client = self.client().await?;
        fence::check().map(|()| client)
    }

    fn with_credentials(&self, builder: ClientBuilder, file: &Path) -> Result<ClientBuilder> {
        let name = file.to_string_lossy();
        match HadoopCredentials::read(file)? {
            HadoopCredentials::TokenStorage(_) | HadoopCredentials::UrlString(_) => {
                Err(credentials::unusable(
                    file,
                    "hdfs:// does not accept a delegation token in credentials_file",
                    "set HADOOP_TOKEN_FILE_LOCATION to a binary token file, or mount webhdfs://",
                ))
            }
            _ if self.config.profile.is_none() => Err(credentials::unusable(
                file,
                "no principal specified",
                "set profile to the principal",
            )),
            HadoopCredentials::Keytab => Ok(builder.with_kerberos_keytab(name)),
            HadoopCredentials::TicketCache => Ok(builder.with_kerberos_cache(name)),
        }
    }

    /// Returns the mode for a new file or directory: unmasked if the nearest existing ancestor has
    /// a default ACL, otherwise with the umask applied. The NameNode normally makes this choice
    /// from the two modes in the request, but `hdfs-native` sends only one mode.
    async fn permissions(&self, path: &str, mode: CreateMode) -> Result<u32> {
        let mut directory = path;
        while mode.masked != mode.unmasked && !directory.is_empty() {
            directory = directory.rsplit_once('/').unwrap_or_default().0;
            let client = self.client().await?;
            let absolute = format!("/{directory}");
            let has_default_acl = async {
                match client.get_acl_status(&absolute).await {
                    Ok(acl) => {
                        Ok(acl.entries.iter().any(|it| matches!(it.scope, AclEntryScope::Default)))
                    }
                    // The cluster has ACLs disabled, or is an HDFS-compatible service without them.
                    Err(HdfsError::RPCError(class, _))
                        if NO_ACLS.iter().any(|it| class.ends_with(it)) =>
                    {
                        Ok(false)
                    }
                    Err(error) => Err(error),
                }
            };
            match with_timeout(directory, has_default_acl).await {
                Ok(true) => return Ok(mode.unmasked.into()),
                Ok(false) => break,
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(mode.masked.into())
    }
}

fn convert_error(error: HdfsError, path: &str) -> Error {
    match error {
        HdfsError::RPCError(class, message) | HdfsError::FatalRPCError(class, message) => {
            exception_to_error(&class, &message, path)
        }
        HdfsError::FileNotFound(_) => Error::not_found(format!("/{path} does not exist in HDFS")),
        HdfsError::AlreadyExists(_) => Error::already_exists(format!("/{path} already exists")),
        HdfsError::SASLError(cause) | HdfsError::GSSAPIError(_, _, cause) => {
            credentials::no_ticket(&cause)
        }
        HdfsError::NoSASLMechanism => credentials::no_ticket("no ticket and no delegation token"),
        HdfsError::OperationFailed(cause) if cause.contains("libgssapi") => {
            credentials::no_library()
        }
        HdfsError::UnsupportedFeature(what) | HdfsError::UnsupportedErasureCodingPolicy(what) => {
            Error::unsupported(format!("/{path}: {what}; mount with webhdfs:// instead"))
        }
        error => {
            Error::unavailable(format!("HDFS is temporarily unable to serve /{path} ({error:?})"))
        }
    }
}

fn with_timeout<T>(
    path: &str,
    call: impl Future<Output = hdfs_native::Result<T>>,
) -> impl Future<Output = Result<T>> {
    let call = timeout(WAIT_MAX, Box::pin(call));
    async move {
        call.await
            .map_err(|_| Error::unavailable("HDFS request timed out"))?
            .map_err(|error| convert_error(error, path))
    }
}

fn inode(response: &FileStatus, requested_path: &str) -> HdfsInode {
    let relative = response.path.get(requested_path.len() + 1..).unwrap_or_default();
    let name = relative.trim_start_matches('/').to_owned();
    HdfsInode {
        name,
        is_directory: response.isdir,
        id: 0,
        length: response.length as u64,
        modified: response.modification_time.cast_signed(),
        permissions: response.permission,
        has_acl: response.permission & ACL_BIT != 0,
        owner: response.owner.clone(),
        group: response.group.clone(),
    }
}

/// Parses `KIND:NAME:ACTIONS`. The library's own conversions panic on unknown words.
fn parse_acl_entry(text: &str) -> Result<AclEntry> {
    let fields: Vec<&str> = text.split(':').collect();
    match fields[..] {
        [kind @ ("user" | "group" | "mask" | "other"), name, actions]
            if ACTIONS.contains(&actions) =>
        {
            let name = (!name.is_empty()).then(|| name.to_owned());
            Ok(AclEntry::new(kind, AclEntryScope::Access, actions, name))
        }
        _ => Err(Error::invalid(format!("{text:?} is not an entry of a file's ACL"))),
    }
}

#[async_trait]
impl HdfsClient for NativeHdfs {
    async fn status(&self, path: &str) -> Result<HdfsInode> {
        Ok(inode(
            &with_timeout(path, self.client().await?.get_file_info(&format!("/{path}"))).await?,
            path,
        ))
    }

    async fn entries(&self, path: &str) -> Result<Vec<HdfsInode>> {
        let response = self.client().await?.list_status_iter(&format!("/{path}"), false);
        let mut all = Vec::new();
        while let Some(one) =
            with_timeout(path, async { response.next().await.transpose() }).await?
        {
            all.push(inode(&one, path));
        }
        Ok(all)
    }

    async fn open(&self, path: &str, version: &Version, range: ByteRange) -> Result<ByteStream> {
        let key = (path.to_owned(), version.clone());
        let opened = async {
            with_timeout(path, self.client().await?.read(&format!("/{path}"))).await.map(Arc::new)
        };
        let reader = self.readers.get_or_insert_async(&key, opened).await?;
        if range.end > reader.file_length() as u64 {
            self.readers.remove(&key);
            return Err(Error::unavailable(format!(
                "/{path} is being written; retry after it is closed"
            )));
        }
        let bytes = reader.read_range_stream(range.start as usize, range.length() as usize).boxed();
        let bytes = stream::try_unfold((bytes, path.to_owned()), |(mut bytes, path)| async move {
            Ok(with_timeout(&path, bytes.try_next()).await?.map(|it| (it, (bytes, path))))
        });
        // Drop the cached reader on error: its blocks may have moved, or their tokens expired.
        let readers = Arc::clone(&self.readers);
        Ok(bytes.inspect_err(move |_| drop(readers.remove(&key))).boxed())
    }

    async fn create(
        &self,
        path: &str,
        mode: CreateMode,
        source: UploadSource,
        length: u64,
    ) -> Result<()> {
        let options = WriteOptions::default().permission(self.permissions(path, mode).await?);
        let client = self.client_for_change().await?;
        let mut writer = with_timeout(path, client.create(&format!("/{path}"), options)).await?;
        let mut body = source.stream(length);
        while let Some(bytes) = body.try_next().await? {
            fence::check()?;
            with_timeout(path, writer.write_bytes(bytes)).await?;
        }
        with_timeout(path, writer.close()).await
    }

    async fn make_directory(&self, path: &str, mode: CreateMode) -> Result<()> {
        let permissions = self.permissions(path, mode).await?;
        let client = self.client_for_change().await?;
        with_timeout(path, client.mkdirs(&format!("/{path}"), permissions, true)).await
    }

    async fn rename(&self, from: &str, to: &str, replaces: bool) -> Result<()> {
        let client = self.client_for_change().await?;
        with_timeout(to, client.rename(&format!("/{from}"), &format!("/{to}"), replaces)).await
    }

    async fn acl_entries(&self, path: &str) -> Result<Vec<String>> {
        let client = self.client().await?;
        let status = with_timeout(path, client.get_acl_status(&format!("/{path}"))).await?;
        let text = |entry: &AclEntry| {
            let name = entry.name.as_deref().unwrap_or_default();
            format!("{}:{name}:{}", entry.r#type, entry.permissions)
        };
        Ok(status.entries.iter().map(text).collect())
    }

    async fn set_acl(&self, path: &str, acl: &str) -> Result<()> {
        let entries = acl.split(',').map(parse_acl_entry).collect::<Result<Vec<_>>>()?;
        let client = self.client_for_change().await?;
        with_timeout(path, client.set_acl(&format!("/{path}"), entries)).await
    }

    async fn set_owner(&self, path: &str, owner: Option<&str>, group: Option<&str>) -> Result<()> {
        let client = self.client_for_change().await?;
        with_timeout(path, client.set_owner(&format!("/{path}"), owner, group)).await
    }

    async fn user(&self) -> Result<Option<String>> {
        Ok(self.user.clone())
    }

    async fn delete(&self, path: &str) -> Result<()> {
        with_timeout(path, self.client_for_change().await?.delete(&format!("/{path}"), false))
            .await
            .map(drop)
    }
}
