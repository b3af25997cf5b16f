// SPDX-License-Identifier: Apache-2.0
//! The value of `--cache` and of the mount option `cache`: a directory, a size, or both.

use std::{fmt, str::FromStr};

use larder_core::{Error, Result};

use crate::config::{Capacity, absolute_path};

/// What people write to turn a cache off.
const NO_CACHE: [&str; 5] = ["none", "off", "no", "false", "disabled"];

/// `DIR`, `SIZE` or `DIR:SIZE`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CacheArgument {
    /// An absolute path; `None` for the default directory.
    pub(crate) directory: Option<String>,
    /// A valid [`Capacity`].
    pub(crate) size: Option<String>,
}

impl FromStr for CacheArgument {
    type Err = Error;

    /// The whole text, or that after its last colon, is a size if it starts with a digit and has no
    /// slash. Any other colon is part of the directory's name.
    fn from_str(text: &str) -> Result<Self> {
        let (directory, size) = match text.rsplit_once(':') {
            Some((directory, size)) if looks_like_size(size) => (directory, Some(size)),
            _ if looks_like_size(text) => ("", Some(text)),
            _ => (text, None),
        };
        let invalid = |why: String| Error::invalid(format!("cache '{text}': {why}"));
        if let Some(Err(error)) = size.map(str::parse::<Capacity>) {
            return Err(invalid(format!(
                "{}; to name a directory, end it with /",
                error.message()
            )));
        }
        if text.is_empty() || NO_CACHE.contains(&directory.to_ascii_lowercase().as_str()) {
            return Err(invalid("a node always has a cache; give a size, such as 100MiB".into()));
        }
        if let Some((directory, size)) = directory.rsplit_once(['=', ',', ' '])
            && size.ends_with(|it: char| !it.is_ascii_digit())
            && size.parse::<Capacity>().is_ok()
        {
            return Err(invalid(format!("write {directory}:{size}")));
        }
        let directory = (!directory.is_empty()).then(|| absolute_path(directory)).transpose()?;
        Ok(Self { directory, size: size.map(str::to_owned) })
    }
}

impl fmt::Display for CacheArgument {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = Vec::from_iter(self.directory.iter().chain(&self.size).map(String::as_str));
        formatter.write_str(&parts.join(":"))
    }
}

fn looks_like_size(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_digit()) && !text.contains('/')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_never_a_directory() {
        for (text, directory, size) in [
            ("/a:10GiB", Some("/a"), Some("10GiB")),
            ("/a:b", Some("/a:b"), None),
            ("/a=1", Some("/a=1"), None),
            ("/10GiB/", Some("/10GiB/"), None),
            ("200MiB", None, Some("200MiB")),
            ("80%", None, Some("80%")),
        ] {
            let parsed: CacheArgument = text.parse().unwrap();
            assert_eq!((parsed.directory.as_deref(), parsed.size.as_deref()), (directory, size));
            assert_eq!(parsed.to_string(), text);
        }
    }

    #[test]
    fn a_misread_value_is_refused() {
        for (text, remedy) in [
            ("/a:10parsec", "end it with /"),
            ("10parsec", "end it with /"),
            ("none", "give a size"),
            ("", "give a size"),
            ("/a=1GiB", "write /a:1GiB"),
            ("$LARDER_NO_SUCH_VARIABLE/c", "is not set"),
        ] {
            let message = text.parse::<CacheArgument>().unwrap_err().to_string();
            assert!(message.contains(remedy), "{text}: {message}");
        }
    }
}
