// SPDX-License-Identifier: Apache-2.0
//! Translates the settings of Alluxio's FUSE mount.

use larder_core::Result;
use toml::Value;

use crate::site::Site;

/// The mount point and the path that it shows, of a FUSE process and of a worker's own mount.
const PLACES: [[&str; 2]; 2] = [
    ["alluxio.fuse.mount.point", "alluxio.fuse.mount.alluxio.path"],
    ["alluxio.worker.fuse.mount.point", "alluxio.worker.fuse.mount.alluxio.path"],
];
const OPTIONS: [&str; 2] = ["alluxio.fuse.mount.options", "alluxio.worker.fuse.mount.options"];

/// Returns the `[fuse]` table, or nothing if Alluxio has no mount of its whole namespace.
pub(crate) fn table(site: &Site) -> Result<String> {
    for ([point, path], options) in PLACES.into_iter().zip(OPTIONS) {
        let scope = site.scope();
        let shows_all = scope.text(path)?.is_none_or(|it| it == "/");
        let Some(point) = scope.text(point)?.filter(|_| shows_all) else { continue };
        let options = scope.text(options)?.unwrap_or_default();
        let options = Vec::from_iter(options.split(',').map(str::trim));
        // Writable mounts would be writable through it.
        if options.contains(&"ro") {
            continue;
        }
        scope.commit();
        let others = if options.contains(&"allow_other") { "allow_other = true\n" } else { "" };
        return Ok(format!("\n[fuse]\nmountpoint = {}\n{others}", Value::from(point)));
    }
    Ok(String::new())
}
