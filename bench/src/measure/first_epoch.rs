// SPDX-License-Identifier: Apache-2.0
//! Unchanged programs on a cold, read-only mount whose store is 20 ms away: a shuffled epoch, and
//! Python's imports. JuiceFS and other builds of Larder are the references.

use std::path::Path;

use anyhow::Result;

use super::{
    data::FileSet,
    peers::Peer,
    plan::Plan,
    python::CLIENTS,
    remote_store::{CacheOptions, DISTANT, MOUNT, RemoteStore},
};
use crate::{
    process::larder::LaunchOptions,
    report::row::{Bound, Row},
};

const DIRECTORIES: usize = 20;
const FILES: FileSet = FileSet { size: 4 << 10, count: 1_000 };
/// JuiceFS reads only for this many seconds, because its rate does not change.
const PEER_SECONDS: &str = "10";

/// The case, the figure, the goal and the floor of each result of a round.
const FIGURES: [(&str, &str, Bound, Bound); 2] = [
    ("a shuffled epoch", "files / s", Bound::AtLeast(1_200.0), Bound::AtLeast(600.0)),
    ("import boto3 and pip", "seconds", Bound::AtMost(7.0), Bound::AtMost(14.0)),
];

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    CLIENTS.ensure_installed()?;
    let folder = plan.scratch_folder()?;
    let files = folder.path().join("files");
    (0..DIRECTORIES).try_for_each(|at| FILES.write(&files.join(format!("samples/{at}"))))?;
    CLIENTS.run::<f64>("programs.py", &[&"make_tree", &files.join("python")], None)?;
    let store = RemoteStore::start(plan, folder.path(), &files)?;
    let juicefs = Peer::all(plan, &store)?.into_iter().find(|it| matches!(it, Peer::JuiceFs(_)));
    store.proxy.set_pace(&DISTANT)?;
    let on_build = |program: &Path| {
        let home = plan.scratch_folder()?;
        let folder = home.path().join("larder");
        let mount = home.path().join("mount");
        let options = CacheOptions { folder, fuse: Some(mount.clone()), memory_group: None };
        let _larder = store.start_build(program, options, &LaunchOptions::default())?;
        run(&store, &mount.join(MOUNT), "inf")
    };
    let rounds = (0..plan.rounds()).map(|_| on_build(&plan.larder)).collect::<Result<Vec<_>>>()?;
    // The latency alone decides the time of a reference, so one round is enough.
    let mut references = Vec::new();
    for (name, program) in plan.builds().skip(1) {
        references.push((name, on_build(program)?));
    }
    if let Some(peer) = juicefs {
        references.push((
            peer.name().into(),
            run(&store, &peer.mount(plan, &store)?.root, PEER_SECONDS)?,
        ));
    }
    let row = |case: String, figure, at: usize| Row {
        bench: "first-epoch",
        case,
        figure,
        larder: rounds.iter().map(|it| it[at]).collect(),
        ..Row::default()
    };
    let mut rows = vec![Row {
        bound: Some(Bound::AtMost(1.01)),
        ..row("a shuffled epoch".into(), "requests / file", 2)
    }];
    for (at, (case, figure, goal, floor)) in FIGURES.into_iter().enumerate() {
        rows.push(Row { goal: Some(goal), bound: Some(floor), ..row(case.into(), figure, at) });
        rows.extend(references.iter().map(|(name, results)| Row {
            reference: vec![results[at]; rounds.len()],
            ..row(format!("{case}, against {name}"), figure, at)
        }));
    }
    Ok(rows)
}

/// Returns the [`FIGURES`] on a cold mount, and the epoch's requests for each file.
fn run(store: &RemoteStore, root: &Path, limit: &str) -> Result<[f64; 3]> {
    rustix::fs::sync();
    store.proxy.reset()?;
    let rate = CLIENTS.run("programs.py", &[&"epoch", &root.join("samples"), &limit], None)?;
    let requests = store.proxy.traffic()?.requests as f64 / (DIRECTORIES * FILES.count) as f64;
    Ok([rate, CLIENTS.run("programs.py", &[&"import_tree", &root.join("python")], None)?, requests])
}
