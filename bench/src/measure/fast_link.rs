// SPDX-License-Identifier: Apache-2.0
//! Compares a cold read of 1 GiB with a direct GET into a file, with the store on loopback. The
//! cores are the limit, as on a link of 25 Gbit/s or more.
//!
//! A virtual machine's host may take back free memory, whose next use then costs more than all the
//! copying. So before each read, a scratch file is written and removed.

use std::{
    fs::File,
    io::{Read as _, Write as _},
    path::Path,
    time::Duration,
};

use anyhow::{Result, ensure};
use larder_core::{Clock, PAGE_SIZE};

use super::{
    data::write_random,
    peers::Peer,
    plan::Plan,
    remote_store::{BUCKET, CacheOptions, MOUNT, RemoteStore},
};
use crate::{
    load::{connection::Connection, signing::Signer},
    process::{cpu::cpu_seconds, wait::wait_for},
    report::row::{Bound, Row},
};

const NAME: &str = "large";
const SIZE: u64 = 1 << 30;
const BLOCK: usize = 1 << 20;
/// MiB of memory to pre-fault. A FUSE read puts both the cache file and the mounted file in the
/// page cache.
const TOUCHED_BLOCKS: usize = 2304;
const FILL_TIMEOUT: Duration = Duration::from_secs(30);

/// The front end through which Larder is read.
#[derive(Debug, Clone, Copy)]
enum FrontEnd {
    S3,
    Mount,
}

/// The wall time of a read, and the CPU time of the process that fetched the data.
#[derive(Debug, Clone, Copy)]
struct Cost {
    seconds: f64,
    cpu_seconds: f64,
}

struct ColdReads<'a> {
    plan: &'a Plan,
    store: RemoteStore,
}

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let files = folder.path().join("files");
    std::fs::create_dir(&files)?;
    write_random(&files.join(NAME), SIZE, 7)?;
    let mut store = RemoteStore::start(plan, folder.path(), &files)?;
    store.bypass_proxy();
    let peers = Peer::all(plan, &store)?;
    let reads = ColdReads { plan, store };
    let mut to_file = ["by S3", "on the mount"].map(|way| rows(way, "a GET into a file"));
    let mut to_peers = Vec::from_iter(peers.iter().map(|it| rows("on the mount", it.name())));
    let mut cached = ["by S3", "on the mount"].map(|way| row(way, "share that was cached"));
    for _ in 0..plan.rounds() {
        let (s3, s3_share) = reads.through_larder(FrontEnd::S3)?;
        let direct = reads.download()?;
        let (mount, mount_share) = reads.through_larder(FrontEnd::Mount)?;
        record(&mut to_file[0], s3, direct);
        record(&mut to_file[1], mount, direct);
        cached[0].larder.push(s3_share);
        cached[1].larder.push(mount_share);
        for (rows, peer) in to_peers.iter_mut().zip(&peers) {
            let peer = peer.mount(plan, &reads.store)?;
            let read = || read_file(&peer.root.join(NAME));
            record(rows, mount, reads.time(peer.server.pid(), read)?);
        }
    }
    Ok(to_file.into_iter().chain(to_peers).flatten().chain(cached).collect())
}

fn row(way: &str, figure: &'static str) -> Row {
    Row { bench: "fast-link", case: format!("1 GiB cold, {way}"), figure, ..Row::default() }
}

fn rows(way: &str, reference: &str) -> [Row; 2] {
    let way = format!("{way}, against {reference}");
    [Row { goal: Some(Bound::AtMost(1.0)), ..row(&way, "seconds") }, row(&way, "CPU s / GiB")]
}

fn record([seconds, cpu]: &mut [Row; 2], larder: Cost, reference: Cost) {
    seconds.larder.push(larder.seconds);
    seconds.reference.push(reference.seconds);
    cpu.larder.push(larder.cpu_seconds);
    cpu.reference.push(reference.cpu_seconds);
}

impl ColdReads<'_> {
    /// Reads through a new Larder. Also returns the share of the file that it has cached: a reader
    /// does not wait for the disk, so pages may be dropped.
    fn through_larder(&self, front_end: FrontEnd) -> Result<(Cost, f64)> {
        let folder = self.plan.scratch_folder()?;
        let home = folder.path().join("larder");
        let mount = folder.path().join("mount");
        let options = CacheOptions { folder: home, fuse: Some(mount.clone()), memory_group: None };
        let larder = self.store.start_cache(self.plan, options)?;
        let pid = larder.server.pid();
        let mut cost = self.time(pid, || match front_end {
            FrontEnd::S3 => get(&larder.s3, MOUNT, |_| ()),
            FrontEnd::Mount => read_file(&mount.join(MOUNT).join(NAME)),
        })?;
        let before = cpu_seconds(pid)?;
        let share =
            |name| anyhow::Ok(larder.metric(name)?.unwrap_or(0.0) / (SIZE / PAGE_SIZE) as f64);
        let cached = wait_for("the last cache writes", FILL_TIMEOUT, || {
            let filled = share("larder_pages_filled_total")?;
            Ok((filled + share("larder_pages_not_kept_total")? >= 1.0).then_some(filled))
        })?;
        cost.cpu_seconds += cpu_seconds(pid)? - before;
        Ok((cost, cached))
    }

    fn download(&self) -> Result<Cost> {
        let mut file = tempfile::tempfile_in(&self.plan.scratch)?;
        self.time(std::process::id(), || {
            let mut result = Ok(());
            get(&self.store.direct, BUCKET, |bytes| {
                if result.is_ok() {
                    result = file.write_all(bytes);
                }
            })?;
            Ok(result?)
        })
    }

    /// Times `read`, with the store's copy of the file in memory and no dirty pages.
    fn time(&self, pid: u32, read: impl FnOnce() -> Result<()>) -> Result<Cost> {
        rustix::fs::sync();
        get(&self.store.direct, BUCKET, |_| ())?;
        let mut scratch = tempfile::tempfile_in(&self.plan.scratch)?;
        let block = vec![1; BLOCK];
        (0..TOUCHED_BLOCKS).try_for_each(|_| scratch.write_all(&block))?;
        drop(scratch);
        let before = cpu_seconds(pid)?;
        let clock = Clock::system();
        read()?;
        Ok(Cost { seconds: clock.elapsed().as_secs_f64(), cpu_seconds: cpu_seconds(pid)? - before })
    }
}

fn get(signer: &Signer, bucket: &str, sink: impl FnMut(&[u8])) -> Result<()> {
    let request = signer.get(&format!("/{bucket}/{NAME}"), SIZE)?;
    let reply = Connection::open(signer.address)?.exchange(&request.bytes, sink)?;
    ensure!((reply.status, reply.length) == (200, SIZE), "unexpected reply: {reply:?}");
    Ok(())
}

fn read_file(path: &Path) -> Result<()> {
    let mut file = File::open(path)?;
    let mut block = vec![0; BLOCK];
    Ok((0..SIZE).step_by(BLOCK).try_for_each(|_| file.read_exact(&mut block))?)
}
