// SPDX-License-Identifier: Apache-2.0
//! Clients that read generated files and verify every byte.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::Duration,
};

use anyhow::{Result, anyhow, ensure};
use larder_core::Random;

use super::MOUNT;
use crate::{
    generated::FileSet,
    load::{connection::Connection, signing::Signer},
    process::wait::pause,
};

/// A client that kept a connection to each of many nodes would have them closed as idle.
const READS_PER_CONNECTION: usize = 16;

/// Reads a file, and returns how long that took.
pub(super) fn get(
    signer: &Signer,
    connection: &mut Connection,
    set: &FileSet,
    number: u64,
) -> Result<Duration> {
    let path = format!("/{}/{}", MOUNT.0, set.key(number));
    let mut body = Vec::new();
    let request = signer.get(&path, set.length as u64)?;
    let reply = connection.exchange(&request.bytes, |part| body.extend_from_slice(part))?;
    ensure!(reply.status == 200, "{path}: status {}", reply.status);
    ensure!(body == set.bytes(number), "{path}: wrong bytes");
    Ok(reply.total)
}

/// Reads every `step`th file of a set from `first` on.
pub(super) fn read_all(signer: &Signer, set: &FileSet, first: usize, step: usize) -> Result<()> {
    let mut connection = Connection::open(signer.address)?;
    let mut numbers = (0..set.files).skip(first).step_by(step);
    numbers.try_for_each(|number| get(signer, &mut connection, set, number).map(drop))
}

/// Runs `work` while `clients` read random files through random `nodes`, each with a short pause
/// between two. Returns their latencies in order. Any failed read is an error.
pub(super) fn under_load(
    nodes: &[Signer],
    clients: usize,
    set: &FileSet,
    work: impl FnOnce() -> Result<()>,
) -> Result<Vec<Duration>> {
    let is_done = AtomicBool::new(false);
    let random = Random::new();
    let read = || -> Result<Vec<Duration>> {
        let mut times = Vec::new();
        while !is_done.load(Relaxed) {
            let node = &nodes[random.below(nodes.len() as u64) as usize];
            let mut connection = Connection::open(node.address)?;
            for _ in (0..READS_PER_CONNECTION).take_while(|_| !is_done.load(Relaxed)) {
                times.push(get(node, &mut connection, set, random.below(set.files))?);
                pause();
            }
        }
        Ok(times)
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..clients).map(|_| scope.spawn(read)).collect();
        let worked = work();
        let mut times = Vec::new();
        is_done.store(true, Relaxed);
        for thread in threads {
            times.extend(thread.join().map_err(|_| anyhow!("a client has panicked"))??);
        }
        times.sort();
        worked.map(|()| times)
    })
}
