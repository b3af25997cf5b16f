// SPDX-License-Identifier: Apache-2.0
//! The cluster key: the shared secret that authenticates nodes.
//!
//! A request carries an HMAC of its body (the *proof*), and the reply carries an HMAC of that
//! proof. Neither can be forged without the key, so a node without the key is neither served nor
//! trusted. If TLS is turned off, an eavesdropper can still replay a request.

use std::{fs, path::Path};

use larder_core::{Error, Result};
use ring::hmac::{self, HMAC_SHA256};

/// A shorter key could be guessed.
const KEY_LENGTH_MIN: usize = 16;
const KEY_LENGTH_MAX: u64 = 4096;
/// How a key that Larder has generated for a user begins.
pub(crate) const GENERATED_PREFIX: &str = "generated-by-larder-";

/// The secret shared by all nodes of a cluster.
#[derive(Clone, derive_more::Debug)]
#[debug("ClusterKey")]
pub struct ClusterKey(Vec<u8>);

impl ClusterKey {
    /// Reads the key from a file, ignoring leading and trailing whitespace.
    ///
    /// Fails with `Invalid` if the file is unreadable, or the key is too short or too long.
    pub fn read(path: &Path) -> Result<Self> {
        let shown = path.display();
        let unreadable = |error| {
            Error::invalid(format!("cannot read cluster key file {shown}")).with_source(error)
        };
        if fs::metadata(path).map_err(unreadable)?.len() > KEY_LENGTH_MAX {
            return Err(Error::invalid(format!("{shown} is too large to be a cluster key")));
        }
        let bytes = fs::read(path).map_err(unreadable)?;
        let key = bytes.trim_ascii();
        if key.len() < KEY_LENGTH_MIN {
            return Err(Error::invalid(format!(
                "the cluster key in {shown} is shorter than {KEY_LENGTH_MIN} characters; \
                 generate one with `openssl rand -hex 32`"
            )));
        }
        Ok(Self(key.to_owned()))
    }

    /// Returns whether this key comes from [`ClusterKey::of_user`]. All nodes of a cluster agree on
    /// that, wherever each has read the key.
    pub fn is_generated(&self) -> bool {
        self.0.starts_with(GENERATED_PREFIX.as_bytes())
    }

    /// Derives a shared secret for `purpose`. The cluster key cannot be recovered from it.
    pub fn derive(&self, purpose: &str) -> [u8; 32] {
        let code = self.mac("derive", purpose.as_bytes()).sign();
        code.as_ref().try_into().expect("32 bytes")
    }

    /// Returns the HMAC of `text` in hexadecimal. `purpose` provides domain separation.
    pub(crate) fn sign(&self, purpose: &str, text: &[u8]) -> String {
        hex::encode(self.mac(purpose, text).sign())
    }

    /// Returns whether `proof` is the HMAC of `text`. The comparison takes constant time.
    pub(crate) fn verify(&self, purpose: &str, text: &[u8], proof: &str) -> bool {
        let Ok(code) = hex::decode(proof) else { return false };
        // Hash both values again, because `ring` only offers constant-time comparison of HMAC tags.
        let key = hmac::Key::new(HMAC_SHA256, &self.0);
        let own = self.mac(purpose, text).sign();
        let received = hmac::sign(&key, &code);
        hmac::verify(&key, own.as_ref(), received.as_ref()).is_ok()
    }

    fn mac(&self, purpose: &str, text: &[u8]) -> hmac::Context {
        let mut mac = hmac::Context::with_key(&hmac::Key::new(HMAC_SHA256, &self.0));
        mac.update(purpose.as_bytes());
        mac.update(b"\0");
        mac.update(text);
        mac
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_is_bound_to_key_text_and_purpose() {
        let key = ClusterKey(b"1".to_vec());
        let other = ClusterKey(b"2".to_vec());
        let proof = key.sign("hello", b"text");
        assert!(key.verify("hello", b"text", &proof));
        assert!(!other.verify("hello", b"text", &proof));
        assert!(!key.verify("hello", b"texts", &proof) && !key.verify("piece", b"text", &proof));
        for wrong in ["", "0", "zz", "é", &proof[2..], &format!("{proof}00")] {
            assert!(!key.verify("hello", b"text", wrong), "{wrong}");
        }
        assert!(!format!("{key:?}").contains('1'));
    }

    #[test]
    fn key_file_must_exist_and_be_long_enough() {
        let file = std::env::temp_dir().join(format!("larder-key-{}", std::process::id()));
        fs::write(&file, "0123456789abcdef\n").expect("written");
        assert_eq!(ClusterKey::read(&file).expect("a key").0, b"0123456789abcdef");
        fs::write(&file, "  short  \n").expect("written");
        assert!(ClusterKey::read(&file).expect_err("too short").message().contains("openssl"));
        fs::remove_file(&file).expect("the file exists");
        assert!(ClusterKey::read(&file).is_err());
    }
}
