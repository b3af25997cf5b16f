// SPDX-License-Identifier: Apache-2.0
//! Measures reads from a peer: their CPU cost compared with nginx serving the same file, and the
//! latency of a small read compared with a local one.
//!
//! One node owns nearly all data and the other caches nothing, so each read at the second node
//! passes through both.

use std::fs;

use anyhow::Result;

use super::{BUCKET, Cluster, count};
use crate::{
    load::{
        generator::{Load, Until, quantile},
        signing::{PreparedRequest, Signer},
    },
    measure::{data::FileSet, plan::Plan},
    process::{cpu::cpu_seconds, larder::LaunchOptions, nginx::Nginx},
    report::row::{Bound, Row},
};

const LARGE: FileSet = FileSet { size: 1 << 20, count: 64 };
const SMALL: FileSet = FileSet { size: 4 << 10, count: 512 };
const CONNECTIONS: usize = 8;

pub(super) fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let root = folder.path().join("files");
    let files = root.join(BUCKET);
    LARGE.write(&files)?;
    SMALL.write(&files)?;
    let rules = folder.path().join("rules.toml");
    fs::write(&rules, format!("[[rules]]\npath = \"/{BUCKET}\"\ncache = false\n"))?;
    let no_cache = LaunchOptions {
        cache: "1GiB",
        arguments: vec!["--config".to_owned(), rules.display().to_string()],
        ..LaunchOptions::default()
    };
    let node_options = vec![LaunchOptions::default(), no_cache];
    let cluster = Cluster::start(plan, folder.path(), &files, node_options)?;
    let nginx = Nginx::start(&root, folder.path())?;
    let [owner, through] = &cluster.nodes[..] else { unreachable!("two were started") };
    let requests = |signer: &Signer, set: FileSet| -> Result<Vec<PreparedRequest>> {
        set.paths().map(|path| signer.get(&format!("/{BUCKET}/{path}"), set.size)).collect()
    };
    let mut serving = Row {
        bound: Some(Bound::AtLeast(0.6)),
        goal: Some(Bound::AtLeast(0.9)),
        ..row("GB / CPU s of the serving node", "1MiB through another node")
    };
    let mut both = row("GB / CPU s of both nodes", "1MiB through another node");
    let large = requests(&through.s3, LARGE)?;
    let at_nginx = requests(&Signer { address: nginx.address, ..through.s3.clone() }, LARGE)?;
    let load = |address, requests: &[PreparedRequest], time| {
        Load { address, requests, connections: CONNECTIONS, until: Until::Elapsed(time) }.run()
    };
    for _ in 0..plan.rounds() {
        load(through.s3.address, &large, plan.warm_time())?;
        let pids = [owner.server.pid(), through.server.pid()];
        let before = [cpu_seconds(pids[0])?, cpu_seconds(pids[1])?];
        let outcome = load(through.s3.address, &large, plan.load_time())?;
        let spent = [cpu_seconds(pids[0])? - before[0], cpu_seconds(pids[1])? - before[1]];
        serving.larder.push(count(outcome.bytes) / 1e9 / spent[0]);
        both.larder.push(count(outcome.bytes) / 1e9 / (spent[0] + spent[1]));
        load(nginx.address, &at_nginx, plan.warm_time())?;
        let before = cpu_seconds(nginx.server.pid())?;
        let outcome = load(nginx.address, &at_nginx, plan.load_time())?;
        let speed = count(outcome.bytes) / 1e9 / (cpu_seconds(nginx.server.pid())? - before);
        serving.reference.push(speed);
        both.reference.push(speed);
    }

    let mut extra_latency = Row {
        bound: Some(Bound::AtMost(2.0)),
        goal: Some(Bound::AtMost(0.3)),
        ..row("ms more than at the owning node", "4KiB through another node")
    };
    let far = requests(&through.s3, SMALL)?;
    let near = requests(&owner.s3, SMALL)?;
    for _ in 0..=plan.rounds() {
        let median = |address, requests: &[PreparedRequest]| -> Result<f64> {
            let load = Load { address, requests, connections: 1, until: Until::Once };
            Ok(quantile(&load.run()?.total, 0.5).as_secs_f64() * 1e3)
        };
        extra_latency
            .larder
            .push(median(through.s3.address, &far)? - median(owner.s3.address, &near)?);
    }
    // Discard the first round, which fetched everything from the store.
    extra_latency.larder.remove(0);
    Ok(vec![serving, both, extra_latency])
}

fn row(figure: &'static str, case: &str) -> Row {
    Row { bench: "cluster", case: case.to_owned(), figure, ..Row::default() }
}
