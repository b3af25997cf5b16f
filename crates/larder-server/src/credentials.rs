// SPDX-License-Identifier: Apache-2.0
//! Loads the credentials that the S3 front end accepts. Larder generates its own on first start,
//! and reads any others from files in the AWS credentials format. Errors give line numbers and
//! never contain secrets.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use larder_atomic_file::write_private;
use larder_cluster::ClusterKey;
use larder_core::{Credentials, Error, ErrorKind, Result};
use larder_s3::AccessKeys;
use larder_ufs::location::unquoted;

use crate::state::random_bytes;

/// Maximum size of a credentials file in bytes.
const FILE_LENGTH_MAX: u64 = 1 << 20;
/// Number of random characters in an access key ID, after its `LARDER` prefix.
const ACCESS_KEY_TAIL: usize = 14;
const SECRET_LENGTH: usize = 40;

const DUPLICATE_KEY: &str = "duplicate key in this profile; remove one, or start another [profile]";
const INLINE_COMMENT: &str =
    "everything after `=` is part of the secret; put comments on their own line";
const SESSION_TOKEN: &str = "session tokens are not supported; use long-term credentials";

/// Generates Larder's own credentials if the file does not exist yet.
///
/// Fails with `Invalid` if the file cannot be written.
pub(crate) fn ensure_node_credentials(path: &Path) -> Result<()> {
    if path.exists() {
        return Ok(());
    }
    let mut bytes = [0; ACCESS_KEY_TAIL + SECRET_LENGTH];
    random_bytes(&mut bytes)?;
    write_credentials(path, &bytes)
}

/// Writes the credentials shared by all nodes of a cluster, derived from the cluster secret.
///
/// Fails with `Invalid` if the file cannot be written.
pub(crate) fn write_cluster_credentials(path: &Path, secret: &ClusterKey) -> Result<()> {
    write_credentials(path, &[secret.derive("s3 access"), secret.derive("s3 secret")].concat())
}

/// Encodes `bytes` as an access key ID and a secret, and writes them to `path`.
fn write_credentials(path: &Path, bytes: &[u8]) -> Result<()> {
    let (access_key, secret) = bytes.split_at(ACCESS_KEY_TAIL);
    let access_key = encode(UPPER_AND_DIGITS, access_key);
    let secret = encode(LETTERS_AND_DIGITS, &secret[..SECRET_LENGTH]);
    let text = format!(
        "[default]\naws_access_key_id = LARDER{access_key}\naws_secret_access_key = {secret}\n"
    );
    write_private(path, &text).map_err(|error| {
        Error::invalid(format!("failed to write {}", path.display())).with_source(error)
    })
}

/// Loads the credentials from all `files`.
pub(crate) fn load_files<'a>(mut files: impl Iterator<Item = &'a PathBuf>) -> Result<AccessKeys> {
    let mut keys = AccessKeys::new();
    files.try_for_each(|file| add_file(&mut keys, file))?;
    Ok(keys)
}

/// Adds every profile of a credentials file to `keys`.
///
/// Fails with `Invalid` if the file is malformed or every user can access it; `Denied` without
/// read permission.
pub fn add_file(keys: &mut AccessKeys, path: &Path) -> Result<()> {
    read(path)?.into_iter().try_for_each(|pair| {
        if let Some(doubt) = pair.warning {
            tracing::warn!(file = %path.display(), %doubt, "credentials may be misconfigured");
        }
        keys.insert(&pair.access_key, pair.secret)
    })
}

/// Reads a credentials file that must contain exactly one profile.
pub fn read_single_profile(path: &Path) -> Result<Credentials> {
    let one: Result<[ProfileCredentials; 1], _> = read(path)?.try_into();
    let [pair] = one.map_err(|_| {
        Error::invalid(format!("{} must contain exactly one profile", path.display()))
    })?;
    if let Some(doubt) = pair.warning {
        return Err(doubt.context(path.display()));
    }
    Ok(Credentials { access_key_id: pair.access_key.into(), secret_access_key: pair.secret.into() })
}

fn read(path: &Path) -> Result<Vec<ProfileCredentials>> {
    let shown = path.display();
    let unreadable = |error: io::Error| {
        let denied = error.kind() == io::ErrorKind::PermissionDenied;
        let kind = if denied { ErrorKind::Denied } else { ErrorKind::Invalid };
        Error::new(kind, format!("failed to read credentials file {shown}")).with_source(error)
    };
    let metadata = fs::metadata(path).map_err(unreadable)?;
    if metadata.len() > FILE_LENGTH_MAX {
        return Err(Error::invalid(format!("{shown} is too large to be a credentials file")));
    }
    let text = fs::read_to_string(path).map_err(unreadable)?;
    let profiles = parse(&text).map_err(|error| error.context(&shown))?;
    // A group may have access: Kubernetes gives secrets and volumes to a pod that way.
    if metadata.mode() & 0o006 != 0 {
        return Err(Error::invalid(format!(
            "every user can access the credentials file {shown}; restrict it with `chmod 600`"
        )));
    }
    Ok(profiles)
}

/// The credentials of one profile. Does not implement `Debug`, because it holds a secret.
struct ProfileCredentials {
    access_key: String,
    secret: String,
    /// A likely mistake in the profile that does not prevent parsing it.
    warning: Option<Error>,
}

/// A profile that is still being parsed.
#[derive(Default)]
struct PartialProfile {
    line: usize,
    access_key: Option<String>,
    secret: Option<String>,
    warning: Option<Error>,
}

fn parse(text: &str) -> Result<Vec<ProfileCredentials>> {
    let mut pairs = Vec::new();
    let mut draft: Option<PartialProfile> = None;
    for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
        let line = line.trim();
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        if line.starts_with('[') {
            if !line.ends_with(']') {
                return Err(malformed(number, "expected a profile header of the form [name]"));
            }
            let next = PartialProfile { line: number, ..PartialProfile::default() };
            finish(&mut pairs, draft.replace(next))?;
            continue;
        }
        let (name, value) = line.split_once('=').ok_or_else(|| {
            malformed(number, "expected `name = value`, [profile] or a # comment")
        })?;
        let current = draft
            .as_mut()
            .ok_or_else(|| malformed(number, "a [profile] line must come before the keys"))?;
        let value = unquoted(value.trim()).to_owned();
        let has_more = value.contains(char::is_whitespace);
        // Names are case-insensitive, as in the AWS tools.
        let doubt = match name.trim().to_ascii_lowercase().as_str() {
            "aws_access_key_id" => current.access_key.replace(value).map(|_| DUPLICATE_KEY),
            "aws_secret_access_key" => current
                .secret
                .replace(value)
                .map(|_| DUPLICATE_KEY)
                .or(has_more.then_some(INLINE_COMMENT)),
            "aws_session_token" if !value.is_empty() => Some(SESSION_TOKEN),
            // Ignore settings that belong to other tools, such as the region.
            _ => None,
        };
        if let Some(doubt) = doubt {
            current.warning.get_or_insert_with(|| malformed(number, doubt));
        }
    }
    finish(&mut pairs, draft)?;
    if pairs.is_empty() {
        return Err(Error::invalid("no credentials found in this file"));
    }
    Ok(pairs)
}

fn finish(pairs: &mut Vec<ProfileCredentials>, draft: Option<PartialProfile>) -> Result<()> {
    let Some(PartialProfile { line, access_key, secret, warning }) = draft else {
        return Ok(());
    };
    match (access_key, secret) {
        (Some(access_key), Some(secret)) => {
            pairs.push(ProfileCredentials { access_key, secret, warning })
        }
        (None, None) => {}
        _ => {
            let both = "a profile needs aws_access_key_id and aws_secret_access_key";
            return Err(malformed(line, both));
        }
    }
    Ok(())
}

fn malformed(line: usize, message: &str) -> Error {
    Error::invalid(format!("line {line}: {message}"))
}

const UPPER_AND_DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
const LETTERS_AND_DIGITS: &[u8; 64] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+-";

/// Maps bytes to characters. The alphabet's length must divide 256 to avoid modulo bias.
fn encode(alphabet: &[u8], bytes: &[u8]) -> String {
    bytes.iter().map(|byte| char::from(alphabet[usize::from(*byte) % alphabet.len()])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_errors_give_line_numbers_and_no_secrets() {
        let text = "# c\n[default]\naws_access_key_id = A\naws_secret_access_key=s=1\nregion = x\n\
                    [b]\n[c]\naws_access_key_id=B\naws_secret_access_key = t\n";
        let pairs = parse(text).expect("legal");
        let seen: Vec<_> =
            pairs.iter().map(|p| (p.access_key.as_str(), p.secret.as_str())).collect();
        assert_eq!(seen, [("A", "s=1"), ("B", "t")]);
        for (text, line) in [
            ("aws_access_key_id = A", "line 1"),
            ("[a]\nhunter2", "line 2"),
            ("[a]\n\n[b\n", "line 3"),
            ("[a]\naws_secret_access_key = hunter2\n", "line 1"),
        ] {
            let message = parse(text).map(|_| ()).expect_err("malformed").to_string();
            assert!(message.contains(line) && !message.contains("hunter2"), "{message}");
        }
        assert!(parse("").is_err());
    }

    #[test]
    fn credentials_are_generated_once_with_mode_600() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("credentials");
        ensure_node_credentials(&path).expect("written");
        let first = fs::read_to_string(&path).expect("there");
        ensure_node_credentials(&path).expect("kept");
        assert_eq!(fs::read_to_string(&path).expect("there"), first);
        assert_eq!(fs::metadata(&path).expect("there").mode() & 0o777, 0o600);
        let mut keys = AccessKeys::new();
        add_file(&mut keys, &path).expect("legal");
        assert!(!keys.is_empty());
    }
}
