// SPDX-License-Identifier: Apache-2.0
//! The time of small changes on the mount, on a lone node and on two nodes that share a directory,
//! compared with other builds. The store is MinIO, 20 ms away.

use std::{
    fs::{self, File},
    io::Write as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use larder_core::Clock;

use super::{BUCKET, Cluster};
use crate::{
    measure::{plan::Plan, remote_store::DISTANT},
    process::{
        larder::{Larder, LaunchOptions, Settings, Store},
        minio::Minio,
        store_proxy::StoreProxy,
    },
    report::row::{Bound, Row},
};

/// The files of one round.
const FILES: u32 = 20;
const CONTENT: [u8; 4096] = [b'x'; _];

/// The operations. Each uses the files of the one before.
const OPERATIONS: [Operation; 5] = [
    Operation { name: "create", run: |file| fs::write(file, CONTENT) },
    Operation { name: "overwrite", run: |file| fs::write(file, &CONTENT[1..]) },
    Operation {
        name: "append",
        run: |file| File::options().append(true).open(file)?.write_all(b"line\n"),
    },
    Operation { name: "rename", run: |file| fs::rename(file, file.with_extension("done")) },
    Operation { name: "remove", run: |file| fs::remove_file(file.with_extension("done")) },
];

#[derive(Debug, Clone, Copy)]
struct Operation {
    name: &'static str,
    run: fn(&Path) -> std::io::Result<()>,
}

/// The running nodes of one build.
struct Side {
    name: String,
    nodes: Vec<Larder>,
}

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    ensure!(!plan.baseline.is_empty(), "name the build to compare with: --baseline PATH");
    let folder = plan.scratch_folder()?;
    let minio = Minio::start(&folder.path().join("store"), BUCKET)?;
    let proxy = StoreProxy::start(minio.s3.address, folder.path())?;
    proxy.set_pace(&DISTANT)?;
    let store = Store { address: proxy.listen, keys: minio.s3.keys.clone() };
    let mut rows = Vec::new();
    for (shape, count) in [("a lone node", 1), ("two nodes in turns", 2)] {
        let start = |(at, (name, program))| {
            let home = folder.path().join(format!("{count}-{at}"));
            let uri = format!("s3://{BUCKET}/{count}-{at}");
            let plan = Plan { larder: PathBuf::from(program), ..plan.clone() };
            Ok(Side {
                name,
                nodes: start_nodes(
                    &plan,
                    &home,
                    &uri,
                    &store,
                    count,
                    LaunchOptions::writable(BUCKET),
                )?,
            })
        };
        let sides = plan.builds().enumerate().map(start).collect::<Result<Vec<_>>>()?;
        for operation in OPERATIONS {
            let times = plan.take_turns(&sides, |side, round| side.time(operation, round))?;
            rows.extend(sides.iter().zip(&times).skip(1).map(|(side, reference)| Row {
                bench: "small-writes",
                case: format!("{shape}: {}, against {}", operation.name, side.name),
                figure: "ms",
                larder: times[0].clone(),
                reference: reference.clone(),
                bound: Some(Bound::AtMost(1.1)),
                goal: Some(Bound::AtMost(1.02)),
                ..Row::default()
            }));
        }
    }
    Ok(rows)
}

pub(super) fn start_nodes(
    plan: &Plan,
    home: &Path,
    uri: &str,
    store: &Store,
    count: usize,
    options: LaunchOptions,
) -> Result<Vec<Larder>> {
    fs::create_dir_all(home)?;
    let options = LaunchOptions { has_fuse: true, ..options };
    if count > 1 {
        let store = Some(store.clone());
        return Ok(Cluster::start_on(plan, home, uri, store, vec![options; count])?.nodes);
    }
    let settings = Settings {
        program: &plan.larder,
        folder: home.to_owned(),
        mount: (BUCKET, uri.to_owned()),
        store: Some(store.clone()),
        fuse: Some(home.join("mount")),
        memory_group: None,
    };
    Ok(vec![Larder::start_with(&settings, &options)?])
}

impl Side {
    /// Returns the mean milliseconds of `operation` on the files of a round.
    fn time(&self, operation: Operation, round: usize) -> Result<f64> {
        let clock = Clock::system();
        for (number, node) in (0..FILES).zip(self.nodes.iter().cycle()) {
            let root = node.mount_point().context("the node has no mount")?;
            let file = root.join(BUCKET).join(format!("{round}-{number}"));
            (operation.run)(&file).with_context(|| format!("failed to {}", operation.name))?;
        }
        Ok((clock.elapsed() / FILES).as_secs_f64() * 1e3)
    }
}
