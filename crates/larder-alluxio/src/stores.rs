// SPDX-License-Identifier: Apache-2.0
//! Translates an under file system's URI and properties to the settings of a `[[mount]]`.

use larder_core::Result;
use toml::{Table, Value};

use crate::site::{Scope, Secret};

/// A store as Larder addresses it.
#[derive(Default)]
pub(crate) struct Store {
    pub(crate) uri: String,
    pub(crate) settings: Vec<(&'static str, Value)>,
    pub(crate) credentials: Option<Credentials>,
    /// Whether Larder cannot write to this kind of store.
    pub(crate) is_read_only: bool,
    /// What the user has to do before the mount works as it did.
    pub(crate) warning: Option<&'static str>,
}

/// What a mount authenticates with. A secret that is `None` is hidden in the input.
pub(crate) enum Credentials {
    KeyPair { access_key: Option<String>, secret_key: Option<String> },
    AzureKey { account: String, key: Option<String> },
}

/// Returns the store at `ufs`, or `None` if Larder does not support its scheme.
pub(crate) fn translate(ufs: &str, scope: &Scope<'_>) -> Result<Option<Store>> {
    let local = ufs.strip_prefix("file://").or_else(|| ufs.strip_prefix("file:")).unwrap_or(ufs);
    if local.starts_with('/') {
        let warning = "if every node sees the same files in this directory, set shared = true";
        return Ok(Some(Store::new(format!("file://{local}")).with_warning(warning)));
    }
    let Some((scheme, rest)) = ufs.split_once("://") else { return Ok(None) };
    let scheme = scheme.to_ascii_lowercase();
    let unchanged = || Store::new(format!("{scheme}://{rest}"));
    Ok(Some(match scheme.as_str() {
        "s3" | "s3a" | "s3n" => s3(rest, scope)?,
        "oss" | "obs" | "cos" | "cosn" => return s3_compatible(&scheme, rest, scope),
        "gs" => google(unchanged(), scope)?,
        "abfs" | "abfss" | "wasb" | "wasbs" => azure(rest, scope),
        "hdfs" => hdfs(rest),
        "webhdfs" | "swebhdfs" => unchanged().with_warning(
            "set HADOOP_CONF_DIR for Larder, and HADOOP_USER_NAME or Kerberos credentials",
        ),
        "http" | "https" => Store { is_read_only: true, ..unchanged() }
            .with_warning("a web server can be listed only with a names_file"),
        _ => return Ok(None),
    }))
}

impl Store {
    fn new(uri: String) -> Self {
        Self { uri, ..Self::default() }
    }

    fn with_warning(self, warning: &'static str) -> Self {
        Self { warning: Some(warning), ..self }
    }

    fn set(&mut self, key: &'static str, value: Option<impl Into<Value>>) {
        self.settings.extend(value.map(|it| (key, it.into())));
    }
}

fn s3(location: &str, scope: &Scope<'_>) -> Result<Store> {
    let key = |name: &str| format!("alluxio.underfs.s3.{name}");
    let mut store = Store::new(format!("s3://{location}"));
    let is_encrypted = scope.flag(&key("server.side.encryption.enabled"))?;
    let is_secure = scope.flag(&key("secure.http.enabled"))? || is_encrypted;
    let endpoint = scope.text(&key("endpoint"))?;
    let mut region = None;
    if let Some(endpoint) = &endpoint {
        // Alluxio defaults to plain HTTP, which other servers may depend on. Amazon does not.
        let scheme = if is_secure || endpoint.contains(".amazonaws.") { "https" } else { "http" };
        store.set("endpoint", Some(url(endpoint, scheme)));
        region = scope.text(&key("endpoint.region"))?;
    }
    if region.is_none() {
        region = scope.text(&key("region"))?.or_else(|| amazon_region(endpoint.as_ref()?));
    }
    store.set("region", region);
    store.set("addressing", scope.flag(&key("disable.dns.buckets"))?.then_some("path"));
    let header = ("x-amz-server-side-encryption".to_owned(), Value::from("AES256"));
    store.set("write_headers", is_encrypted.then(|| Table::from_iter([header])));
    store.credentials = key_pair(scope, "s3a.accessKeyId", "s3a.secretKey");
    Ok(store)
}

/// Alluxio's properties do not name the WebHDFS endpoint, so this assumes Hadoop's default port.
fn hdfs(location: &str) -> Store {
    let mut store = Store::new(format!("hdfs://{location}"));
    let host = location.split([':', '/']).next().filter(|it| !it.is_empty());
    store.set("endpoint", Some(format!("http://{}:9870", host.unwrap_or("localhost"))));
    store.with_warning(
        "set HADOOP_CONF_DIR for Larder, and HADOOP_USER_NAME or Kerberos credentials; check that \
         endpoint names the WebHDFS port of each NameNode",
    )
}

/// Returns the region in a host name such as `s3.eu-west-1.amazonaws.com`.
fn amazon_region(endpoint: &str) -> Option<String> {
    let label = endpoint.split_once(".amazonaws.")?.0.trim_end_matches(".vpce");
    let label = label.rsplit(['.', '/']).next()?.trim_start_matches("s3-");
    (label.matches('-').count() >= 2).then(|| label.to_owned())
}

/// Translates Alibaba OSS, Huawei OBS and Tencent COS to their S3 APIs.
fn s3_compatible(scheme: &str, location: &str, scope: &Scope<'_>) -> Result<Option<Store>> {
    let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
    let mut bucket = bucket.to_owned();
    let mut region = None;
    let (endpoint, access_key, secret_key) = match scheme {
        "oss" => (scope.text("fs.oss.endpoint")?, "fs.oss.accessKeyId", "fs.oss.accessKeySecret"),
        "obs" => {
            let endpoint = scope.text("fs.obs.endpoint")?;
            let endpoint = endpoint.unwrap_or_else(|| "obs.myhwclouds.com".to_owned());
            (Some(endpoint), "fs.obs.accessKey", "fs.obs.secretKey")
        }
        "cos" => {
            region = scope.text("fs.cos.region")?;
            bucket.extend(scope.text("fs.cos.app.id")?.map(|id| format!("-{id}")));
            (None, "fs.cos.access.key", "fs.cos.secret.key")
        }
        _ => {
            region = scope.text("fs.cosn.bucket.region")?;
            (None, "fs.cosn.userinfo.secretId", "fs.cosn.userinfo.secretKey")
        }
    };
    let of_region = || Some(format!("cos.{}.myqcloud.com", region.as_ref()?));
    // Without an endpoint, the requests would go to Amazon.
    let Some(endpoint) = endpoint.or_else(of_region) else { return Ok(None) };
    let mut store = Store::new(format!("s3://{bucket}/{prefix}"))
        .with_warning("Larder uses this store's S3 API; test it with `larder doctor`");
    store.set("endpoint", Some(url(&endpoint, "https")));
    store.set("region", region);
    store.set("addressing", Some("virtual"));
    store.credentials = key_pair(scope, access_key, secret_key);
    Ok(Some(store))
}

fn google(mut store: Store, scope: &Scope<'_>) -> Result<Store> {
    let uses_hmac = scope.text("alluxio.underfs.gcs.version")?.is_some_and(|it| it == "1");
    let file = if uses_hmac { None } else { scope.text("fs.gcs.credential.path")? };
    if file.is_none() {
        store.credentials = key_pair(scope, "fs.gcs.accessKeyId", "fs.gcs.secretAccessKey");
    }
    store.set("credentials_file", file);
    Ok(store)
}

/// `location` is `container@account.SERVICE.core.windows.net/path`.
fn azure(location: &str, scope: &Scope<'_>) -> Store {
    let mut store = Store::new(format!("abfss://{location}"));
    let authority = location.split('/').next().unwrap_or_default();
    let host = authority.rsplit('@').next().unwrap_or_default();
    let account = host.split('.').next().unwrap_or_default().to_owned();
    let key = match scope.secret(&format!("fs.azure.account.key.{host}")) {
        Secret::Unset => {
            return store.with_warning("set Azure's credentials in Larder's environment");
        }
        key => known(key),
    };
    store.credentials = Some(Credentials::AzureKey { account, key });
    store
}

fn key_pair(scope: &Scope<'_>, access_key: &str, secret_key: &str) -> Option<Credentials> {
    match (scope.secret(access_key), scope.secret(secret_key)) {
        (Secret::Unset, Secret::Unset) => None,
        (access, secret) => {
            Some(Credentials::KeyPair { access_key: known(access), secret_key: known(secret) })
        }
    }
}

fn known(secret: Secret) -> Option<String> {
    match secret {
        Secret::Known(value) => Some(value),
        Secret::Unset | Secret::Hidden => None,
    }
}

fn url(endpoint: &str, default_scheme: &str) -> String {
    let endpoint = endpoint.trim_end_matches('/');
    if endpoint.contains("://") {
        endpoint.to_owned()
    } else {
        format!("{default_scheme}://{endpoint}")
    }
}
