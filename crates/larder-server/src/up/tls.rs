// SPDX-License-Identifier: Apache-2.0
//! TLS certificates of the S3 and HTTP front ends. Renewed files are picked up by the next
//! connection. While the certificate and key files do not match, the previous certificate stays in
//! use.

use std::{fs, path::PathBuf, sync::Arc, time::Duration};

use larder_core::{Clock, Error, Result};
use parking_lot::Mutex;
use rustls::{
    ServerConfig,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};

use crate::config::Config;

/// Minimum interval between reloads of the files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The TLS configuration of each front end, if enabled.
pub(super) struct TlsConfigs {
    pub(super) s3: Option<Arc<ServerConfig>>,
    pub(super) http: Option<Arc<ServerConfig>>,
}

#[derive(Debug)]
struct ReloadingCertificate {
    /// The certificate chain file and the private key file.
    files: [PathBuf; 2],
    clock: Clock,
    current: Mutex<LoadedCertificate>,
}

#[derive(Debug)]
struct LoadedCertificate {
    key: Arc<CertifiedKey>,
    checked_at: Duration,
    is_failing: bool,
}

impl TlsConfigs {
    /// Loads the configured certificates.
    ///
    /// Fails with `Invalid` if a certificate or key is missing or unusable.
    pub(super) fn load(Config { s3, http, .. }: &Config, clock: &Clock) -> Result<Self> {
        Ok(Self {
            s3: server(s3.certificate_file.as_ref(), s3.key_file.as_ref(), clock)?,
            http: server(http.certificate_file.as_ref(), http.key_file.as_ref(), clock)?,
        })
    }
}

fn server(
    certificate: Option<&PathBuf>,
    key: Option<&PathBuf>,
    clock: &Clock,
) -> Result<Option<Arc<ServerConfig>>> {
    let files = match (certificate, key) {
        (None, None) => return Ok(None),
        (None, Some(_)) => return Err(Error::invalid("key_file requires certificate_file")),
        (Some(certificate), key) => [certificate.clone(), key.unwrap_or(certificate).clone()],
    };
    let current =
        LoadedCertificate { key: read(&files)?, checked_at: clock.elapsed(), is_failing: false };
    let certificate =
        ReloadingCertificate { files, clock: clock.clone(), current: Mutex::new(current) };
    let mut config = ServerConfig::builder_with_provider(provider().into())
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::internal("failed to set up TLS").with_source(error))?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(certificate));
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Some(Arc::new(config)))
}

fn read([certificate, key]: &[PathBuf; 2]) -> Result<Arc<CertifiedKey>> {
    let wrong = |file: &PathBuf, why: &str| Error::invalid(format!("{} {why}", file.display()));
    let bytes =
        |file| fs::read(file).map_err(|error| wrong(file, "cannot be read").with_source(error));
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes(certificate)?).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain =
        chain.ok_or_else(|| wrong(certificate, "contains no certificate; expected PEM format"))?;
    let secret = PrivateKeyDer::from_pem_slice(&bytes(key)?).map_err(|_| {
        wrong(key, "contains no private key; expected PEM format without a password")
    })?;
    let both = CertifiedKey::from_der(chain, secret, &provider());
    both.map(Arc::new)
        .map_err(|error| wrong(key, "does not match the certificate").with_source(error))
}

impl ResolvesServerCert for ReloadingCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let mut current = self.current.lock();
        let now = self.clock.elapsed();
        if now >= current.checked_at + RELOAD_INTERVAL {
            let read = read(&self.files);
            if let (Err(error), false) = (&read, current.is_failing) {
                tracing::warn!(
                    %error,
                    "failed to reload the certificate; keeping the previous one"
                );
            }
            let is_failing = read.is_err();
            let key = read.unwrap_or_else(|_| Arc::clone(&current.key));
            *current = LoadedCertificate { key, checked_at: now, is_failing };
        }
        Some(Arc::clone(&current.key))
    }
}

#[expect(deprecated, reason = "the provider with post-quantum key exchange needs cmake")]
fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
