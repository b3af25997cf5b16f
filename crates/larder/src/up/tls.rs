// SPDX-License-Identifier: Apache-2.0
//! Certificates of the S3 and HTTP faces. Whoever renews them writes the files; the next connection
//! gets the new one. While the two files do not fit each other, the former one serves.

use std::{
    fs,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use larder_core::{Clock, Error, Result};
use rustls::{
    ServerConfig,
    crypto::ring::default_provider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};

use crate::config::Config;

/// The files are read so often at most.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How each face encrypts, if it does.
pub(super) struct Tls {
    pub(super) s3: Option<Arc<ServerConfig>>,
    pub(super) http: Option<Arc<ServerConfig>>,
}

#[derive(Debug)]
struct Certificate {
    /// Of the certificates, and of the key.
    files: [PathBuf; 2],
    clock: Clock,
    current: Mutex<Current>,
}

#[derive(Debug)]
struct Current {
    key: Arc<CertifiedKey>,
    looked: Duration,
    is_failing: bool,
}

impl Tls {
    /// # Errors
    /// `Invalid`, one sentence.
    pub(super) fn of(Config { s3, http, .. }: &Config, clock: &Clock) -> Result<Self> {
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
        (None, Some(_)) => return Err(Error::invalid("set certificate_file beside key_file")),
        (Some(certificate), key) => [certificate.clone(), key.unwrap_or(certificate).clone()],
    };
    let current = Current { key: read(&files)?, looked: clock.elapsed(), is_failing: false };
    let certificate = Certificate { files, clock: clock.clone(), current: Mutex::new(current) };
    let mut config = ServerConfig::builder_with_provider(default_provider().into())
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::internal("TLS can't be set up").with_source(error))?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(certificate));
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Some(Arc::new(config)))
}

fn read([certificate, key]: &[PathBuf; 2]) -> Result<Arc<CertifiedKey>> {
    let wrong = |file: &PathBuf, why: &str| Error::invalid(format!("{} {why}", file.display()));
    let bytes =
        |file| fs::read(file).map_err(|error| wrong(file, "can't be read").with_source(error));
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes(certificate)?).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain = chain.ok_or_else(|| wrong(certificate, "has no certificate; give it as PEM"))?;
    let secret = PrivateKeyDer::from_pem_slice(&bytes(key)?)
        .map_err(|_| wrong(key, "has no private key; give it as PEM, without a password"))?;
    let both = CertifiedKey::from_der(chain, secret, &default_provider());
    both.map(Arc::new)
        .map_err(|error| wrong(key, "does not fit the certificate").with_source(error))
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let now = self.clock.elapsed();
        if now >= current.looked + LOOK_EVERY {
            let read = read(&self.files);
            if let (Err(error), false) = (&read, current.is_failing) {
                tracing::warn!(%error, "the former certificate stays in use");
            }
            let is_failing = read.is_err();
            let key = read.unwrap_or_else(|_| Arc::clone(&current.key));
            *current = Current { key, looked: now, is_failing };
        }
        Some(Arc::clone(&current.key))
    }
}
