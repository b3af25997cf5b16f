// SPDX-License-Identifier: Apache-2.0
//! Runs 2,000 slow readers of cold data against a Larder limited to 512 MiB, including page cache.
//! Larder must not be OOM-killed, must deliver every byte, and must stay responsive.
//!
//! Each reader has its own connection and its own range of one large object. Its receive buffer is
//! so small that unread data can only be buffered inside Larder.

use std::{
    fs::File,
    os::unix::fs::FileExt as _,
    path::Path,
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use larder_core::{ByteRange, Clock};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpSocket,
};

use super::{
    data::write_random,
    plan::{Effort, Plan},
    remote_store::{CacheOptions, LOOPBACK, MOUNT, RemoteStore},
};
use crate::{
    load::{connection::Connection, signing::PreparedRequest},
    process::{
        larder::Larder,
        memory_group::{MemoryGroup, MemoryUsage},
    },
    report::row::{Bound, Row},
};

const LIMIT: u64 = 512 << 20;
const READERS: u64 = 2000;
/// Bytes per socket read.
const READ_SIZE: usize = 32 << 10;
/// Size of each reader's socket receive buffer.
const RECEIVE_BUFFER: u32 = 32 << 10;
/// Approximate combined read rate, low enough that all readers overlap.
const BYTES_PER_S: u64 = 100 << 20;
/// Maximum size of the response headers.
const HEAD_MAX: usize = 16 << 10;
/// Timeout for each socket read.
const READ_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval for sampling the cgroup's memory usage.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let share: u64 = match plan.effort {
        Effort::Quick => 512 << 10,
        Effort::Full => 5 << 20,
    };
    raise_descriptors()?;
    let folder = plan.scratch_folder()?;
    let files = folder.path().join("files");
    std::fs::create_dir_all(&files)?;
    write_random(&files.join("object"), READERS * share, 9)?;
    let store = RemoteStore::start(plan, folder.path(), &files)?;
    store.proxy.set_pace(&LOOPBACK)?;
    let group = Arc::new(MemoryGroup::new(LIMIT)?);
    let memory_group = Some(group.path().to_path_buf());
    let front = CacheOptions { folder: folder.path().join("near"), fuse: None, memory_group };
    let larder = store.start_cache(plan, front)?;
    let (stop, sampler) = sample(Arc::clone(&group));
    let clock = Clock::system();
    let served = read_slowly(&larder, &files.join("object"), share);
    let seconds = clock.elapsed().as_secs_f64();
    drop(stop);
    let peak = sampler.join().map_err(|_| anyhow::anyhow!("the sampler panicked"))??;
    let served = served?;
    check_responsive(&larder)?;
    let case = format!("{READERS} slow readers, {} MiB, limit 512 MiB", (READERS * share) >> 20);
    let row = |figure, value| Row {
        bench: "memory",
        case: case.clone(),
        figure,
        larder: vec![value],
        ..Row::default()
    };
    let bounded = |row, bound| Row { bound: Some(bound), ..row };
    let rows = vec![
        bounded(row("readers served in full", count(served)), Bound::Always(count(READERS))),
        bounded(row("killed by the kernel", count(group.kills()?)), Bound::Always(0.0)),
        bounded(row("peak anonymous memory, MiB", mebibytes(peak.anonymous)), Bound::AtMost(512.0)),
        row("peak page cache charged, MiB", mebibytes(peak.cache)),
        row("peak total memory, MiB", mebibytes(group.peak()?)),
        row("seconds", seconds),
    ];
    // The cgroup can be removed only after its process has exited.
    drop(larder);
    Ok(rows)
}

/// Raises the file descriptor limit to the number of readers plus some headroom.
fn raise_descriptors() -> Result<()> {
    let needed = READERS + 500;
    let limit = getrlimit(Resource::Nofile);
    if limit.current.is_some_and(|current| current < needed) {
        let raised = Rlimit { current: Some(needed), maximum: limit.maximum };
        setrlimit(Resource::Nofile, raised)
            .with_context(|| format!("{READERS} readers need {needed} descriptors (ulimit -n)"))?;
    }
    Ok(())
}

/// Samples the cgroup until the returned sender is dropped. The thread returns the peak values.
fn sample(group: Arc<MemoryGroup>) -> (mpsc::Sender<()>, thread::JoinHandle<Result<MemoryUsage>>) {
    let (stop, stopped) = mpsc::channel();
    let sampler = thread::spawn(move || {
        let mut peak = MemoryUsage::default();
        loop {
            let usage = group.usage()?;
            peak.anonymous = peak.anonymous.max(usage.anonymous);
            peak.cache = peak.cache.max(usage.cache);
            if stopped.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Disconnected) {
                return Ok(peak);
            }
        }
    });
    (stop, sampler)
}

/// Runs all readers concurrently and returns how many received all their bytes. A reader fails at
/// its first wrong byte.
fn read_slowly(larder: &Larder, original: &Path, share: u64) -> Result<u64> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let original = Arc::new(File::open(original)?);
    let clock = Clock::system();
    let duration = Duration::from_secs((READERS * share).div_ceil(BYTES_PER_S));
    runtime.block_on(async {
        let mut readers = tokio::task::JoinSet::new();
        for number in 0..READERS {
            let range = ByteRange::new(number * share, (number + 1) * share);
            let request = larder.s3.get_range(&format!("/{MOUNT}/object"), range)?;
            let reader = Reader {
                address: larder.s3.address,
                request,
                original: Arc::clone(&original),
                range,
                duration,
                clock: clock.clone(),
            };
            readers.spawn(reader.run());
        }
        let mut served = 0;
        let mut reported = 0;
        while let Some(result) = readers.join_next().await {
            match result? {
                Ok(()) => served += 1,
                Err(error) if reported < 5 => {
                    reported += 1;
                    eprintln!("memory: a reader failed: {error:#}");
                }
                Err(_) => {}
            }
        }
        Ok(served)
    })
}

struct Reader {
    address: std::net::SocketAddr,
    request: PreparedRequest,
    original: Arc<File>,
    range: ByteRange,
    duration: Duration,
    clock: Clock,
}

impl Reader {
    async fn run(self) -> Result<()> {
        let socket = TcpSocket::new_v4()?;
        socket.set_recv_buffer_size(RECEIVE_BUFFER)?;
        let mut stream = socket.connect(self.address).await?;
        stream.write_all(&self.request.bytes).await?;
        let mut buffer = Vec::with_capacity(READ_SIZE);
        let head = loop {
            let mut chunk = [0; 4096];
            let count = tokio::time::timeout(READ_TIMEOUT, stream.read(&mut chunk)).await??;
            buffer.extend_from_slice(&chunk[..count]);
            if let Some(end) = buffer.windows(4).position(|four| four == b"\r\n\r\n") {
                break end + 4;
            }
            if count == 0 || buffer.len() > HEAD_MAX {
                bail!("response headers are missing or too large");
            }
        };
        if !buffer.starts_with(b"HTTP/1.1 206") {
            bail!(
                "unexpected response: {}",
                String::from_utf8_lossy(&buffer[..buffer.len().min(200)])
            );
        }
        buffer.drain(..head);
        let start = self.clock.elapsed();
        let mut position = self.range.start;
        let mut expected = vec![0; READ_SIZE];
        loop {
            let expected = &mut expected[..buffer.len()];
            self.original.read_exact_at(expected, position)?;
            if *expected != *buffer {
                bail!("data mismatch near offset {position}");
            }
            position += buffer.len() as u64;
            if position >= self.range.end {
                return Ok(());
            }
            self.throttle(start, position).await;
            buffer.resize(READ_SIZE, 0);
            let left = usize::try_from(self.range.end - position)?.min(READ_SIZE);
            let read = stream.read(&mut buffer[..left]);
            let count = tokio::time::timeout(READ_TIMEOUT, read)
                .await
                .with_context(|| format!("no data received within {READ_TIMEOUT:?}"))??;
            if count == 0 {
                bail!("the reply ended {} bytes early", self.range.end - position);
            }
            buffer.truncate(count);
        }
    }

    /// Sleeps until a reader at a constant rate would reach `position`.
    async fn throttle(&self, start: Duration, position: u64) {
        let done = count(position - self.range.start) / count(self.range.length());
        let due = start + self.duration.mul_f64(done);
        self.clock.sleep(due.saturating_sub(self.clock.elapsed())).await;
    }
}

/// Checks that Larder still serves requests.
fn check_responsive(larder: &Larder) -> Result<()> {
    let range = ByteRange::new(0, 1 << 10);
    let request = larder.s3.get_range(&format!("/{MOUNT}/object"), range)?;
    let reply = Connection::open(larder.s3.address)
        .and_then(|mut connection| connection.exchange(&request.bytes, |_| {}))
        .context("Larder stopped responding")?;
    if reply.status != 206 {
        bail!("Larder returned status {} after the slow readers finished", reply.status);
    }
    Ok(())
}

fn mebibytes(bytes: u64) -> f64 {
    count(bytes) / count(1 << 20)
}

#[expect(clippy::cast_precision_loss, reason = "measured values stay far below 2^52")]
fn count(value: u64) -> f64 {
    value as f64
}
