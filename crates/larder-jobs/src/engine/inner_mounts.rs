// SPDX-License-Identifier: Apache-2.0
//! A job works within one mount. It leaves out the mounts inside its directory only if told so.

use larder_client::Filesystem;
use larder_core::{Error, Result};
use larder_protocol::wire::job::{CompareSpec, CopySpec, JobKind};

use crate::{JobSpec, location::directory::is_local};

/// The number of mounts that the message names.
const NAMED_MAX: usize = 5;

/// Rejects a job that would report success although it has not seen all files below its path.
pub(super) fn refuse_inner_mounts(filesystem: &Filesystem, spec: &JobSpec) -> Result<()> {
    let JobSpec { work, options, files, .. } = spec;
    let listed = match work {
        _ if options.skips_inner_mounts || files.is_some() || options.table.is_some() => Vec::new(),
        JobKind::Leave | JobKind::Free { .. } | JobKind::Snapshot { .. } => Vec::new(),
        JobKind::Verify(CompareSpec { from, to, .. }) => vec![from, to],
        JobKind::Copy(CopySpec { from: path, .. })
        | JobKind::Load { path }
        | JobKind::Scan { path }
        | JobKind::Check { path }
        | JobKind::Remove { path } => vec![path],
    };
    for name in listed.into_iter().filter(|it| !is_local(it)) {
        let path = filesystem.resolve(name)?;
        let inner = filesystem.mount_points().inside(&path);
        if !inner.is_empty() {
            let mut names = Vec::from_iter(inner.iter().take(NAMED_MAX).map(|it| it.directory()));
            names.extend((inner.len() > NAMED_MAX).then(|| "…".to_owned()));
            let has_own_files = filesystem.mount(&path.mount).is_ok();
            let flag =
                if has_own_files { "add --one-file-system to leave them out, and " } else { "" };
            return Err(Error::invalid(format!(
                "{name} has other mounts inside ({}), and a job works within one; {flag}run the \
                 command for each that you want",
                names.join(", ")
            )));
        }
    }
    Ok(())
}
