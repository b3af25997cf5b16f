// SPDX-License-Identifier: Apache-2.0
//! Shuffled epochs of a PyTorch data loader over samples of 100 KiB: the CPU time of a warm one,
//! the speed of a cold one, and how busy a cold one keeps simulated accelerators.

use std::path::PathBuf;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::{DISTANT, alternate, row, script};
use crate::{
    load::signing::Signer,
    measure::{
        data::FileSet,
        plan::Plan,
        remote_store::{BUCKET, CacheOptions, MOUNT, RemoteStore},
    },
    process::{larder::Larder, s3fs::S3fs},
    report::row::{Bound, Row},
};

const SAMPLE_BYTES: u64 = 100 << 10;
/// The samples of an epoch that reads one at a time from the store. More would only take longer.
const SLOW_EPOCH_SAMPLES: usize = 960;
/// MLPerf Storage's figures for ResNet-50 on an H100: samples and seconds per step, and the lowest
/// utilization that passes.
const RESNET_BATCH: usize = 400;
const RESNET_STEP_SECONDS: f64 = 0.224;
const UTILIZATION_MIN: f64 = 0.9;
const ACCELERATORS_MAX: usize = 8;

/// The argument of `epoch.py`, which documents the fields.
#[derive(Debug, Clone, Serialize)]
struct Spec {
    source: &'static str,
    location: PathBuf,
    originals: PathBuf,
    samples: usize,
    batch: usize,
    seed: usize,
    accelerators: usize,
    step_seconds: f64,
    warm: bool,
    marks_only: bool,
    server: Option<u32>,
}

/// What `epoch.py` prints.
#[derive(Debug, Clone, Copy, Deserialize)]
struct Epoch {
    samples_per_s: f64,
    cpu_us: f64,
    utilization: f64,
}

/// The samples, in a store that is 20 ms away.
struct Samples<'a> {
    plan: &'a Plan,
    set: FileSet,
    store: RemoteStore,
    folder: TempDir,
}

/// A Larder in front of the store, with a mount.
struct Node {
    larder: Larder,
    folder: TempDir,
}

/// Measures the CPU time per cached sample, of the loader and Larder together.
pub(super) fn warm(plan: &Plan) -> Result<Vec<Row>> {
    let samples = Samples::create(plan, 8_000)?;
    let node = samples.start_node()?;
    node.larder.load(&format!("/{MOUNT}/"))?;
    let mut rows = Vec::new();
    for (delivery, marks_only) in [("as tensors", false), ("read only", true)] {
        let case = |sides| row(format!("warm, {delivery}: {sides}"), "CPU µs / sample");
        let mut group = [
            Row { goal: Some(Bound::AtMost(1.5)), ..case("package against local files") },
            Row { goal: Some(Bound::AtMost(0.33)), ..case("package against obstore") },
            case("mount against local files"),
        ];
        for round in 0..plan.rounds() {
            let local = Spec { warm: true, marks_only, ..samples.spec(round) };
            let served = Spec { server: Some(node.larder.server.pid()), ..local.clone() };
            let references =
                || Ok([local.run(None)?, samples.by_s3(&node, "obstore", served.clone())?]);
            let package = || samples.by_s3(&node, "larder", served.clone());
            let (package, [local, obstore]) = alternate(round, package, references)?;
            let mount = samples.on_mount(&node, served)?;
            let pairs = [(package, local), (package, obstore), (mount, local)];
            for (row, (larder, reference)) in group.iter_mut().zip(pairs) {
                row.larder.push(larder.cpu_us);
                row.reference.push(reference.cpu_us);
            }
        }
        rows.extend(group);
    }
    Ok(rows)
}

/// Measures the first epoch, including the listing and the start of the workers.
pub(super) fn cold(plan: &Plan) -> Result<Vec<Row>> {
    let samples = Samples::create(plan, 8_000)?;
    let case = "cold epoch: package against boto3 at the store";
    let mut speed = Row { goal: Some(Bound::AtLeast(20.0)), ..row(case, "samples / s") };
    let bound = Some(Bound::AtMost(1.01));
    let mut requests = Row { bound, ..row("cold epoch: package", "store requests / sample") };
    for round in 0..plan.rounds() {
        let package = || {
            let node = samples.start_node()?;
            samples.store.proxy.reset()?;
            let epoch = samples.by_s3(&node, "larder", samples.spec(round))?;
            Ok((epoch, samples.store.proxy.traffic()?.requests))
        };
        let direct = Spec {
            source: "boto3",
            location: [BUCKET, &samples.set.name()].iter().collect(),
            samples: SLOW_EPOCH_SAMPLES,
            batch: 32,
            ..samples.spec(round)
        };
        let ((package, count), direct) =
            alternate(round, package, || direct.run(Some(&samples.store.direct)))?;
        speed.larder.push(package.samples_per_s);
        speed.reference.push(direct.samples_per_s);
        requests.larder.push(count as f64 / samples.set.count as f64);
    }
    Ok(vec![speed, requests])
}

/// Finds how many accelerators each way of reading keeps busy in the first epoch.
pub(super) fn utilization(plan: &Plan) -> Result<Vec<Row>> {
    let samples = Samples::create(plan, 24_000)?;
    let short = |spec| Spec { samples: 6 * RESNET_BATCH, ..spec };
    let package = |spec| samples.by_s3(&samples.start_node()?, "larder", spec);
    let mount = |spec| samples.on_mount(&samples.start_node()?, spec);
    let s3fs = |spec| {
        let folder = plan.scratch_folder()?;
        let s3fs = S3fs::start(&samples.store.direct, BUCKET, folder.path())?;
        Spec { location: s3fs.mount.join(samples.set.name()), ..short(spec) }.run(None)
    };
    let mut rows = count_accelerators(&samples, "package", plan.rounds(), package)?;
    rows.extend(count_accelerators(&samples, "mount", 1, mount)?);
    rows.extend(count_accelerators(&samples, "s3fs", 1, s3fs)?);
    // The loader's own work between steps sets the limit.
    let mut local =
        row("first epoch of ResNet-50: local files, 1 at once", "accelerator utilization");
    let batch = RESNET_BATCH;
    let step_seconds = RESNET_STEP_SECONDS;
    local.larder.push(Spec { batch, step_seconds, ..samples.spec(0) }.run(None)?.utilization);
    rows.push(local);
    rows[0].goal = Some(Bound::AtLeast(UTILIZATION_MIN));
    Ok(rows)
}

/// Adds accelerators until the median utilization of the least busy one is too low.
fn count_accelerators(
    samples: &Samples<'_>,
    way: &str,
    rounds: usize,
    run: impl Fn(Spec) -> Result<Epoch>,
) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    let mut busy = 0;
    for accelerators in 1..=ACCELERATORS_MAX {
        let case = format!("first epoch of ResNet-50: {way}, {accelerators} at once");
        let mut utilization = row(case, "accelerator utilization");
        for round in 0..rounds {
            let batch = RESNET_BATCH;
            let step_seconds = RESNET_STEP_SECONDS;
            let spec = Spec { accelerators, batch, step_seconds, ..samples.spec(round) };
            utilization.larder.push(run(spec)?.utilization);
        }
        let passes = utilization.meets(Bound::AtLeast(UTILIZATION_MIN));
        rows.push(utilization);
        if !passes {
            break;
        }
        busy += 1;
    }
    let count = row(format!("first epoch of ResNet-50: {way}"), "accelerators at 90 %");
    rows.push(Row { larder: vec![f64::from(busy)], ..count });
    Ok(rows)
}

impl<'a> Samples<'a> {
    fn create(plan: &'a Plan, count: usize) -> Result<Self> {
        let folder = plan.scratch_folder()?;
        let set = FileSet { size: SAMPLE_BYTES, count };
        let files = folder.path().join("files");
        set.write(&files)?;
        let store = RemoteStore::start(plan, folder.path(), &files)?;
        store.proxy.set_pace(&DISTANT)?;
        Ok(Self { plan, set, store, folder })
    }

    /// Starts a Larder with an empty cache, once the disk has caught up with earlier ones.
    fn start_node(&self) -> Result<Node> {
        rustix::fs::sync();
        let folder = self.plan.scratch_folder()?;
        let options = CacheOptions {
            folder: folder.path().join("larder"),
            fuse: Some(folder.path().join("mount")),
            memory_group: None,
        };
        Ok(Node { larder: self.store.start_cache(self.plan, options)?, folder })
    }

    /// Returns the spec of an epoch over the local files.
    fn spec(&self, seed: usize) -> Spec {
        let originals = self.folder.path().join("files").join(self.set.name());
        Spec {
            source: "files",
            location: originals.clone(),
            originals,
            samples: self.set.count,
            batch: 64,
            seed,
            accelerators: 1,
            step_seconds: 0.0,
            warm: false,
            marks_only: false,
            server: None,
        }
    }

    fn by_s3(&self, node: &Node, source: &'static str, spec: Spec) -> Result<Epoch> {
        let location = [MOUNT, &self.set.name()].iter().collect();
        Spec { source, location, ..spec }.run(Some(&node.larder.s3))
    }

    fn on_mount(&self, node: &Node, spec: Spec) -> Result<Epoch> {
        let location = node.folder.path().join("mount").join(MOUNT).join(self.set.name());
        Spec { location, ..spec }.run(None)
    }
}

impl Spec {
    fn run(&self, s3: Option<&Signer>) -> Result<Epoch> {
        script::PYTHON.run("epoch.py", &[&serde_json::to_string(self)?], s3)
    }
}
