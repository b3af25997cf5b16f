// SPDX-License-Identifier: Apache-2.0
//! Unchanged programs on a writable mount over MinIO on loopback, compared with a local disk,
//! JuiceFS and other builds of Larder.

use std::{
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Result, ensure};

use super::{plan::Plan, python::CLIENTS};
use crate::{
    process::{
        juicefs::{self, Volume},
        larder::{Larder, LaunchOptions, Settings, Store},
        minio::Minio,
        wait::free_address,
    },
    report::row::{Bound, Row},
};

const BUCKET: &str = "programs";
const LOCAL: &str = "a local disk";
const JUICEFS: &str = "JuiceFS";
/// The same build with a cluster's settings, so that it serves locks and follows edits.
const CLUSTERED: &str = "a cluster of one";
/// The same build, to which the kernel reports a version before 6.9.
const OLD_KERNEL: &str = "an old kernel";

#[derive(Debug, Clone, Copy)]
enum Workload {
    Unpack,
    Stat,
    Open,
    Save,
    Read(&'static str),
}

/// The goal and the floor, as multiples of the local time.
type Limits = (f64, f64);

/// The workloads. Each uses the files of an earlier one.
const CASES: [(&str, Workload, Option<Limits>); 7] = [
    ("unpack a tree", Workload::Unpack, None),
    ("stat its files five times", Workload::Stat, Some((2.0, 4.0))),
    ("open and read them", Workload::Open, Some((4.0, 7.0))),
    ("save 512 MiB", Workload::Save, None),
    ("read it, cached", Workload::Read("sequential"), Some((1.25, 2.5))),
    ("read it with O_DIRECT", Workload::Read("direct"), None),
    ("read 4 KiB of it at random", Workload::Read("random"), Some((1.25, 4.0))),
];

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    CLIENTS.ensure_installed()?;
    let scratch = plan.scratch_folder()?;
    let folder = scratch.path();
    let archive = scratch.path().join("tree.tar");
    CLIENTS.run::<f64>("programs.py", &[&"make_tree", &folder.join("tree")], None)?;
    let packed =
        Command::new("tar").args(["-cf", "tree.tar", "tree"]).current_dir(folder).status()?;
    ensure!(packed.success(), "tar failed");
    let minio = Minio::start(&folder.join("store"), BUCKET)?;
    let store = Store { address: minio.s3.address, keys: minio.s3.keys.clone() };
    let mut sides = Vec::new();
    let mut nodes = Vec::new();
    let mut peer = None;
    let variants = [CLUSTERED, OLD_KERNEL].map(|name| (name.into(), &*plan.larder));
    for (at, (name, program)) in plan.builds().chain(variants).enumerate() {
        let mut options = LaunchOptions::writable("lake");
        if name == OLD_KERNEL {
            options.wrapper = vec!["setarch".into(), "--uname-2.6".into()];
        }
        if name == CLUSTERED {
            options
                .arguments
                .extend(["--shared=lake".into(), format!("--peer-listen={}", free_address()?)]);
        }
        let home = folder.join(at.to_string());
        sides.push((name, home.join("mount/lake")));
        let settings = Settings {
            program,
            fuse: Some(home.join("mount")),
            folder: home,
            mount: ("lake", format!("s3://{BUCKET}/{at}")),
            store: Some(store.clone()),
            memory_group: None,
        };
        nodes.push(Larder::start_with(&settings, &options)?);
    }
    sides.push((LOCAL.into(), folder.to_owned()));
    if juicefs::is_installed() {
        let volume = Volume::create(&store, BUCKET, juicefs::VOLUME, plan.scratch_folder()?)?;
        peer = Some((volume.mount(&store, folder, &[])?, volume));
        sides.push((JUICEFS.into(), folder.join(JUICEFS)));
    }
    let mut rows = Vec::new();
    for (case, workload, limits) in CASES {
        let times = plan
            .take_turns(&sides, |(name, root), round| workload.run(name, root, round, &archive))?;
        rows.extend(compare(case, workload, limits, &sides, &times));
    }
    // Shut down the clients before their store.
    drop((nodes, peer));
    Ok(rows)
}

/// Compares the first side with each other one, and the old kernel with the local disk.
fn compare(
    case: &str,
    workload: Workload,
    limits: Option<Limits>,
    sides: &[(String, PathBuf)],
    times: &[Vec<f64>],
) -> Vec<Row> {
    let row = |case, larder: &[f64], reference: &[f64]| Row {
        bench: "programs",
        case,
        figure: "ms",
        larder: larder.to_vec(),
        reference: reference.to_vec(),
        bound: None,
        goal: None,
        ..Row::default()
    };
    let local = sides.iter().zip(times).find(|(side, _)| side.0 == LOCAL);
    let local = local.map_or(&[][..], |(_, times)| times);
    let rows = sides.iter().zip(times).skip(1).map(|((name, _), own)| {
        if name == OLD_KERNEL {
            let goal = workload.goal_on_old_kernel().map(Bound::AtMost);
            return Row { goal, ..row(format!("{case} on {name}, against {LOCAL}"), own, local) };
        }
        let limits = limits.filter(|_| name == LOCAL);
        let goal = limits.map(|(goal, _)| goal).or((name == JUICEFS).then_some(1.0));
        Row {
            bound: limits.map(|(_, floor)| Bound::AtMost(floor)),
            goal: goal.map(Bound::AtMost),
            ..row(format!("{case}, against {name}"), &times[0], own)
        }
    });
    rows.collect()
}

impl Workload {
    /// Returns the goal as a multiple of the local time.
    fn goal_on_old_kernel(self) -> Option<f64> {
        match self {
            Self::Stat => Some(2.0),
            Self::Read("sequential") => Some(3.5),
            Self::Unpack | Self::Open | Self::Save | Self::Read(_) => None,
        }
    }

    /// Returns the milliseconds of one round on one side.
    fn run(self, name: &str, root: &Path, round: usize, archive: &Path) -> Result<f64> {
        let tree = root.join(format!("tree-{round}"));
        let large = root.join("large");
        if matches!(self, Self::Save) && round > 0 {
            fs::remove_file(&large)?;
        }
        rustix::fs::sync();
        let place = if name == LOCAL { "disk" } else { "mount" };
        let arguments: &[&dyn AsRef<OsStr>] = match &self {
            Self::Unpack => &[&"unpack", &tree, &archive],
            Self::Stat => &[&"stat_tree", &tree],
            Self::Open => &[&"read_tree", &tree],
            Self::Save => &[&"save", &large],
            Self::Read(order) => &[&"read_large", &large, order, &place],
        };
        Ok(CLIENTS.run::<f64>("programs.py", arguments, None)? * 1e3)
    }
}
