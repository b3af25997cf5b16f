// SPDX-License-Identifier: Apache-2.0
//! Cleanup of empty directories on SeaweedFS, which has real directories.
//!
//! After its last file is deleted, a directory lingers and is visible only in listings with a
//! delimiter. While it exists, its parent cannot be deleted and no file can take its name.

use http::HeaderMap;
use larder_core::{Key, Result};

use crate::ListRequest;

use super::{client::ServerKind, store::S3Store};

/// Maximum number of empty directories removed when one directory marker is deleted.
const DIRECTORIES_MAX: usize = 1_000;

impl S3Store {
    /// Removes the empty directories below a marker that is about to be deleted. Does nothing if
    /// any of them contains a key. This is safe against concurrent writes, because SeaweedFS
    /// ignores the deletion of a directory that has gained a file.
    pub(super) async fn remove_empty_directories(&self, marker: &Key) -> Result<()> {
        if self.client.server() != ServerKind::SeaweedFs || !marker.as_str().ends_with('/') {
            return Ok(());
        }
        let mut directories = vec![marker.to_string()];
        let mut listed = 0;
        while let Some(prefix) = directories.get(listed).cloned() {
            let delimiter = Some("/".to_owned());
            let request = ListRequest { prefix, delimiter, max: 1_000, ..ListRequest::default() };
            let page = self.meter.count("list", self.list_native(&request)).await?;
            let has_keys = page.entries.iter().any(|it| it.key != *marker);
            if has_keys || directories.len() > DIRECTORIES_MAX {
                return Ok(());
            }
            let below = page.prefixes.iter().map(ToString::to_string);
            directories.extend(below.filter(|it| it.len() > request.prefix.len()));
            listed += 1;
        }
        for directory in directories.iter().skip(1).rev() {
            let key = Key::new(directory.as_str())?;
            self.meter.count("delete", self.remove(&key, HeaderMap::new())).await?;
        }
        Ok(())
    }
}
