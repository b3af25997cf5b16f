// SPDX-License-Identifier: Apache-2.0
//! Compares writing through Larder with the same client writing directly to the store.
//!
//! The store is a second Larder that serves a directory; both routes go through the same store
//! proxy. Each round writes new files. For the mount, the reference uploads the same bytes as an S3
//! client would: sequential PUTs for small files, and a multipart upload for a large one.

use std::{
    fs::{self, File},
    io::Write as _,
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use larder_core::Clock;

use super::{
    plan::{Effort, Plan},
    remote_store::{LOOPBACK, REMOTE},
};
use crate::{
    load::{
        connection::Connection,
        generator::{Load, Until},
        signing::{PreparedRequest, Signer},
    },
    process::{
        larder::{Larder, LaunchOptions, Settings, Store},
        store_proxy::StoreProxy,
    },
    proxy::control::Throttle,
    report::row::{Bound, Row},
};

const BUCKET: &str = "bench";
const MOUNT: &str = "far";
const ROUNDS: usize = 3;
const FLOOR: f64 = 0.7;
const GOAL: f64 = 0.9;
const CONNECTIONS: usize = 4;
const PART: usize = 16 << 20;
const MIB: usize = 1 << 20;

/// The servers for both routes to the store.
struct Setup {
    proxy: StoreProxy,
    direct: Signer,
    larder: Larder,
    _origin: Larder,
}

/// The server that the client writes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Route {
    Larder,
    Store,
}

impl Setup {
    fn start(plan: &Plan, folder: &Path, fuse: &Path) -> Result<Self> {
        let files = folder.join("files");
        let home = folder.join("origin");
        let near = folder.join("near");
        for directory in [&files, &home, &near] {
            fs::create_dir_all(directory)?;
        }
        let writable = LaunchOptions::writable;
        let settings = |folder, mount, store, fuse| Settings {
            program: &plan.larder,
            folder,
            mount,
            store,
            fuse,
            memory_group: None,
        };
        let mount = (BUCKET, format!("file://{}", files.display()));
        let origin = Larder::start_with(&settings(home, mount, None, None), &writable(BUCKET))?;
        let proxy = StoreProxy::start(origin.s3.address, folder)?;
        let keys = origin.s3.keys.clone();
        let store = Some(Store { address: proxy.listen, keys: keys.clone() });
        let mount = (MOUNT, format!("s3://{BUCKET}"));
        let settings = settings(near, mount, store, Some(fuse.to_owned()));
        let larder = Larder::start_with(&settings, &writable(MOUNT))?;
        let direct = Signer { address: proxy.listen, keys };
        Ok(Self { proxy, direct, larder, _origin: origin })
    }

    fn target(&self, route: Route) -> (&Signer, &str) {
        match route {
            Route::Larder => (&self.larder.s3, MOUNT),
            Route::Store => (&self.direct, BUCKET),
        }
    }

    /// Uploads `count` objects with PUT. Returns megabytes per second.
    fn put(&self, route: Route, directory: &str, size: usize, count: usize) -> Result<f64> {
        let (signer, bucket) = self.target(route);
        let body = body(size);
        let put = |at| signer.put(&format!("/{bucket}/{directory}/{at:05}"), &body);
        let requests: Vec<PreparedRequest> = (0..count).map(put).collect::<Result<_>>()?;
        send(signer, &requests, size * count)
    }

    /// Uploads one object as a multipart upload. Returns megabytes per second.
    fn upload(&self, route: Route, directory: &str, parts: usize) -> Result<f64> {
        let (signer, bucket) = self.target(route);
        let path = format!("/{bucket}/{directory}/large");
        let mut connection = Connection::open(signer.address)?;
        let mut response = Vec::new();
        let begin = signer.post(&format!("{path}?uploads="), &[])?;
        connection.exchange(&begin.bytes, |part| response.extend_from_slice(part))?;
        let response = String::from_utf8(response)?;
        let upload =
            between(&response, "<UploadId>", "</UploadId>").context("response has no upload id")?;
        let body = body(PART);
        let part =
            |number| signer.put(&format!("{path}?partNumber={number}&uploadId={upload}"), &body);
        let requests: Vec<PreparedRequest> = (1..=parts).map(part).collect::<Result<_>>()?;
        let clock = Clock::system();
        send(signer, &requests, PART * parts)?;
        let mut list = Vec::new();
        let list_parts = signer.get(&format!("{path}?uploadId={upload}"), 0)?;
        connection.exchange(&list_parts.bytes, |part| list.extend_from_slice(part))?;
        let list = String::from_utf8(list)?;
        let tags = list.split("<ETag>").skip(1).filter_map(|rest| rest.split("</ETag>").next());
        let tags = (1..).zip(tags).map(|(number, tag)| {
            format!("<Part><PartNumber>{number}</PartNumber><ETag>{tag}</ETag></Part>")
        });
        let done = format!(
            "<CompleteMultipartUpload>{}</CompleteMultipartUpload>",
            tags.collect::<String>()
        );
        let complete = signer.post(&format!("{path}?uploadId={upload}"), done.as_bytes())?;
        let reply = connection.exchange(&complete.bytes, |_| {})?;
        if reply.status != 200 {
            bail!("completing the multipart upload failed with status {}", reply.status);
        }
        Ok(megabytes(PART * parts, clock.elapsed()))
    }
}

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let (small, parts, long) = match plan.effort {
        Effort::Quick => (500, 8, 256 * MIB),
        Effort::Full => (10_000, 64, 1_024 * MIB),
    };
    let folder = plan.scratch_folder()?;
    let mount = folder.path().join("mount");
    let setup = Setup::start(plan, folder.path(), &mount)?;
    let mut rows = Vec::new();
    for (name, pace, is_bounded) in [("20 ms", REMOTE, true), ("loopback", LOOPBACK, false)] {
        setup.proxy.set_pace(&pace)?;
        let bound = is_bounded.then_some(Bound::AtLeast(FLOOR));
        for (size, count) in [(MIB, 64), (100 << 10, 256)] {
            let case = format!("PUT of {} KiB x {CONNECTIONS}, {name}", size >> 10);
            let put = |route, directory: &str| setup.put(route, directory, size, count);
            rows.push(compare(case, bound, put)?);
        }
        let case = format!("{} MiB in parts, {name}", PART * parts / MIB);
        let upload = |route, directory: &str| setup.upload(route, directory, parts);
        rows.push(compare(case, bound, upload)?);
    }
    rows.extend(measure_mount(&setup, &mount.join(MOUNT), small, long, REMOTE)?);
    let peak = peak_memory(setup.larder.server.pid())?;
    let case = "after all writes".into();
    let figure = "peak memory, MiB";
    rows.push(Row { bench: "write", case, figure, larder: vec![peak], ..Row::default() });
    // Shut down Larder before its store.
    drop(setup.larder);
    Ok(rows)
}

/// Measures sequential writes on the mount: many small files, then one large file.
fn measure_mount(
    setup: &Setup,
    mount: &Path,
    small: usize,
    long: usize,
    pace: Throttle,
) -> Result<Vec<Row>> {
    setup.proxy.set_pace(&pace)?;
    let files =
        compare(format!("{small} files of 4 KiB on the mount, 20 ms"), None, |route, name| {
            let clock = Clock::system();
            let bytes = body(4 << 10);
            if route == Route::Larder {
                fs::create_dir(mount.join(name))?;
                for at in 0..small {
                    fs::write(mount.join(name).join(at.to_string()), &bytes)?;
                }
            } else {
                let mut connection = Connection::open(setup.direct.address)?;
                for at in 0..small {
                    let put = setup.direct.put(&format!("/{BUCKET}/{name}/{at}"), &bytes)?;
                    connection.exchange(&put.bytes, |_| {})?;
                }
            }
            Ok(megabytes(small * bytes.len(), clock.elapsed()))
        })?;
    let in_order = compare(
        format!("{} MiB in order on the mount, 20 ms", long / MIB),
        None,
        |route, name| {
            if route == Route::Store {
                return setup.upload(route, name, long / PART);
            }
            let clock = Clock::system();
            let bytes = body(MIB);
            let mut file = File::create(mount.join(name))?;
            for _ in 0..long / MIB {
                file.write_all(&bytes)?;
            }
            file.sync_all()?;
            Ok(megabytes(long, clock.elapsed()))
        },
    )?;
    Ok(vec![files, in_order])
}

/// Measures megabytes per second through Larder and directly to the store, in alternating order.
fn compare(
    case: String,
    bound: Option<Bound>,
    write: impl Fn(Route, &str) -> Result<f64>,
) -> Result<Row> {
    let goal = Some(Bound::AtLeast(GOAL));
    let id: String = case.chars().filter(char::is_ascii_alphanumeric).collect();
    let mut row = Row { bench: "write", case, figure: "MB / s", bound, goal, ..Row::default() };
    for round in 0..ROUNDS {
        for turn in 0..2 {
            let route = if (round + turn) % 2 == 0 { Route::Larder } else { Route::Store };
            let rate = write(route, &format!("{id}-{round}-{turn}")).context(row.case.clone())?;
            match route {
                Route::Larder => row.larder.push(rate),
                Route::Store => row.reference.push(rate),
            }
        }
    }
    Ok(row)
}

fn send(signer: &Signer, requests: &[PreparedRequest], bytes: usize) -> Result<f64> {
    let address = signer.address;
    let connections = CONNECTIONS;
    let until = Until::Once;
    let sent = Load { address, requests, connections, until }.run()?;
    Ok(megabytes(bytes, sent.wall))
}

fn body(length: usize) -> Vec<u8> {
    (0..length).map(|at| (at * 31 % 251) as u8).collect()
}

fn between<'a>(text: &'a str, before: &str, after: &str) -> Option<&'a str> {
    text.split_once(before)?.1.split_once(after).map(|(found, _)| found)
}

/// Returns the peak resident memory of a process, in MiB.
fn peak_memory(pid: u32) -> Result<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let peak = between(&status, "VmHWM:", "kB").context("process status has no VmHWM field")?;
    Ok(peak.trim().parse::<f64>()? / 1_024.0)
}

#[expect(clippy::cast_precision_loss, reason = "measured values stay far below 2^52")]
fn megabytes(bytes: usize, elapsed: Duration) -> f64 {
    bytes as f64 / 1e6 / elapsed.as_secs_f64()
}
