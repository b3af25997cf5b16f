// SPDX-License-Identifier: Apache-2.0
//! Checks the settings of the host that harm a FUSE mount of a store.

use std::fs;

use larder_control::{Check, Verdict};

const UPDATEDB: &str = "/etc/updatedb.conf";
const FILE_SYSTEM: &str = "fuse.larder";
/// The kernel aborts a mount whose request takes longer than one of these, in seconds.
const REQUEST_TIMEOUTS: [&str; 2] = ["max_request_timeout", "default_request_timeout"];

/// Returns a warning for each such setting.
pub fn check() -> Vec<Check> {
    let updatedb = fs::read_to_string(UPDATEDB).ok().filter(|it| !is_pruned(it)).map(|_| {
        format!(
            "the nightly updatedb would list every store on the mount; add {FILE_SYSTEM} to \
             PRUNEFS in {UPDATEDB}"
        )
    });
    let warnings = REQUEST_TIMEOUTS.into_iter().filter_map(request_timeout).chain(updatedb);
    warnings.map(|it| Check::new(Verdict::Warn, "fuse", it)).collect()
}

/// Returns whether updatedb.conf(5) leaves out Larder's mounts.
fn is_pruned(configuration: &str) -> bool {
    let lines = configuration.lines().filter_map(|it| it.trim_start().strip_prefix("PRUNEFS"));
    let mut types = lines.filter_map(|it| it.split('"').nth(1)).flat_map(str::split_whitespace);
    types.any(|it| it.eq_ignore_ascii_case(FILE_SYSTEM))
}

fn request_timeout(name: &str) -> Option<String> {
    let text = fs::read_to_string(format!("/proc/sys/fs/fuse/{name}")).ok()?;
    let seconds = text.trim().parse::<u32>().ok().filter(|it| *it > 0)?;
    Some(format!(
        "the kernel ends the mount if a call waits {seconds} s for a lock, a store or a restart; \
         run `sysctl fs.fuse.{name}=0`"
    ))
}
