// SPDX-License-Identifier: Apache-2.0
//! TLS trust roots: the system's certificate authorities, plus those in an optional PEM file.

use std::{error::Error as StdError, path::Path, sync::Arc};

use larder_core::{Error, Result};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, pem::PemObject};

use super::verifier::{TrustedCertificates, is_about_issuer};

/// Builds the TLS client configuration. Missing system certificates are not an error: plain HTTP
/// needs none, and HTTPS then fails with a clear error from rustls.
///
/// Fails with `Invalid` if `ca_file` cannot be read or holds no valid certificate.
pub fn client_config(ca_file: Option<&Path>) -> Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    let mut trusted = rustls_native_certs::load_native_certs().certs;
    let (_, ignored) = roots.add_parsable_certificates(trusted.iter().cloned());
    if ignored > 0 {
        tracing::debug!(ignored, "some system certificates could not be read");
    }
    if let Some(path) = ca_file {
        trusted.extend(add_file(&mut roots, path)?);
    }
    #[expect(deprecated, reason = "the provider with post-quantum key exchange needs cmake")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::internal("failed to initialize TLS").with_source(error))?;
    let verifier = TrustedCertificates::new(roots, trusted, &provider);
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    Ok(builder.with_no_client_auth())
}

/// Returns the reason if `error` is a certificate validation failure. I/O errors do not expose
/// their inner error as `source`, so they are unwrapped explicitly.
pub(super) fn certificate_error(error: &(dyn StdError + 'static)) -> Option<String> {
    if let Some(rustls::Error::InvalidCertificate(what)) = error.downcast_ref() {
        let is_untrusted = is_about_issuer(what);
        return Some(if is_untrusted {
            "its issuer is not trusted".into()
        } else {
            what.to_string()
        });
    }
    let inner = error.downcast_ref::<std::io::Error>()?.get_ref()?;
    certificate_error(inner)
}

/// Adds the certificates of a PEM file to `roots`, and returns them.
fn add_file(roots: &mut RootCertStore, path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let shown = path.display();
    let wrong = |what: &str| Error::invalid(format!("the CA file {shown} {what}"));
    let certificates = CertificateDer::pem_file_iter(path)
        .map_err(|error| wrong("can't be read").with_source(error))?;
    let mut added = Vec::new();
    for certificate in certificates {
        let certificate =
            certificate.map_err(|error| wrong("is not a PEM file").with_source(error))?;
        roots
            .add(certificate.clone())
            .map_err(|error| wrong("contains an invalid certificate").with_source(error))?;
        added.push(certificate);
    }
    if added.is_empty() {
        return Err(wrong("contains no certificate; provide a PEM file with at least one"));
    }
    Ok(added)
}
