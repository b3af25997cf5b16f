// SPDX-License-Identifier: Apache-2.0
//! The kernel's detector of hung tasks. A program may wait for the mount uninterruptibly, and some
//! managed kernels, such as that of GKE, reboot the machine if that lasts too long.

use std::{fs, time::Duration};

/// Returns how long a program may wait for the mount, if the kernel panics some time after that.
pub fn uninterruptible_wait_max() -> Option<Duration> {
    let setting = |name| {
        let text = fs::read_to_string(format!("/proc/sys/kernel/hung_task_{name}")).ok()?;
        text.trim().parse::<u32>().ok().filter(|value| *value > 0)
    };
    setting("panic")?;
    Some(Duration::from_secs(setting("timeout_secs")?.into()) * 7 / 8)
}
