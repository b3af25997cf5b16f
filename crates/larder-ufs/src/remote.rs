// SPDX-License-Identifier: Apache-2.0
//! Parses the URIs of stores other than S3 and local directories, and selects their adapters.

use std::{fmt, sync::Arc};

use larder_core::{Error, Result, StoreKind};

#[cfg(feature = "azure")]
use crate::azure::{Account, Azure};
#[cfg(feature = "google")]
use crate::google::Google;
#[cfg(feature = "hdfs")]
use crate::hdfs::{Hdfs, NativeHdfs, Umask, WebHdfs};
use crate::{
    adapter::{Adapter, PrefixedStore, UploadResources, Uploader, Walker, rest::RestClient},
    environment::Environment,
    hub::{Hub, records::is_hash},
    settings::{GOOGLE, StoreConfig},
    skipped::SkippedNames,
    web_server::WebServerAdapter,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RemoteBackend {
    Google,
    Azure,
    Hdfs,
    WebHdfs,
    Hub,
    WebServer,
}

/// A parsed URI of a store other than S3 or a local directory.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RemoteLocation {
    backend: RemoteBackend,
    scheme: String,
    /// The bucket, container, NameNode, repository or web server address, depending on the backend.
    authority: String,
    /// Empty, or ends with a slash.
    prefix: String,
}

impl RemoteLocation {
    /// Parses `uri`; returns `None` if its scheme is not handled here.
    pub(crate) fn parse(uri: &str) -> Option<Result<Self>> {
        let (scheme, rest) = uri.split_once("://")?;
        let (backend, segment_count, extra_chars, form) = match scheme {
            "gs" => (RemoteBackend::Google, 1, "", "BUCKET/PREFIX"),
            "az" => (RemoteBackend::Azure, 1, "$", "CONTAINER/PREFIX"),
            "abfs" | "abfss" => {
                (RemoteBackend::Azure, 1, "$@", "CONTAINER@ACCOUNT.dfs.core.windows.net/PATH")
            }
            "hdfs" => (RemoteBackend::Hdfs, 1, ":[]", "NAMESERVICE/PATH"),
            "webhdfs" | "swebhdfs" => (RemoteBackend::WebHdfs, 1, ":[]", "HOST:PORT/PATH"),
            "hf" => {
                (RemoteBackend::Hub, 3, "/@%", "models/ORG/NAME@REVISION, or datasets or spaces")
            }
            "http" | "https" => (RemoteBackend::WebServer, 1, ":[]", "HOST/PATH"),
            _ => return None,
        };
        let all: Vec<&str> = rest.trim_end_matches('/').split('/').collect();
        // The oldest repositories, such as `gpt2`, have no owner in their name.
        let is_ownerless = backend == RemoteBackend::Hub
            && (all.len() == 2 || all.get(1).is_some_and(|it| it.contains('@')));
        let segment_count = segment_count - usize::from(is_ownerless);
        let (authority, below) = all.split_at(segment_count.min(all.len()));
        let authority = authority.join("/");
        let prefix: String = below.iter().map(|segment| format!("{segment}/")).collect();
        let is_valid = all.len() >= segment_count
            && all.iter().all(|segment| {
                !matches!(*segment, "" | "." | "..") && !segment.contains(['\0', '?'])
            })
            && authority
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-._".contains(c) || extra_chars.contains(c))
            && (backend != RemoteBackend::Hub
                || matches!(all[0], "models" | "datasets" | "spaces"));
        // The URI may contain a password or a SAS, so the error does not include it.
        let invalid = || {
            Error::invalid(format!("invalid URI; expected {scheme}://{form}, without credentials"))
        };
        Some(
            is_valid
                .then(|| Self { backend, scheme: scheme.to_owned(), authority, prefix })
                .ok_or_else(invalid),
        )
    }

    pub(crate) fn kind(&self) -> StoreKind {
        match self.backend {
            RemoteBackend::Google | RemoteBackend::Azure => StoreKind::Objects,
            RemoteBackend::Hdfs | RemoteBackend::WebHdfs => StoreKind::Hdfs,
            RemoteBackend::Hub => StoreKind::Hub,
            RemoteBackend::WebServer => StoreKind::Site,
        }
    }

    pub(crate) fn is_immutable(&self) -> bool {
        match self.kind() {
            StoreKind::Hdfs => {
                self.prefix.split('/').rev().skip(2).any(|segment| segment == ".snapshot")
            }
            StoreKind::Hub => {
                self.authority.split_once('@').is_some_and(|(_, revision)| is_hash(revision))
            }
            _ => false,
        }
    }

    /// Returns the endpoint that requests are sent to.
    pub(crate) fn endpoint(
        &self,
        config: &StoreConfig,
        #[cfg_attr(not(feature = "azure"), expect(unused_variables))] environment: &Environment,
    ) -> Result<String> {
        let default_endpoint = match self.backend {
            #[cfg(not(feature = "azure"))]
            RemoteBackend::Azure => return Err(self.not_built("azure")),
            #[cfg(feature = "azure")]
            RemoteBackend::Azure => return Ok(self.account(config, environment)?.endpoint),
            RemoteBackend::Google => GOOGLE.to_owned(),
            RemoteBackend::Hub => "https://huggingface.co".to_owned(),
            RemoteBackend::WebHdfs if self.scheme == "swebhdfs" => {
                format!("https://{}", self.authority)
            }
            RemoteBackend::WebHdfs => format!("http://{}", self.authority),
            RemoteBackend::Hdfs | RemoteBackend::WebServer => {
                format!("{}://{}", self.scheme, self.authority)
            }
        };
        let Some(configured) = &config.s3.endpoint else { return Ok(default_endpoint) };
        if !configured.starts_with("http") || configured.contains(['@', '?']) {
            return Err(Error::invalid(
                "invalid endpoint; expected https://HOST[:PORT], without credentials",
            ));
        }
        Ok(configured.trim_end_matches('/').to_owned())
    }

    #[cfg(feature = "azure")]
    fn account(&self, config: &StoreConfig, environment: &Environment) -> Result<Account> {
        Account::find(self.authority.split_once('@').map(|(_, host)| host), &config.s3, environment)
    }

    pub(crate) fn open(
        &self,
        config: &StoreConfig,
        environment: &Environment,
        skipped: SkippedNames,
        resources: UploadResources,
    ) -> Result<PrefixedStore> {
        let rest = RestClient::new(&config.s3, environment, resources.clock.clone())?;
        let endpoint = self.endpoint(config, environment)?;
        let uri = self.to_string();
        let mut prefix = self.prefix.clone();
        #[cfg_attr(not(any(feature = "azure", feature = "google")), expect(unused_variables))]
        let uploader = Uploader { resources, http: rest.0.clone(), prefix: prefix.clone() };
        let adapter: Arc<dyn Adapter> = match self.backend {
            #[cfg(not(feature = "google"))]
            RemoteBackend::Google => return Err(self.not_built("google")),
            #[cfg(not(feature = "azure"))]
            RemoteBackend::Azure => return Err(self.not_built("azure")),
            #[cfg(not(feature = "hdfs"))]
            RemoteBackend::Hdfs | RemoteBackend::WebHdfs => return Err(self.not_built("hdfs")),
            #[cfg(feature = "google")]
            RemoteBackend::Google => {
                let bucket = self.authority.clone();
                Google::new(rest, endpoint, bucket, &config.s3, environment, uploader)
            }
            #[cfg(feature = "azure")]
            RemoteBackend::Azure => Azure::new(
                rest,
                self.account(config, environment)?,
                self.authority.split('@').next().unwrap_or_default(),
                uploader,
            ),
            RemoteBackend::Hub => {
                Arc::new(Hub::new(rest, endpoint, &self.authority, config, environment))
            }
            RemoteBackend::WebServer => {
                prefix.clear();
                Arc::new(WebServerAdapter::new(rest, &uri, config.names_file.as_deref())?)
            }
            // Only WebHDFS reports the file id, which tells a file from its replacement.
            #[cfg(feature = "hdfs")]
            RemoteBackend::Hdfs if config.s3.endpoint.is_none() && !config.s3.trust_times => {
                return Err(Error::invalid(
                    "hdfs:// alone misses a file's replacement of the same size and time; set the \
                     mount's endpoint to WebHDFS (http://NAMENODE:9870), or set trust_times = true",
                ));
            }
            #[cfg(feature = "hdfs")]
            RemoteBackend::Hdfs | RemoteBackend::WebHdfs => {
                Arc::new(self.open_hdfs(rest, &endpoint, config, environment))
            }
        };
        Ok(PrefixedStore { adapter, prefix, uri, skipped })
    }

    /// Opens an HDFS store. If an `hdfs://` mount has an endpoint, metadata goes through WebHDFS
    /// and data through the native protocol.
    #[cfg(feature = "hdfs")]
    fn open_hdfs(
        &self,
        rest: RestClient,
        endpoint: &str,
        config: &StoreConfig,
        environment: &Environment,
    ) -> Hdfs {
        let web =
            || Arc::new(WebHdfs::new(rest, &self.authority, endpoint, &config.s3, environment));
        let hdfs = |metadata_client, data_client| Hdfs {
            metadata_client,
            data_client,
            root: self.prefix.clone(),
            walker: Walker::default(),
            umask: Umask::load(environment),
        };
        if self.backend == RemoteBackend::WebHdfs {
            let web = web();
            return hdfs(web.clone(), web);
        }
        let native = Arc::new(NativeHdfs::new(&self.authority, &config.s3, environment));
        match config.s3.endpoint {
            Some(_) => hdfs(web(), native),
            None => hdfs(native.clone(), native),
        }
    }

    /// Returns the error for a store whose Cargo feature this build lacks.
    #[cfg(not(all(feature = "azure", feature = "google", feature = "hdfs")))]
    fn not_built(&self, feature: &str) -> Error {
        Error::unsupported(format!(
            "this build of Larder does not support {}://; rebuild it with `--features {feature}`",
            self.scheme
        ))
    }
}

impl fmt::Display for RemoteLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            format!("{}://{}/{}", self.scheme, self.authority, self.prefix).trim_end_matches('/'),
        )
    }
}
