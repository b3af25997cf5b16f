// SPDX-License-Identifier: Apache-2.0
//! Detects the format of an HDFS `credentials_file` from its first bytes, and builds the errors for
//! missing Kerberos credentials.

use std::{
    fmt::Display,
    fs::{self, File},
    io::Read,
    path::Path,
};

use larder_core::{Error, Result};

use super::token;
use crate::http::headers::sanitize;

const FILE_BYTES_MAX: u64 = 1 << 20;

/// The content of a credentials file.
pub(super) enum HadoopCredentials {
    Keytab,
    TicketCache,
    /// Hadoop's binary token file.
    TokenStorage(Vec<u8>),
    /// A delegation token in the text form that WebHDFS returns.
    UrlString(String),
}

impl HadoopCredentials {
    pub(super) fn read(file: &Path) -> Result<Self> {
        let mut bytes = Vec::new();
        File::open(file).and_then(|it| it.take(FILE_BYTES_MAX).read_to_end(&mut bytes)).map_err(
            |error| unusable(file, error, "make it readable by the user that runs Larder"),
        )?;
        match bytes[..] {
            [5, 1 | 2, ..] => return Ok(Self::Keytab),
            [5, 3 | 4, ..] => return Ok(Self::TicketCache),
            _ => {}
        }
        // A binary token file starts with `HDTS`, but a text token could too, so also check for the
        // non-printable format byte that follows.
        if bytes.strip_prefix(token::MAGIC).is_some_and(|it| it.first().is_none_or(|it| *it < 9)) {
            return Ok(Self::TokenStorage(bytes));
        }
        let text = str::from_utf8(&bytes).unwrap_or_default().trim_start_matches('\u{feff}').trim();
        if text.is_empty() || !text.bytes().all(|it| it.is_ascii_graphic()) {
            let cause = "not a keytab, ticket cache or delegation token";
            return Err(unusable(file, cause, "set credentials_file to one of these"));
        }
        Ok(Self::UrlString(text.to_owned()))
    }
}

/// Selects the delegation token for one of `authorities`, and returns it in the form used in URLs.
/// `bytes` is the content of the token storage file `file`.
pub(super) fn select_token(file: &Path, bytes: &[u8], authorities: &[String]) -> Result<String> {
    let remedy = "create it with `hdfs fetchdt` for this cluster only";
    let tokens =
        token::parse(bytes).ok_or_else(|| unusable(file, "the token file is corrupt", remedy))?;
    if let Some(token) = token::find(&tokens, authorities).or_else(|| token::only(&tokens)) {
        return Ok(token.url_string());
    }
    if tokens.is_empty() {
        return Err(unusable(file, "it contains no HDFS delegation token", remedy));
    }
    let services: Vec<_> = tokens.iter().map(token::DelegationToken::authority).collect();
    let cause = format!("its tokens are for {}", sanitize(&services.join(", "), 200));
    Err(unusable(file, cause, remedy))
}

pub(super) fn unusable(file: &Path, cause: impl Display, remedy: &str) -> Error {
    Error::invalid(format!("cannot use {} for HDFS ({cause}); {remedy}", file.display()))
}

/// Returns the error for a failure to obtain a Kerberos ticket.
pub(super) fn no_ticket(cause: &str) -> Error {
    let lowercase = cause.to_lowercase();
    let remedy = if lowercase.contains("server ") && lowercase.contains("not found") {
        "use the host name from the server's principal, and check the realm in krb5.conf"
    } else if cause.contains("/tmp/") && has_private_tmp() {
        "systemd's PrivateTmp hides the tickets in /tmp, so run `sudo -u larder kinit -c \
         /var/lib/larder/krb5cc PRINCIPAL` and set KRB5CCNAME=/var/lib/larder/krb5cc in \
         /etc/larder/environment, or set credentials_file to a keytab"
    } else {
        "run kinit, or set credentials_file to a current keytab and profile to its principal"
    };
    // Strip the boilerplate that GSSAPI prepends to most errors.
    let cause = cause.rsplit("more information: ").next().unwrap_or(cause);
    Error::denied(format!("HDFS requires Kerberos ({}); {remedy}", sanitize(cause, 300)))
}

pub(super) fn no_library() -> Error {
    Error::denied(
        "HDFS requires Kerberos, but libgssapi_krb5.so.2 cannot be loaded; install \
         libgssapi-krb5-2 or krb5-libs, and use a dynamically linked build of Larder",
    )
}

fn has_private_tmp() -> bool {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    mounts.lines().any(|line| line.contains("/systemd-private-") && line.contains(" /tmp "))
}
