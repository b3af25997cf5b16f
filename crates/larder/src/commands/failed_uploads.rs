// SPDX-License-Identifier: Apache-2.0
//! Reports failed uploads: files that were written through FUSE, could not be uploaded, and will
//! not be retried. Used by `larder status --verbose` and `larder doctor`.

use std::path::Path;

use larder_core::ByteSize;
use larder_server::state::STAGING;
use larder_staging::{KeptFile, KeptOrigin, list_kept, staging_directories};
use serde::Serialize;

/// Maximum number of files listed individually in text output.
pub(super) const NAMED_MAX: usize = 10;

/// A written file that was set aside instead of being uploaded.
#[derive(Debug, Clone, Serialize)]
pub(super) struct FailedUpload {
    /// The path it was written to. Unknown for files set aside by an early release.
    #[serde(skip_serializing_if = "Option::is_none")]
    path: Option<String>,
    /// Its location on local disk.
    place: String,
    bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_partial: bool,
}

/// Lists the failed uploads in a state directory.
pub(super) fn list(state: &Path) -> Vec<FailedUpload> {
    let directories = staging_directories(&state.join(STAGING));
    directories.iter().flat_map(|it| list_kept(it)).map(FailedUpload::from).collect()
}

impl From<KeptFile> for FailedUpload {
    fn from(file: KeptFile) -> Self {
        let KeptFile { local_path: place, length, origin, is_partial } = file;
        let (path, why) = match origin {
            Some(KeptOrigin { path, why }) => (Some(path.to_string()), Some(why)),
            None => (None, None),
        };
        Self { path, place: place.display().to_string(), bytes: length, why, is_partial }
    }
}

impl FailedUpload {
    /// Describes what happened and how to upload or discard the file.
    pub(super) fn message(&self) -> String {
        let place = shell_quote(&self.place);
        let path = self.path.as_deref().map_or_else(|| "PATH".to_owned(), shell_quote);
        let why = self.why.as_deref().unwrap_or("see the log for the cause");
        let name = if self.path.is_some() { &path } else { "a written file" };
        let size = ByteSize(self.bytes);
        if self.is_partial {
            return format!(
                "{name} was not uploaded ({size}): {why}; do not upload {place}, which is not the \
                 whole file: take your changes from it, and run `rm {place}`"
            );
        }
        format!(
            "{name} was not uploaded ({size}): {why}; run `larder put {place} {path}` to upload \
             it, overwriting any current version, or `rm {place}` to discard it"
        )
    }
}

/// Returns one message per file, up to `NAMED_MAX`, and then one that counts the rest.
pub(super) fn messages(kept: &[FailedUpload]) -> impl Iterator<Item = String> {
    let more = kept.len().saturating_sub(NAMED_MAX);
    let more = (more > 0).then(|| {
        format!(
            "{more} more written files were not uploaded; list them with `larder --json status`"
        )
    });
    kept.iter().take(NAMED_MAX).map(FailedUpload::message).chain(more)
}

/// Quotes a name for the shell and escapes control characters.
pub(super) fn shell_quote(name: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+=:@%,".contains(c);
    if name.chars().all(is_plain) {
        return name.to_owned();
    }
    if !name.contains(char::is_control) {
        return format!("'{}'", name.replace('\'', r"'\''"));
    }
    let escaped = name.chars().map(|c| match c {
        '\'' | '\\' => format!("\\{c}"),
        c if c.is_control() => format!("\\u{:04x}", u32::from(c)),
        c => c.to_string(),
    });
    format!("$'{}'", escaped.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_shell_quoted() {
        assert_eq!(shell_quote("/lake/a-b_1.txt"), "/lake/a-b_1.txt");
        assert_eq!(shell_quote("/lake/it's a $HOME"), r"'/lake/it'\''s a $HOME'");
        assert_eq!(shell_quote("a\n'\\\u{1b}[m"), r"$'a\u000a\'\\\u001b[m'");
    }
}
