// SPDX-License-Identifier: Apache-2.0
//! Measures the first query after `larder load --table`, once the default freshness has expired.
//! The mount sets no `freshness`, because Larder would then revalidate each file of the table.
//!
//! Each round has new nodes, so that no earlier query has cached a file that the load missed. The
//! loads of all rounds run first, so that the benchmark waits for the expiry only once.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use tempfile::TempDir;

use super::{
    NODES, Site, row,
    table::{QueryResult, Table},
};
use crate::{
    load::signing::Signer,
    measure::plan::{PAST_FRESHNESS, alternate},
    process::{
        larder::Larder,
        wait::{idle, wait_for},
    },
    report::row::{Bound, Row},
};

const MAX_REQUESTS: f64 = 5.0;
/// A quarter of the table's bytes. They are adjacent, because a load includes small gaps.
const COLUMNS: [&str; 2] = ["id", "a"];
/// The most that loading `COLUMNS` may fetch, relative to loading all columns. It is this high
/// because the last 512 KiB of each 1 MiB file are always loaded, for the Parquet footer.
const MAX_COLUMNS_SHARE: f64 = 0.85;
const TIMEOUT: Duration = Duration::from_secs(30);

/// What reached the store during one step.
struct StoreTraffic {
    requests: f64,
    /// Bytes of the table's data files.
    data_bytes: f64,
    /// The lines of the proxy's log.
    log: String,
}

/// A query, and the traffic that it caused.
struct Query {
    result: QueryResult,
    traffic: StoreTraffic,
}

/// The traffic of a load, and the query after it.
struct Round {
    load: StoreTraffic,
    query: Query,
}

/// New nodes, of which the first has loaded the table.
struct Loaded {
    nodes: Vec<Larder>,
    /// The columns that were loaded; empty for all.
    columns: &'static [&'static str],
    load: StoreTraffic,
    _home: TempDir,
}

/// How many nodes a case has.
#[derive(Clone, Copy)]
enum Deployment {
    SingleNode,
    Cluster,
}

/// The nodes for each case of one round.
struct Cases {
    whole: Loaded,
    columns: Loaded,
    cluster: Loaded,
}

pub(super) fn measure(site: &Site<'_>, table: &Table) -> Result<Vec<Row>> {
    let name = &table.name;
    let prepared = (0..site.plan.rounds()).map(|_| Cases::load(site, table));
    let prepared = prepared.collect::<Result<Vec<_>>>()?;
    idle(PAST_FRESHNESS);
    let mut whole = Vec::new();
    let mut direct = Vec::new();
    let mut columns = Vec::new();
    let mut cluster = Vec::new();
    for (round, cases) in prepared.into_iter().enumerate() {
        let reference = || query(site, table, &[], &site.distant());
        let (larder, reference) = alternate(round, || cases.whole.query(site, table), reference)?;
        whole.push(larder);
        direct.push(reference);
        columns.push(cases.columns.query(site, table)?);
        cluster.push(cases.cluster.query(site, table)?);
    }
    let seconds = |case: &str, rounds: &[Round]| Row {
        larder: rounds.iter().map(|it| it.query.result.seconds).collect(),
        reference: direct.iter().map(|it| it.result.seconds).collect(),
        ..row(case, "seconds")
    };
    let mut rows = vec![Row {
        larder: direct.iter().map(|it| it.traffic.requests).collect(),
        ..row(format!("{name}, query directly at the store"), "store requests")
    }];
    for (case, rounds) in [
        (format!("{name}, query after a load"), &whole),
        (format!("{name}, query on another of {NODES} nodes"), &cluster),
    ] {
        rows.extend(traffic_rows(&case, rounds, &direct[0])?);
        rows.push(seconds(&case, rounds));
    }
    rows.push(Row {
        larder: columns.iter().map(|it| it.load.data_bytes / 1e6).collect(),
        reference: whole.iter().map(|it| it.load.data_bytes / 1e6).collect(),
        bound: Some(Bound::AtMost(MAX_COLUMNS_SHARE)),
        ..row(format!("{name}, load of a quarter of the columns"), "data MB fetched")
    });
    let reference = query(site, table, &COLUMNS, &site.distant())?;
    rows.extend(traffic_rows(&format!("{name}, query of those columns"), &columns, &reference)?);
    Ok(rows)
}

/// Checks each round's result against the `direct` query, and reports the worst traffic.
fn traffic_rows(case: &str, rounds: &[Round], direct: &Query) -> Result<[Row; 2]> {
    ensure!(direct.traffic.data_bytes > 0.0, "{case}: found no data file in the proxy's log");
    let mut requests = 0.0_f64;
    let mut data_bytes = 0.0_f64;
    for Round { query: Query { result, traffic }, .. } in rounds {
        ensure!(result.checksum == direct.result.checksum, "{case}: the result is wrong");
        if traffic.requests > MAX_REQUESTS || traffic.data_bytes > 0.0 {
            eprintln!("bench: {case}: the store received:\n{}", traffic.log);
        }
        requests = requests.max(traffic.requests);
        data_bytes = data_bytes.max(traffic.data_bytes);
    }
    let worst =
        |figure, value, bound| Row { larder: vec![value], bound: Some(bound), ..row(case, figure) };
    Ok([
        worst("data bytes fetched, worst", data_bytes, Bound::Always(0.0)),
        worst("store requests, worst", requests, Bound::AtMost(MAX_REQUESTS)),
    ])
}

impl Cases {
    fn load(site: &Site<'_>, table: &Table) -> Result<Self> {
        Ok(Self {
            whole: Loaded::start(site, table, Deployment::SingleNode, &[])?,
            columns: Loaded::start(site, table, Deployment::SingleNode, &COLUMNS)?,
            cluster: Loaded::start(site, table, Deployment::Cluster, &[])?,
        })
    }
}

impl Loaded {
    /// Starts one node or a cluster, with default settings.
    fn start(
        site: &Site<'_>,
        table: &Table,
        deployment: Deployment,
        columns: &'static [&'static str],
    ) -> Result<Self> {
        let home = site.plan.scratch_folder()?;
        let nodes = match deployment {
            Deployment::SingleNode => vec![site.start_node(home.path(), "")?],
            Deployment::Cluster => site.start_cluster(home.path(), "", None)?,
        };
        let list = columns.join(",");
        let options: &[&str] =
            if columns.is_empty() { &["--table"] } else { &["--table", "--columns", &list] };
        site.proxy.reset()?;
        nodes[0].load_with(&table.path, options)?;
        Ok(Self { nodes, columns, load: traffic(site)?, _home: home })
    }

    /// Runs the query through the last node, and then stops the nodes.
    fn query(self, site: &Site<'_>, table: &Table) -> Result<Round> {
        let node = self.nodes.last().context("no node was started")?;
        let query = query(site, table, self.columns, &node.s3)?;
        Ok(Round { load: self.load, query })
    }
}

fn query(site: &Site<'_>, table: &Table, columns: &[&str], s3: &Signer) -> Result<Query> {
    site.proxy.reset()?;
    Ok(Query { result: table.query(columns, s3)?, traffic: traffic(site)? })
}

/// Returns the traffic since the proxy's last reset, once no request is in flight.
fn traffic(site: &Site<'_>) -> Result<StoreTraffic> {
    #[derive(Deserialize)]
    struct LogLine {
        path: String,
        bytes: f64,
    }

    let requests = wait_for("the store's last reply", TIMEOUT, || {
        let traffic = site.proxy.traffic()?;
        Ok((traffic.in_flight == 0).then_some(traffic.requests))
    })?;
    let log = site.proxy.last_requests(usize::try_from(requests)?)?;
    let mut data_bytes = 0.0;
    for line in log.lines() {
        let LogLine { path, bytes } = serde_json::from_str(line)?;
        let key = path.split_once('?').map_or(&*path, |(key, _)| key);
        if key.ends_with(".parquet") && !key.contains("/_delta_log/") {
            data_bytes += bytes;
        }
    }
    Ok(StoreTraffic { requests: u32::try_from(requests)?.into(), data_bytes, log })
}
