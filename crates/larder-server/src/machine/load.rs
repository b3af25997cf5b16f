// SPDX-License-Identifier: Apache-2.0
//! How busy this process, the machine's processors and its network links are during a period.
//! Whatever the kernel does not report counts as idle.

use std::{fs, path::Path, thread::available_parallelism, time::Duration};

use rustix::time::{ClockId, clock_gettime};

/// The kernel's counters at one moment.
#[derive(Debug)]
pub(crate) struct LoadCounters {
    process_time: Duration,
    ticks: CpuTicks,
    links: Vec<LinkCounters>,
}

/// The mean load during a period.
#[derive(Debug, Clone, Default)]
pub(crate) struct MachineLoad {
    /// The cores that this process may use.
    pub(crate) cores: usize,
    pub(crate) cores_used: f64,
    /// The busy fraction of all the machine's cores, for any process.
    pub(crate) machine_busy: f64,
    /// The busiest of the links that report their speed.
    pub(crate) link: Option<LinkLoad>,
}

/// The load of a network interface.
#[derive(Debug, Clone)]
pub(crate) struct LinkLoad {
    pub(crate) name: String,
    pub(crate) megabits_per_s: u64,
    /// The used fraction of its speed, in the busier direction.
    pub(crate) utilization: f64,
}

#[derive(Debug, Default)]
struct CpuTicks {
    busy: u64,
    total: u64,
}

#[derive(Debug)]
struct LinkCounters {
    name: String,
    megabits_per_s: u64,
    received_bytes: u64,
    sent_bytes: u64,
}

/// Returns the number of cores that this process may use.
pub(crate) fn cores() -> usize {
    available_parallelism().map_or(1, usize::from)
}

impl LoadCounters {
    /// Reads the counters. May block, because a link's speed comes from its driver.
    pub(crate) fn read() -> Self {
        Self::read_below(Path::new("/"))
    }

    /// Returns the load since `earlier`, which was read `elapsed` before.
    pub(crate) fn since(&self, earlier: &Self, elapsed: Duration) -> MachineLoad {
        let seconds = elapsed.as_secs_f64();
        let links = self.links.iter().filter_map(|link| {
            let before = earlier.links.iter().find(|it| it.name == link.name)?;
            let received = link.received_bytes.saturating_sub(before.received_bytes);
            let sent = link.sent_bytes.saturating_sub(before.sent_bytes);
            let megabits = received.max(sent) as f64 * 8e-6;
            Some(LinkLoad {
                name: link.name.clone(),
                megabits_per_s: link.megabits_per_s,
                utilization: megabits / seconds / link.megabits_per_s as f64,
            })
        });
        let busy = self.ticks.busy.saturating_sub(earlier.ticks.busy);
        let total = self.ticks.total.saturating_sub(earlier.ticks.total);
        let process_time = self.process_time.saturating_sub(earlier.process_time);
        MachineLoad {
            cores: cores(),
            cores_used: process_time.as_secs_f64() / seconds,
            machine_busy: busy as f64 / total.max(1) as f64,
            link: links.max_by(|a, b| a.utilization.total_cmp(&b.utilization)),
        }
    }

    fn read_below(root: &Path) -> Self {
        let interfaces = fs::read_dir(root.join("sys/class/net")).into_iter().flatten().flatten();
        Self {
            process_time: clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default(),
            ticks: read_ticks(&root.join("proc/stat")).unwrap_or_default(),
            links: interfaces.filter_map(|it| read_link(&it.path())).collect(),
        }
    }
}

fn read_ticks(file: &Path) -> Option<CpuTicks> {
    let text = fs::read_to_string(file).ok()?;
    let fields = text.lines().next()?.split_whitespace().filter_map(|it| it.parse::<u64>().ok());
    let [user, nice, system, idle, iowait, irq, softirq, steal, ..] = Vec::from_iter(fields)[..]
    else {
        return None;
    };
    let busy = user + nice + system + irq + softirq + steal;
    Some(CpuTicks { busy, total: busy + idle + iowait })
}

fn read_link(directory: &Path) -> Option<LinkCounters> {
    // A virtual interface, such as a container's, reports a speed that does not limit it.
    if !directory.join("device").exists() {
        return None;
    }
    let number = |name| fs::read_to_string(directory.join(name)).ok()?.trim().parse::<u64>().ok();
    Some(LinkCounters {
        name: directory.file_name()?.to_string_lossy().into_owned(),
        megabits_per_s: number("speed").filter(|speed| *speed > 0)?,
        received_bytes: number("statistics/rx_bytes")?,
        sent_bytes: number("statistics/tx_bytes")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counters(stat: &str, received: &str) -> LoadCounters {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        write("proc/stat", stat);
        for (name, speed) in [("eth0", "100000\n"), ("eth1", "-1\n"), ("veth0", "10000\n")] {
            write(&format!("sys/class/net/{name}/speed"), speed);
            write(&format!("sys/class/net/{name}/statistics/rx_bytes"), received);
            write(&format!("sys/class/net/{name}/statistics/tx_bytes"), "0\n");
        }
        write("sys/class/net/eth0/device", "");
        write("sys/class/net/eth1/device", "");
        LoadCounters::read_below(root.path())
    }

    #[test]
    fn load_covers_processors_and_physical_links_with_a_speed() {
        let before = counters("cpu  10 0 0 10 0 0 0 0 0 0\n", "0\n");
        let after = counters("cpu  60 0 25 30 5 0 0 0 0 0\n", "12500000000\n");
        let load = after.since(&before, Duration::from_secs(2));
        assert_eq!(load.machine_busy, 0.75);
        let link = load.link.unwrap();
        assert_eq!(link.name, "eth0");
        assert!((link.utilization - 0.5).abs() < 1e-9);
    }
}
