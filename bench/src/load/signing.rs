// SPDX-License-Identifier: Apache-2.0
//! Builds SigV4-signed requests as raw HTTP bytes.

use std::{fmt, net::SocketAddr, path::Path, time::Duration};

use anyhow::{Context as _, Result, bail};
use futures::FutureExt as _;
use http::{HeaderValue, Method, Request, header, request::Parts};
use larder_core::ByteRange;
use reqsign_aws_v4::{Credential, RequestSigner};
use reqsign_core::{Context, SignRequest as _};
use reqsign_crypto_rustcrypto::RustCryptoProvider;

/// The region that requests are signed for.
pub const REGION: &str = "us-east-1";
/// Lifetime of a presigned URL.
const PRESIGN_EXPIRY: Duration = Duration::from_secs(24 * 3_600);
/// The headers of a GET by boto3 that it signs, and the others.
const SDK_SIGNED: [(&str, &str); 2] = [
    ("x-amz-checksum-mode", "ENABLED"),
    ("x-amz-content-sha256", "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"),
];
const SDK_UNSIGNED: &str = "Accept-Encoding: identity\r\n\
    User-Agent: Boto3/1.40.0 md/Botocore#1.40.0 ua/2.1 os/linux md/arch#x86_64 lang/python\r\n\
    amz-sdk-invocation-id: 0b1e8a52-6f0c-4b1d-9a57-3c2d7e5f4a90\r\n\
    amz-sdk-request: attempt=1\r\n\r\n";

/// S3 credentials. The `Debug` output omits the secret.
#[derive(Clone)]
pub struct S3Credentials {
    /// The access key.
    pub access: String,
    /// The secret key.
    pub secret: String,
}

impl fmt::Debug for S3Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Credentials").field("access", &self.access).finish_non_exhaustive()
    }
}

impl S3Credentials {
    /// Reads the `[default]` profile of an AWS credentials file.
    pub fn from_file(path: &Path) -> Result<Self> {
        let text = std::fs::read_to_string(path)
            .with_context(|| format!("cannot read the credentials in {}", path.display()))?;
        Self::parse(&text)
            .with_context(|| format!("no [default] credentials in {}", path.display()))
    }

    fn parse(text: &str) -> Option<Self> {
        let profile = text.lines().map(str::trim).skip_while(|line| *line != "[default]").skip(1);
        let mut access = None;
        let mut secret = None;
        for line in profile.take_while(|line| !line.starts_with('[')) {
            let Some((name, value)) = line.split_once('=') else { continue };
            match name.trim() {
                "aws_access_key_id" => access = Some(value.trim().to_owned()),
                "aws_secret_access_key" => secret = Some(value.trim().to_owned()),
                _ => {}
            }
        }
        Some(Self { access: access?, secret: secret? })
    }
}

/// A serialized request, and the expected length of its response body.
#[derive(Debug, Clone)]
pub struct PreparedRequest {
    /// The request's headers and body.
    pub bytes: Vec<u8>,
    /// The expected length of the response body, if known.
    pub expected_length: Option<u64>,
}

/// Signs requests for one server.
#[derive(Debug, Clone)]
pub struct Signer {
    /// The server's address.
    pub address: SocketAddr,
    /// Credentials that the server accepts.
    pub keys: S3Credentials,
}

impl Signer {
    /// Builds a signed GET of `path` (already percent-encoded) that expects `length` bytes.
    pub fn get(&self, path: &str, length: u64) -> Result<PreparedRequest> {
        let bytes = self.sign(&Method::GET, path, &[])?;
        Ok(PreparedRequest { bytes, expected_length: Some(length) })
    }

    /// Builds a GET with the headers that boto3 sends and signs.
    pub fn get_like_an_sdk(&self, path: &str, length: u64) -> Result<PreparedRequest> {
        let mut bytes = self.sign_with(&Method::GET, path, &SDK_SIGNED, &[])?;
        bytes.truncate(bytes.len() - 2);
        bytes.extend_from_slice(SDK_UNSIGNED.as_bytes());
        Ok(PreparedRequest { bytes, expected_length: Some(length) })
    }

    /// Builds a signed GET of a byte range. As with most clients, the `Range` header is not signed.
    pub fn get_range(&self, path: &str, range: ByteRange) -> Result<PreparedRequest> {
        let mut bytes = self.sign(&Method::GET, path, &[])?;
        bytes.truncate(bytes.len() - 2);
        let first = range.start;
        let last = range.end - 1;
        bytes.extend_from_slice(format!("Range: bytes={first}-{last}\r\n\r\n").as_bytes());
        Ok(PreparedRequest { bytes, expected_length: Some(range.length()) })
    }

    /// Builds a GET of `path` that uses a presigned URL.
    pub fn presigned(&self, path: &str, length: u64) -> Result<PreparedRequest> {
        let host = self.address.to_string();
        let request = Request::builder().uri(format!("http://{host}{path}"));
        let mut head = request.header(header::HOST, &host).body(())?.into_parts().0;
        self.add_signature(&mut head, Some(PRESIGN_EXPIRY))?;
        let target = head.uri.path_and_query().context("a signed request has a path")?;
        let bytes = format!("GET {target} HTTP/1.1\r\nHost: {host}\r\n\r\n").into_bytes();
        Ok(PreparedRequest { bytes, expected_length: Some(length) })
    }

    /// Builds a signed PUT of `body` to `path`.
    pub fn put(&self, path: &str, body: &[u8]) -> Result<PreparedRequest> {
        Ok(PreparedRequest { bytes: self.sign(&Method::PUT, path, body)?, expected_length: None })
    }

    /// Builds a signed POST of `body` to `path`.
    pub fn post(&self, path: &str, body: &[u8]) -> Result<PreparedRequest> {
        Ok(PreparedRequest { bytes: self.sign(&Method::POST, path, body)?, expected_length: None })
    }

    fn sign(&self, method: &Method, path: &str, body: &[u8]) -> Result<Vec<u8>> {
        self.sign_with(method, path, &[("x-amz-content-sha256", "UNSIGNED-PAYLOAD")], body)
    }

    fn sign_with(
        &self,
        method: &Method,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<Vec<u8>> {
        if !path.starts_with('/') {
            bail!("request path '{path}' must start with a slash");
        }
        let host = self.address.to_string();
        let request = Request::builder()
            .method(method)
            .uri(format!("http://{host}{path}"))
            .header(header::HOST, &host);
        let request = headers.iter().fold(request, |it, (name, value)| it.header(*name, *value));
        let (mut head, ()) = request.body(())?.into_parts();
        self.add_signature(&mut head, None)?;
        head.headers.insert(header::CONTENT_LENGTH, HeaderValue::from(body.len()));
        let mut bytes = format!("{method} {path} HTTP/1.1\r\n").into_bytes();
        for (name, value) in &head.headers {
            bytes.extend_from_slice(name.as_str().as_bytes());
            bytes.extend_from_slice(b": ");
            bytes.extend_from_slice(value.as_bytes());
            bytes.extend_from_slice(b"\r\n");
        }
        bytes.extend_from_slice(b"\r\n");
        bytes.extend_from_slice(body);
        Ok(bytes)
    }

    /// Adds the signature as a header, or as query parameters if `valid` gives an expiry.
    fn add_signature(&self, head: &mut Parts, valid: Option<Duration>) -> Result<()> {
        let key = Credential {
            access_key_id: self.keys.access.clone(),
            secret_access_key: self.keys.secret.clone(),
            ..Credential::default()
        };
        let signer = RequestSigner::new("s3", REGION);
        let signed = signer
            .sign_request(&Context::new().with_crypto(RustCryptoProvider), head, Some(&key), valid)
            .now_or_never();
        Ok(signed.context("signing with static credentials should not block")??)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_profile_is_read_and_the_secret_is_not_shown() {
        let text = "[other]\naws_access_key_id = no\n[default]\n\
                    aws_access_key_id = AK\naws_secret_access_key = S/K+\n[more]\n";
        let keys = S3Credentials::parse(text).unwrap();
        assert_eq!((keys.access.as_str(), keys.secret.as_str()), ("AK", "S/K+"));
        assert!(!format!("{keys:?}").contains("S/K+"));
        assert!(S3Credentials::parse("[default]\naws_access_key_id = AK\n").is_none());
    }

    #[test]
    fn a_prepared_request_is_complete() {
        let keys = S3Credentials { access: "AK".into(), secret: "SK".into() };
        let signer = Signer { address: "127.0.0.1:9710".parse().unwrap(), keys };
        let request = signer.get("/bench/4KiB/00001", 4096).unwrap();
        let text = String::from_utf8(request.bytes).unwrap();
        assert!(text.starts_with("GET /bench/4KiB/00001 HTTP/1.1\r\n"), "{text}");
        assert!(text.ends_with("\r\n\r\n"), "{text}");
        for part in ["host: 127.0.0.1:9710\r\n", "x-amz-date: ", "Credential=AK/", "Signature="] {
            assert!(text.contains(part), "{part} in {text}");
        }
        assert!(signer.get("bench", 0).is_err());
        let request = signer.get_range("/bench/x", ByteRange::new(5, 9)).unwrap();
        let text = String::from_utf8(request.bytes).unwrap();
        assert!(text.ends_with("\r\nRange: bytes=5-8\r\n\r\n"), "{text}");
        assert_eq!((text.matches("\r\n\r\n").count(), request.expected_length), (1, Some(4)));
    }
}
