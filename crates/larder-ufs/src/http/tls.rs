// SPDX-License-Identifier: Apache-2.0
//! TLS trust roots: the system's certificate authorities, plus those in an optional PEM file.

use std::{error::Error as StdError, path::Path, sync::Arc};

use larder_core::{Error, Result};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, pem::PemObject};

/// Builds the TLS client configuration. Missing system certificates are not an error: plain HTTP
/// needs none, and HTTPS then fails with a clear error from rustls.
/// Fails with `Invalid` if `ca_file` cannot be read or holds no valid certificate.
pub fn client_config(ca_file: Option<&Path>) -> Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    let (_, ignored) =
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if ignored > 0 {
        tracing::debug!(ignored, "some system certificates could not be read");
    }
    if let Some(path) = ca_file {
        add_file(&mut roots, path)?;
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::internal("failed to initialize TLS").with_source(error))?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

/// Returns the reason if `error` is a certificate validation failure. I/O errors do not expose
/// their inner error as `source`, so they are unwrapped explicitly.
pub(super) fn certificate_error(error: &(dyn StdError + 'static)) -> Option<String> {
    if let Some(rustls::Error::InvalidCertificate(what)) = error.downcast_ref() {
        return Some(what.to_string());
    }
    let inner = error.downcast_ref::<std::io::Error>()?.get_ref()?;
    certificate_error(inner)
}

fn add_file(roots: &mut RootCertStore, path: &Path) -> Result<()> {
    let shown = path.display();
    let wrong = |what: &str| Error::invalid(format!("the CA file {shown} {what}"));
    let certificates = CertificateDer::pem_file_iter(path)
        .map_err(|error| wrong("can't be read").with_source(error))?;
    let mut count = 0;
    for certificate in certificates {
        let certificate =
            certificate.map_err(|error| wrong("is not a PEM file").with_source(error))?;
        roots
            .add(certificate)
            .map_err(|error| wrong("contains an invalid certificate").with_source(error))?;
        count += 1;
    }
    if count == 0 {
        return Err(wrong("contains no certificate; provide a PEM file with at least one"));
    }
    Ok(())
}
