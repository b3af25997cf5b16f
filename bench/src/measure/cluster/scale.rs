// SPDX-License-Identifier: Apache-2.0
//! Measures the total warm read throughput of one, two and four nodes with equal link bandwidth.

use std::thread;

use anyhow::{Result, anyhow};

use super::{BUCKET, Cluster, count};
use crate::{
    load::{
        generator::{Load, Until},
        signing::PreparedRequest,
    },
    measure::{data::FileSet, plan::Plan},
    process::{larder::LaunchOptions, network::Network},
    report::row::{Bound, Row},
};

const SET: FileSet = FileSet { size: 1 << 20, count: 64 };
/// Bandwidth of each link, low enough for two cores to serve four nodes.
const RATE: &str = "200mbit";
const CONNECTIONS: usize = 4;

pub(super) fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let files = folder.path().join("files");
    SET.write(&files)?;
    let mut rows = Vec::new();
    let mut single_node = Vec::new();
    for hosts in [1, 2, 4] {
        let network = Network::new(hosts, RATE)?;
        let node_options = (0..hosts).map(|host| LaunchOptions {
            address: network.address(host),
            launcher: network.launcher(host),
            ..LaunchOptions::default()
        });
        let directory = folder.path().join(hosts.to_string());
        std::fs::create_dir_all(&directory)?;
        let cluster = Cluster::start(plan, &directory, &files, node_options.collect())?;
        let speeds = speeds(plan, &cluster)?;
        if hosts == 1 {
            single_node = speeds;
            continue;
        }
        rows.push(Row {
            bench: "cluster",
            case: format!("warm reads at {hosts} nodes"),
            figure: "MB / s, vs linear scaling",
            reference: single_node.iter().map(|speed| speed * f64::from(hosts)).collect(),
            larder: speeds,
            bound: Some(Bound::AtLeast(0.85)),
            goal: Some(Bound::AtLeast(0.95)),
            ..Row::default()
        });
    }
    Ok(rows)
}

/// Returns the combined throughput of all nodes in each round.
fn speeds(plan: &Plan, cluster: &Cluster) -> Result<Vec<f64>> {
    let requests = cluster.nodes.iter().map(|node| {
        let get = |path: String| node.s3.get(&format!("/{BUCKET}/{path}"), SET.size);
        SET.paths().map(get).collect::<Result<Vec<PreparedRequest>>>()
    });
    let requests = requests.collect::<Result<Vec<_>>>()?;
    let load = |until| -> Result<f64> {
        thread::scope(|scope| {
            let loads = cluster.nodes.iter().zip(&requests).map(|(node, requests)| {
                let address = node.s3.address;
                let load = Load { address, requests, connections: CONNECTIONS, until };
                scope.spawn(move || load.run())
            });
            let loads: Vec<_> = loads.collect();
            let mut speed = 0.0;
            for load in loads {
                let outcome = load.join().map_err(|_| anyhow!("a load panicked"))??;
                speed += count(outcome.bytes) / 1e6 / outcome.wall.as_secs_f64();
            }
            Ok(speed)
        })
    };
    load(Until::Once)?;
    load(Until::Once)?;
    (0..plan.rounds()).map(|_| load(Until::Elapsed(2 * plan.load_time()))).collect()
}
