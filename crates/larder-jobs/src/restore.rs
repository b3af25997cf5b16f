// SPDX-License-Identifier: Apache-2.0
//! What sets a restore apart from other copies. A snapshot has the bytes that a link led to, and
//! not the link. Where that leads elsewhere by now, a write or a removal would hit other files.

use larder_core::{Error, ErrorKind, Key, Path, Result, StoreKind, link::NameCall};

use crate::{place::Place, step::Errand};

impl Errand {
    /// Refuses to change what lies behind a link, where `to` gets a snapshot of itself. `key` is
    /// what is followed: a file that is written, or the directory of one that is removed.
    pub(crate) async fn spare_links(&self, to: &Place, key: &str) -> Result<()> {
        let (
            Place::Mount { directory: from, .. },
            Place::Mount { filesystem, caller, directory, .. },
        ) = (&self.from, to)
        else {
            return Ok(());
        };
        let is_restore = filesystem.kind(&from.mount) == StoreKind::Snapshot
            && filesystem.kind(&directory.mount) == StoreKind::Directory
            && from.mount.as_str().rsplit_once("--").unzip().0 == Some(directory.mount.as_str())
            && from.key == directory.key;
        if !is_restore {
            return Ok(());
        }
        let whole = format!("{}/", to.path(key)?.key.as_str().trim_end_matches('/'));
        for (end, _) in whole.match_indices('/').filter(|(end, _)| *end > 0) {
            let name = Path::new(directory.mount.clone(), Key::new(&whole[..end])?);
            match filesystem.by_name(caller, name.clone(), NameCall::Link).await {
                Ok(links) if links.is_empty() => {}
                Ok(_) => {
                    return Err(Error::denied(format!(
                        "a restore changes nothing behind the link {name}; let it lead to the \
                         file of that time, or remove it, and repeat the restore"
                    )));
                }
                Err(error)
                    if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
                {
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
