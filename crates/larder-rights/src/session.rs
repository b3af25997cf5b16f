// SPDX-License-Identifier: Apache-2.0
//! Stateless temporary credentials.
//!
//! Temporary credentials inherit the permissions of a long-term access key, their *parent*. The
//! temporary access key id contains the parent's id. The temporary secret and the key that encrypts
//! the session token are both derived from the parent's secret. Any node that knows the parent can
//! therefore verify the credentials, and they become invalid when the parent is removed or rotated.

use std::sync::Arc;

use larder_core::{Credentials, Result, UnixMillis};
use serde::{Deserialize, Serialize};

use crate::secret::{derive, letters, random, seal, unseal};

const PREFIX: &str = "LARDERTEMP0";
/// The number of random characters between the prefix and the parent's access key.
const RANDOM: usize = 24;
/// The maximum lifetime of a token without an issue time, in milliseconds.
const UNDATED_LIFE_MAX: i64 = 12 * 3_600_000;

/// The contents of a session token.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The session name chosen by the caller.
    pub name: String,
    /// The expiration time.
    pub until: UnixMillis,
    /// An optional session policy, which further restricts the permissions.
    pub policy: Option<String>,
    /// The access key and IP address of the caller that assumed the role with a named key. The
    /// session is valid only while that key still has permission to assume the role.
    #[serde(rename = "asked_by")]
    pub assumed_by: Option<(Arc<str>, Option<std::net::IpAddr>)>,
    /// Whether the role was assumed over TLS.
    #[serde(default)]
    #[serde(rename = "asked_over_tls")]
    pub assumed_over_tls: bool,
    /// The issue time. Tokens from earlier releases lack it.
    #[serde(default)]
    pub issued: Option<UnixMillis>,
    /// Whether the session comes from `GetSessionToken`, and so represents a user rather than an
    /// assumed role.
    #[serde(default)]
    pub is_user: bool,
}

/// Returns the parent's access key if `access_key` is temporary.
pub fn parent_of(access_key: &str) -> Option<&str> {
    access_key.strip_prefix(PREFIX)?.get(RANDOM..)
}

/// Derives the credentials for a temporary access key.
pub fn derive_credentials(parent: &Credentials, access_key: &str) -> Credentials {
    Credentials {
        access_key_id: access_key.into(),
        secret_access_key: secret(parent, "sign", access_key).into(),
    }
}

fn secret(parent: &Credentials, purpose: &str, access_key: &str) -> String {
    letters(
        derive(parent.secret_access_key.as_bytes(), [purpose, access_key].concat().as_bytes())
            .as_ref(),
    )
}

impl Session {
    /// Issues new temporary credentials and their session token.
    pub fn issue(&self, parent: &Credentials) -> Result<(Credentials, String)> {
        let access_key =
            format!("{PREFIX}{}{}", letters(&random::<RANDOM>()?), parent.access_key_id);
        Ok((
            derive_credentials(parent, &access_key),
            seal(secret(parent, "seal", &access_key).as_bytes(), self)?,
        ))
    }

    /// Returns the issue time, or the earliest possible one if the token lacks it.
    pub(crate) fn issue_time(&self) -> UnixMillis {
        self.issued.unwrap_or(UnixMillis(self.until.0.saturating_sub(UNDATED_LIFE_MAX)))
    }

    /// Decrypts a token. Returns `None` unless it was issued for this access key.
    pub fn open(parent: &Credentials, access_key: &str, token: &str) -> Option<Self> {
        unseal(secret(parent, "seal", access_key).as_bytes(), token)
    }
}
