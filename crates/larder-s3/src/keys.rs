// SPDX-License-Identifier: Apache-2.0
//! The key pairs that may sign requests.
//!
//! Those that are inserted here are the *owners*, which may everything. Named keys come and go
//! while the face runs, and temporary ones are made of either.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use http::StatusCode;
use larder_client::{
    Principal,
    rights::{
        Rights,
        session::{self, Session},
    },
};
use larder_core::{Error, KeyPair, Result, UnixMillis};
use s3s::{
    S3Error, S3ErrorCode, S3Result,
    auth::{S3Auth, SecretKey},
};

use crate::refusal::{Refusal, sentence};

/// The header with the token of a temporary key.
pub(crate) const TOKEN: &str = "x-amz-security-token";

/// Access keys and their secrets.
#[derive(Clone, Default)]
pub struct Keys {
    pub(crate) rights: Arc<Rights>,
}

impl Keys {
    /// No key at all.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a pair; an access key that was there gets the new secret.
    ///
    /// # Errors
    /// `Invalid` when the access key could not stand in a signature or the secret is empty.
    pub fn insert(&mut self, access_key: &str, secret: String) -> Result<()> {
        let legal = |c: u8| c.is_ascii_alphanumeric() || b"-_.@+=".contains(&c);
        if access_key.is_empty() || !access_key.bytes().all(legal) {
            return Err(Error::invalid(format!(
                "'{access_key}' is not an access key; use letters, digits and -_.@+="
            )));
        }
        if secret.is_empty() {
            return Err(Error::invalid(format!("the secret of access key {access_key} is empty")));
        }
        let mut owners = self.rights.owners();
        owners.retain(|it| *it.access_key_id != *access_key);
        owners.push(KeyPair { access_key_id: access_key.into(), secret_access_key: secret.into() });
        self.rights.set_owners(owners);
        Ok(())
    }

    /// From now on these are the owners there, and no others.
    pub fn own(&self, rights: &Rights) {
        rights.set_owners(self.rights.owners());
    }

    /// These, and the named ones.
    pub(crate) fn with(self, rights: &Arc<Rights>) -> Self {
        self.own(rights);
        Self { rights: Arc::clone(rights) }
    }

    /// The lasting pair behind an access key, and whether it has a name.
    fn parent(&self, access_key: &str) -> Option<(KeyPair, bool)> {
        let lasting = session::parent_of(access_key).unwrap_or(access_key);
        self.rights
            .pair(lasting)
            .map(|pair| (pair, true))
            .or_else(|| Some((self.rights.owner(lasting)?, false)))
    }

    /// What an access key signs with.
    pub(crate) fn pair(&self, access_key: &str) -> Option<KeyPair> {
        Some(own_pair(&self.parent(access_key)?.0, access_key))
    }

    /// Who has signed with a pair, which may be gone since that was checked.
    pub(crate) fn principal(
        &self,
        pair: &KeyPair,
        token: Option<&str>,
        now: UnixMillis,
    ) -> Result<Principal, Refusal> {
        let unknown = || {
            Refusal::new(
                StatusCode::FORBIDDEN,
                "InvalidAccessKeyId",
                sentence("InvalidAccessKeyId"),
            )
        };
        let id = &pair.access_key_id;
        let (parent, is_named) =
            self.parent(id).filter(|(it, _)| own_pair(it, id) == *pair).ok_or_else(unknown)?;
        let session = session::parent_of(id).map(|_| {
            let opened = token.and_then(|token| Session::open(&parent, id, token));
            opened.ok_or_else(|| {
                Refusal::bad_request(
                    "InvalidToken",
                    "Send the session token that came with this key",
                )
            })
        });
        if !is_named && session.is_none() {
            return Ok(Principal::Key(id.clone()));
        }
        let holder = self.rights.of_signer(is_named.then_some(parent), session.transpose()?);
        match holder.map_err(|error| Refusal::of(&error))? {
            holder if !holder.is_expired(now) => Ok(Principal::Holder(id.clone(), holder)),
            holder if holder.session().is_none() => Err(unknown()),
            _ => Err(Refusal::bad_request("ExpiredToken", "The provided token has expired.")),
        }
    }

    /// Whether nobody can sign.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rights.owners().is_empty()
    }
}

fn own_pair(parent: &KeyPair, access_key: &str) -> KeyPair {
    if *parent.access_key_id == *access_key {
        parent.clone()
    } else {
        session::pair(parent, access_key)
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.rights.owners().iter().map(|it| &it.access_key_id)).finish()
    }
}

#[async_trait]
impl S3Auth for Keys {
    async fn get_secret_key(&self, access_key: &str) -> S3Result<SecretKey> {
        let secret = self.pair(access_key).map(|it| SecretKey::from(&*it.secret_access_key));
        secret.ok_or_else(|| S3Error::new(S3ErrorCode::InvalidAccessKeyId))
    }
}

#[cfg(test)]
mod tests {
    use super::Keys;

    #[test]
    fn debug_shows_access_keys_only() {
        let mut keys = Keys::new();
        keys.insert("LARDER1", "very-secret".into()).expect("legal");
        let shown = format!("{keys:?}");
        assert!(shown.contains("LARDER1") && !shown.contains("secret"), "{shown}");
        assert!(keys.insert("a/b", "x".into()).is_err());
        assert!(keys.insert("ok", String::new()).is_err());
    }
}
