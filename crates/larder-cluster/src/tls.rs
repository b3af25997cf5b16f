// SPDX-License-Identifier: Apache-2.0
//! TLS between nodes, using raw public keys instead of certificates. The key pair is derived from
//! the cluster key, so only holders of that key can act as a server.

use std::{error::Error as StdError, io, iter, sync::Arc};

use larder_core::{Error, Result};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, ServerConfig, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{
        CryptoProvider, WebPkiSupportedAlgorithms,
        ring::{cipher_suite::TLS13_AES_128_GCM_SHA256, sign::any_eddsa_type},
        verify_tls13_signature_with_raw_key,
    },
    pki_types::{
        CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
    },
    server::AlwaysResolvesServerRawPublicKeys,
    sign::CertifiedKey,
    version::TLS13,
};

use crate::key::ClusterKey;

/// The PKCS #8 prefix that precedes the 32 bytes of an Ed25519 key (RFC 8410, section 7).
const ED25519_PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// The client and server TLS configurations of a cluster.
pub(crate) struct ClusterTls {
    pub(crate) client: ClientConfig,
    pub(crate) server: Arc<ServerConfig>,
}

impl ClusterTls {
    /// # Errors
    /// `Internal` if rustls rejects the derived key or the configuration.
    pub(crate) fn new(key: &ClusterKey) -> Result<Self> {
        let failed = |error: rustls::Error| {
            Error::internal("failed to set up TLS between nodes").with_source(error)
        };
        let private = [&ED25519_PKCS8_PREFIX[..], &key.derive("tls")].concat();
        let signing = any_eddsa_type(&PrivatePkcs8KeyDer::from(private)).map_err(failed)?;
        let public = signing.public_key().map(|public| public.into_owned());
        let public =
            public.ok_or_else(|| Error::internal("the derived TLS key has no public key"))?;
        // On processors with AES instructions, this is the cheapest suite of TLS 1.3.
        let cipher_suites = vec![TLS13_AES_128_GCM_SHA256];
        #[expect(deprecated, reason = "the provider with post-quantum key exchange needs cmake")]
        let ring = rustls::crypto::ring::default_provider();
        let provider = Arc::new(CryptoProvider { cipher_suites, ..ring });
        let certified = CertifiedKey::new(vec![CertificateDer::from(public.to_vec())], signing);
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(failed)?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(certified.into())));
        let verifier =
            ClusterKeyVerifier { public, algorithms: provider.signature_verification_algorithms };
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(failed)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        Ok(Self { client, server: Arc::new(server) })
    }
}

/// Returns whether a connection has failed because the server has another cluster's key pair.
pub(crate) fn is_key_mismatch(error: &(dyn StdError + 'static)) -> bool {
    // The source of an I/O error is not the error that it wraps, but the source of that.
    let mut causes =
        iter::successors(Some(error), |&cause| match cause.downcast_ref::<io::Error>() {
            Some(wrapper) => wrapper.get_ref().map(|inner| inner as &(dyn StdError + 'static)),
            None => cause.source(),
        });
    causes.any(|it| matches!(it.downcast_ref(), Some(rustls::Error::InvalidCertificate(_))))
}

/// Accepts only servers that hold this cluster's key pair.
#[derive(Debug)]
struct ClusterKeyVerifier {
    public: SubjectPublicKeyInfoDer<'static>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ClusterKeyVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if end_entity.as_ref() == self.public.as_ref() {
            return Ok(ServerCertVerified::assertion());
        }
        Err(CertificateError::ApplicationVerificationFailure.into())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("nodes only support TLS 1.3".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let key = SubjectPublicKeyInfoDer::from(cert.as_ref());
        verify_tls13_signature_with_raw_key(message, &key, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
