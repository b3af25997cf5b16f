// SPDX-License-Identifier: Apache-2.0
//! Random secrets, key derivation and authenticated encryption.

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use larder_core::{Credentials, Error, Result};
use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hmac,
    rand::{SecureRandom, SystemRandom},
};
use serde::{Serialize, de::DeserializeOwned};

/// The Base32 alphabet. 32 divides 256, so mapping random bytes onto it is unbiased.
const ALPHABET: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";

pub(crate) fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled
        .map(|()| bytes)
        .map_err(|_| Error::internal("failed to get random bytes from the operating system"))
}

pub(crate) fn letters(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| char::from(ALPHABET[usize::from(*byte) % ALPHABET.len()])).collect()
}

pub(crate) fn generate_credentials() -> Result<Credentials> {
    let access_key_id = format!("LARDER{}", letters(&random::<14>()?)).into();
    Ok(Credentials { access_key_id, secret_access_key: letters(&random::<40>()?).into() })
}

/// Derives a purpose-specific secret, from which the original can't be recovered.
pub(crate) fn derive(secret: &[u8], purpose: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), purpose)
}

/// Derives a single-use encryption key from `secret` and a random salt. Each message has its own
/// key, so a fixed nonce is safe.
fn key(secret: &[u8], salt: &[u8; 24]) -> (LessSafeKey, Nonce) {
    let key = UnboundKey::new(&CHACHA20_POLY1305, derive(secret, salt).as_ref());
    (LessSafeKey::new(key.expect("32 bytes")), Nonce::assume_unique_for_key([0; NONCE_LEN]))
}

/// Encrypts and authenticates `value`.
pub fn seal(secret: &[u8], value: &impl Serialize) -> Result<String> {
    let salt = random()?;
    let mut bytes = serde_json::to_vec(value).expect("plain values");
    let (key, nonce) = key(secret, &salt);
    key.seal_in_place_append_tag(nonce, Aad::empty(), &mut bytes).expect("less than 256 GiB");
    Ok(BASE64.encode([&salt[..], &bytes].concat()))
}

/// Reverses [`seal`]. Returns `None` if the text is not authentic or not a `T`.
pub fn unseal<T: DeserializeOwned>(secret: &[u8], text: &str) -> Option<T> {
    let mut bytes = BASE64.decode(text).ok()?;
    let (salt, sealed) = bytes.split_first_chunk_mut()?;
    let (key, nonce) = key(secret, salt);
    serde_json::from_slice(key.open_in_place(nonce, Aad::empty(), sealed).ok()?).ok()
}
