// SPDX-License-Identifier: Apache-2.0
//! The permissions of new files and directories. In HDFS the client applies the umask; the NameNode
//! uses the mode as sent.

use larder_core::{Error, Result};

use super::configuration::Configuration;
use crate::{environment::Environment, http::headers::sanitize};

const UMASK: &str = "fs.permissions.umask-mode";
const ACL_INHERITANCE: &str = "dfs.namenode.posix.acl.inheritance.enabled";

/// The umask of Hadoop's configuration.
#[derive(Clone, Copy)]
pub(crate) struct Umask {
    bits: u16,
    /// Whether a directory's default ACL overrides the umask, as in POSIX.
    yields_to_acl: bool,
}

/// The permissions with which a file or directory is created.
#[derive(Clone, Copy)]
pub(crate) struct CreateMode {
    pub(super) masked: u16,
    /// The mode to use instead of `masked` if the parent has a default ACL.
    pub(super) unmasked: u16,
}

impl Umask {
    pub(crate) fn load(environment: &Environment) -> Result<Self> {
        let configuration = Configuration::load(environment)?;
        let text = configuration.get(UMASK).unwrap_or("022");
        let bits = parse(text).ok_or_else(|| {
            Error::invalid(format!(
                "cannot write to HDFS: {UMASK} is {:?} in Hadoop's configuration; use a value \
                 such as 027 or u=rwx,g=rx,o= and restart Larder",
                sanitize(text, 60)
            ))
        })?;
        let inheritance = configuration.get(ACL_INHERITANCE).unwrap_or("true");
        Ok(Self { bits, yields_to_acl: !inheritance.eq_ignore_ascii_case("false") })
    }

    pub(super) fn apply(self, permissions: u16) -> CreateMode {
        let masked = permissions & 0o777 & !self.bits;
        CreateMode {
            masked,
            unmasked: if self.yields_to_acl { permissions & 0o777 } else { masked },
        }
    }
}

impl CreateMode {
    /// Returns a mode with exactly these permissions, ignoring the umask.
    pub(super) fn exactly(permissions: u16) -> Self {
        Self { masked: permissions & 0o777, unmasked: permissions & 0o777 }
    }
}

/// Parses a umask. The octal form gives the bits to clear, and the symbolic form the bits to keep.
/// Unlike the shell, Hadoop starts with no bits and uses only the last clause for each class.
fn parse(text: &str) -> Option<u16> {
    if let Ok(bits) = u16::from_str_radix(text, 8) {
        return (bits <= 0o777).then_some(bits);
    }
    let mut kept = 0;
    for clause in text.trim_end_matches(',').split(',').map(str::trim) {
        let (classes, letters) = clause.split_once(['=', '+', '-'])?;
        let class = bits_of(classes, &[('u', 0o700), ('g', 0o070), ('o', 0o007), ('a', 0)])?;
        let class = if class == 0 { 0o777 } else { class };
        let access = bits_of(letters, &[('r', 0o444), ('w', 0o222), ('x', 0o111)])?;
        kept = (kept & !class) | if clause.contains('-') { 0 } else { access & class };
    }
    Some(!kept & 0o777)
}

fn bits_of(letters: &str, meanings: &[(char, u16)]) -> Option<u16> {
    letters.chars().try_fold(0, |all, letter| {
        let (_, bits) = meanings.iter().find(|(known, _)| *known == letter)?;
        Some(all | bits)
    })
}
