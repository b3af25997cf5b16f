// SPDX-License-Identifier: Apache-2.0
//! Compares repeated reads on the mount with the local files and with other mounts: small files
//! that Python reads in random order, and a large file of which only a part is ever read.

use std::{fs::File, io::Read as _, path::Path, time::Duration};

use anyhow::{Result, ensure};
use larder_core::Clock;
use rustix::fs::{Advice, fadvise, statvfs};

use super::{
    data::{FileSet, write_random},
    peers::Peer,
    plan::Plan,
    python::CLIENTS,
    remote_store::{BUCKET, CacheOptions, RemoteStore},
};
use crate::{
    process::wait::pause,
    report::row::{Bound, Row},
};

/// The sets of small files, each with its target read latency as a multiple of a local file's.
const SMALL: [(FileSet, f64); 2] = [
    (FileSet { size: 4 << 10, count: 30_000 }, 3.0),
    (FileSet { size: 100 << 10, count: 10_000 }, 2.0),
];
/// How long a round fills the caches of another mount. It then reads only the files that it got.
const PEER_WARM_UP_SECONDS: &str = "2";

/// A mount as for training. With the default freshness, some rounds would measure revalidations.
const IMMUTABLE: &str = "data";
const LARGE: &str = "large";
const LARGE_MIB: u64 = 256;
const READ_MIB: u64 = LARGE_MIB / 4 * 3;
const STATFS_CALLS: u32 = 20_000;

/// A directory with the files.
#[derive(Debug, Clone, Copy)]
struct Side<'a> {
    name: &'static str,
    root: &'a Path,
    kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Larder,
    Local,
    Peer,
}

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    CLIENTS.ensure_installed()?;
    let folder = plan.scratch_folder()?;
    let files = folder.path().join("files");
    let mount = folder.path().join("mount");
    SMALL.iter().try_for_each(|(set, _)| set.write(&files))?;
    write_random(&files.join(LARGE), LARGE_MIB << 20, 7)?;
    let mut store = RemoteStore::start(plan, folder.path(), &files)?;
    store.bypass_proxy();
    let home = folder.path().join("near");
    let options = CacheOptions { folder: home, fuse: Some(mount.clone()), memory_group: None };
    let larder = store.start_cache(plan, options)?;
    let root = mount.join(IMMUTABLE);
    let arguments = [IMMUTABLE, &format!("s3://{BUCKET}"), "--set", "freshness=immutable"];
    let added = larder.command().args(["mount", "add"]).args(arguments).output()?;
    ensure!(added.status.success(), "{}", String::from_utf8_lossy(&added.stderr));
    for (set, _) in SMALL {
        larder.load(&format!("/{IMMUTABLE}/{}/", set.name()))?;
    }
    let peers = Peer::all(plan, &store)?;
    let mounts = peers.iter().map(|it| it.mount(plan, &store)).collect::<Result<Vec<_>>>()?;
    let mut sides = vec![
        Side { name: "Larder", root: &root, kind: Kind::Larder },
        Side { name: "local files", root: &files, kind: Kind::Local },
    ];
    for (peer, mount) in peers.iter().zip(&mounts) {
        sides.push(Side { name: peer.name(), root: &mount.root, kind: Kind::Peer });
    }
    let mut rows = Vec::new();
    for (set, goal) in SMALL {
        let case = format!("Python reads {} files of {}", set.count, set.name());
        rows.extend(compare(plan, &sides, &case, "µs / file", goal, |it| read_small(it, set))?);
    }
    let case = "three quarters of a file, again and again";
    rows.extend(compare(plan, &sides, case, "µs / MiB", 2.0, |it| read_large(plan, it))?);
    let clock = Clock::system();
    (0..STATFS_CALLS).try_for_each(|_| statvfs(&root).map(drop))?;
    let larder = vec![clock.elapsed().as_secs_f64() * 1e6 / f64::from(STATFS_CALLS)];
    let case = "one round trip to the daemon (statfs)".to_owned();
    rows.push(Row { bench: "warm-mount", case, figure: "µs", larder, ..Row::default() });
    Ok(rows)
}

/// Returns a row for each side after the first, which is Larder. `goal` is for local files.
fn compare(
    plan: &Plan,
    sides: &[Side<'_>],
    case: &str,
    figure: &'static str,
    goal: f64,
    measure: impl Fn(Side<'_>) -> Result<f64>,
) -> Result<Vec<Row>> {
    let times = plan.take_turns(sides, |side, _| measure(*side))?;
    let rows = sides.iter().zip(&times).skip(1).map(|(side, reference)| Row {
        bench: "warm-mount",
        case: format!("{case}, against {}", side.name),
        figure,
        larder: times[0].clone(),
        reference: reference.clone(),
        bound: None,
        goal: Some(Bound::AtMost(if side.kind == Kind::Peer { 1.0 } else { goal })),
        ..Row::default()
    });
    Ok(rows.collect())
}

/// Returns the microseconds for each file, in a second pass over them.
fn read_small(side: Side<'_>, set: FileSet) -> Result<f64> {
    let limit = if side.kind == Kind::Peer { PEER_WARM_UP_SECONDS } else { "inf" };
    let count = set.count.to_string();
    let size = set.size.to_string();
    rustix::fs::sync();
    CLIENTS.run("shuffled.py", &[&side.root.join(set.name()), &count, &size, &limit], None)
}

/// Returns the microseconds for each MiB of the start of the large file, once the caches have
/// settled. A mount's own pages are dropped before each pass, as the kernel does when memory is
/// short; its cache on disk stays in memory, like the local file.
fn read_large(plan: &Plan, side: Side<'_>) -> Result<f64> {
    let mut block = vec![0; 1 << 20];
    let mut repeat = |time| {
        let clock = Clock::system();
        let mut busy = Duration::ZERO;
        let mut mebibytes = 0;
        while clock.elapsed() < time {
            // The kernel releases a file only after its read-ahead. An open before that could not
            // switch to passthrough.
            pause();
            let start = clock.elapsed();
            let mut file = File::open(side.root.join(LARGE))?;
            if side.kind != Kind::Local {
                fadvise(&file, 0, None, Advice::DontNeed)?;
            }
            (0..READ_MIB).try_for_each(|_| file.read_exact(&mut block))?;
            (busy, mebibytes) = (busy + clock.elapsed() - start, mebibytes + READ_MIB);
        }
        anyhow::Ok(busy.as_secs_f64() * 1e6 / mebibytes as f64)
    };
    repeat(plan.load_time())?;
    repeat(plan.warm_time())
}
