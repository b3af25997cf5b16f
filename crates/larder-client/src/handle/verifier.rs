// SPDX-License-Identifier: Apache-2.0
//! Verifies all pages of a local file, on several threads.
//!
//! Each thread reads one part in order through a descriptor of its own, so that the kernel reads
//! ahead for each. The files that are verified at once share the threads, part by part.

use std::{
    fs::File,
    os::{
        fd::AsRawFd,
        unix::fs::{FileExt, OpenOptionsExt},
    },
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream};
use larder_core::{ByteRange, Clock, Extent, MachineSize, unblock};
use rustix::fs::{Advice, fadvise};
use tokio::sync::Semaphore;

use super::local::ReadMedium;
use crate::extent::{VerifyResult, read_to_end, verify_by, verify_in_memory};

/// The length of a part.
const PART: u64 = 16 << 20;
/// The number of parts that are read at once, on a small machine.
const THREADS: usize = 4;
/// After this time, the progress of a verification predicts its end.
const PROJECTED_AFTER: Duration = Duration::from_secs(1);
/// How Parquet and ORC files begin.
const COLUMNAR_MAGIC: [&[u8]; 2] = [b"PAR1", b"ORC"];

/// Runs verifications on a bounded number of threads.
#[derive(Debug)]
pub(super) struct Verifier {
    threads: Arc<Semaphore>,
    clock: Clock,
}

/// How the pages are read.
#[derive(Debug, Clone, Copy)]
enum ReadMethod {
    /// From the page cache only.
    InMemory,
    /// Through the page cache, which then has the file for its reader.
    Buffered,
    /// By `O_DIRECT`.
    Direct,
}

impl Verifier {
    pub(super) fn new(clock: &Clock) -> Self {
        let threads = Arc::new(Semaphore::new(MachineSize::current().scale(THREADS)));
        Self { threads, clock: clock.clone() }
    }

    /// Verifies the file as `medium` has it. Returns `None` if that would take more than
    /// `time_max`, or would load a columnar file into memory, of which a query reads little.
    pub(super) async fn verify(
        &self,
        extent: &Extent,
        medium: ReadMedium,
        time_max: Duration,
    ) -> Option<VerifyResult> {
        let begun = self.clock.elapsed();
        let extent = Arc::new(extent.clone());
        let file = Arc::clone(&extent.file);
        let method = match medium {
            ReadMedium::Disk => ReadMethod::Direct,
            ReadMedium::Memory => match unblock(move || is_columnar(&file)).await.ok()? {
                true => ReadMethod::InMemory,
                false => ReadMethod::Buffered,
            },
        };
        let length = extent.range.end;
        let count = u32::try_from(length.div_ceil(PART)).ok()?;
        let mut parts = stream::iter(0..u64::from(count))
            .map(|at| ByteRange::new(at * PART, length.min((at + 1) * PART)))
            .map(|part| self.verify_part(Arc::clone(&extent), part, method))
            .buffer_unordered(MachineSize::current().scale(THREADS));
        for done in 1..=count {
            if let bad @ VerifyResult::Bad(_) = parts.next().await?? {
                return Some(bad);
            }
            let elapsed = self.clock.elapsed().saturating_sub(begun);
            let is_projected = elapsed > PROJECTED_AFTER && done as usize >= THREADS;
            if is_projected && done < count && elapsed / done * count > time_max {
                return None;
            }
        }
        Some(VerifyResult::Good)
    }

    async fn verify_part(
        &self,
        extent: Arc<Extent>,
        part: ByteRange,
        method: ReadMethod,
    ) -> Option<VerifyResult> {
        let permit = Arc::clone(&self.threads).acquire_owned().await.ok()?;
        let verified = unblock(move || {
            // Hold the permit until the read ends, even if the caller was cancelled.
            let _permit = permit;
            method.verify(&extent, part)
        });
        verified.await.ok()?
    }
}

impl ReadMethod {
    fn verify(self, extent: &Extent, part: ByteRange) -> Option<VerifyResult> {
        let reopen = |flags| {
            let path = format!("/proc/self/fd/{}", extent.file.as_raw_fd());
            File::options().read(true).custom_flags(flags).open(path).ok()
        };
        match self {
            Self::InMemory => verify_in_memory(extent, part),
            Self::Buffered => {
                let own = reopen(0).inspect(|it| _ = fadvise(it, 0, None, Advice::Sequential));
                let file = own.as_ref().unwrap_or(&extent.file);
                verify_by(extent, part, |offset, length, buffer| {
                    Some(read_to_end(file, &mut buffer[..length], 0, offset))
                })
            }
            Self::Direct => {
                let file = reopen(libc::O_DIRECT)?;
                verify_by(extent, part, |offset, length, buffer| {
                    file.read_at(buffer, offset).ok().filter(|read| *read == length)
                })
            }
        }
    }
}

fn is_columnar(file: &File) -> bool {
    let mut head = [0; 4];
    file.read_exact_at(&mut head, 0).is_ok() && COLUMNAR_MAGIC.iter().any(|it| head.starts_with(it))
}
