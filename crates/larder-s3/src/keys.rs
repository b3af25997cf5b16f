// SPDX-License-Identifier: Apache-2.0
//! The credentials that may sign requests.
//!
//! Keys inserted here are *owner* keys, which have full access. Named keys are added and removed at
//! run time, and temporary keys are derived from either kind.

use std::sync::Arc;

use async_trait::async_trait;
use http::StatusCode;
use larder_client::{
    Principal,
    rights::{AccessControl, login::LoginError},
};
use larder_core::{Credentials, Error, Result, UnixMillis};
use s3s::{
    S3Error, S3ErrorCode, S3Result,
    auth::{S3Auth, SecretKey},
};

use crate::error::{ErrorReply, UNKNOWN_KEY};

/// The header that carries the session token of a temporary key.
pub(crate) const TOKEN: &str = "x-amz-security-token";

/// Access keys and their secrets.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("{:?}", Vec::from_iter(self.rights.owners().iter().map(|it| &it.access_key_id)))]
pub struct AccessKeys {
    pub(crate) rights: Arc<AccessControl>,
}

impl AccessKeys {
    /// Creates an empty set.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds an owner key, or replaces the secret of an existing one.
    ///
    /// Fails with `Invalid` if the access key is not usable in a signature or the secret is empty.
    pub fn insert(&mut self, access_key: &str, secret: String) -> Result<()> {
        let is_valid = |c: u8| c.is_ascii_alphanumeric() || b"-_.@+=".contains(&c);
        if access_key.is_empty() || !access_key.bytes().all(is_valid) {
            return Err(Error::invalid(format!(
                "invalid access key '{access_key}'; use letters, digits and -_.@+="
            )));
        }
        if secret.is_empty() {
            return Err(Error::invalid(format!("the secret of access key {access_key} is empty")));
        }
        let mut owners = self.rights.owners();
        owners.retain(|it| *it.access_key_id != *access_key);
        owners.push(Credentials {
            access_key_id: access_key.into(),
            secret_access_key: secret.into(),
        });
        self.rights.set_owners(owners);
        Ok(())
    }

    /// Replaces the owner keys in `rights` with these keys.
    pub fn install_as_owners(&self, rights: &AccessControl) {
        rights.set_owners(self.rights.owners());
    }

    /// Installs these owner keys in `rights`, and returns a set that also includes its named keys.
    pub(crate) fn attach_to(self, rights: &Arc<AccessControl>) -> Self {
        self.install_as_owners(rights);
        Self { rights: Arc::clone(rights) }
    }

    /// Returns the signing credentials for an access key.
    pub(crate) fn credentials(&self, access_key: &str) -> Option<Credentials> {
        self.rights.signing_credentials(access_key)
    }

    /// Returns the principal for `credentials`. Can fail even after the signature was verified,
    /// because the key may have been revoked since.
    pub(crate) fn principal(
        &self,
        credentials: &Credentials,
        token: Option<&str>,
        now: UnixMillis,
    ) -> Result<Principal, ErrorReply> {
        let id = credentials.access_key_id.clone();
        match self.rights.login(credentials, token, now) {
            Ok(None) => Ok(Principal::Key(id)),
            Ok(Some(identity)) => Ok(Principal::Restricted(id, identity)),
            Err(LoginError::UnknownKey) => {
                Err(ErrorReply::new(StatusCode::FORBIDDEN, "InvalidAccessKeyId", UNKNOWN_KEY))
            }
            Err(LoginError::InvalidToken) => Err(ErrorReply::bad_request(
                "InvalidToken",
                "The session token is missing or invalid; send the token that was issued with \
                 this key",
            )),
            Err(LoginError::ExpiredToken) => Err(ErrorReply::expired_token()),
            Err(LoginError::InvalidPolicy(error)) => Err(ErrorReply::from_error(&error)),
        }
    }

    /// Returns whether there are no owner keys.
    pub fn is_empty(&self) -> bool {
        self.rights.owners().is_empty()
    }
}

#[async_trait]
impl S3Auth for AccessKeys {
    async fn get_secret_key(&self, access_key: &str) -> S3Result<SecretKey> {
        let secret = self.credentials(access_key).map(|it| SecretKey::from(&*it.secret_access_key));
        secret.ok_or_else(|| S3Error::new(S3ErrorCode::InvalidAccessKeyId))
    }
}

#[cfg(test)]
mod tests {
    use super::AccessKeys;

    #[test]
    fn debug_shows_access_keys_only() {
        let mut keys = AccessKeys::new();
        keys.insert("LARDER1", "very-secret".into()).expect("valid key");
        let shown = format!("{keys:?}");
        assert!(shown.contains("LARDER1") && !shown.contains("secret"), "{shown}");
        assert!(keys.insert("a/b", "x".into()).is_err());
        assert!(keys.insert("ok", String::new()).is_err());
    }
}
