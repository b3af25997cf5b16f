// SPDX-License-Identifier: Apache-2.0
//! Measures the time from an overwrite at the store until every node of a cluster serves the new
//! content. MinIO sends its events to one node, and the mount's freshness does not expire.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};
use larder_core::Clock;

use super::{NODES, Site, row};
use crate::{
    load::{connection::Connection, signing::Signer},
    measure::{plan::Plan, remote_store::BUCKET},
    process::{
        larder::Larder,
        wait::{free_address, wait_for},
    },
    report::row::{Bound, Row},
};

const TOKEN: &str = "a-token-that-guards-nothing-but-this-bench";
const SUBSCRIPTION: &str = "<NotificationConfiguration><QueueConfiguration>\
    <Queue>arn:minio:sqs::LARDER:webhook</Queue><Event>s3:ObjectCreated:*</Event>\
    </QueueConfiguration></NotificationConfiguration>";
/// Of the same length, so that only the version tells them apart.
const OLD: &[u8] = b"old";
const NEW: &[u8] = b"new";
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let http = free_address()?;
    let webhook = format!("http://{http}/api/v1/notifications");
    let variables = [
        ("MINIO_NOTIFY_WEBHOOK_ENABLE_LARDER", "on"),
        ("MINIO_NOTIFY_WEBHOOK_ENDPOINT_LARDER", &webhook),
        ("MINIO_NOTIFY_WEBHOOK_AUTH_TOKEN_LARDER", TOKEN),
    ];
    let site = Site::start(plan, &variables)?;
    let home = site.folder.path();
    let store = &site.minio.s3;
    let token = home.join("token");
    fs::write(&token, TOKEN)?;
    let config = format!(
        "freshness = \"1d\"\n[[notifications]]\nname = \"store\"\ntoken_file = \"{}\"",
        token.display()
    );
    let nodes = site.start_cluster(home, &config, Some(http))?;

    // Several files, so that different nodes own them.
    let overwrites = 4 * plan.rounds();
    let paths: Vec<_> = (0..overwrites).map(|number| format!("/{BUCKET}/{number}")).collect();
    let control = format!("/{BUCKET}/control");
    for path in paths.iter().chain([&control]) {
        put(store, path, OLD)?;
        ensure!(all_serve(&nodes, path, OLD)?, "a node returned wrong data for {path}");
    }
    put(store, &control, NEW)?;
    put(store, &format!("/{BUCKET}?notification"), SUBSCRIPTION.as_bytes())?;

    let clock = Clock::system();
    let mut worst = Duration::ZERO;
    for path in &paths {
        let start = clock.elapsed();
        put(store, path, NEW)?;
        wait_for("the new content on all nodes", TIMEOUT, || {
            Ok(all_serve(&nodes, path, NEW)?.then_some(()))
        })?;
        worst = worst.max(clock.elapsed() - start);
    }
    ensure!(
        all_serve(&nodes, &control, OLD)?,
        "an overwrite showed without an event, so the time says nothing about notifications"
    );
    let case = format!("{overwrites} overwrites, until all {NODES} nodes show them");
    let larder = vec![worst.as_secs_f64() * 1e3];
    Ok(vec![Row { larder, bound: Some(Bound::AtMost(1000.0)), ..row(case, "ms, worst") }])
}

fn put(store: &Signer, path: &str, body: &[u8]) -> Result<()> {
    let reply = Connection::open(store.address)?.exchange(&store.put(path, body)?.bytes, |_| ())?;
    ensure!(reply.status == 200, "PUT {path} at the store returned status {}", reply.status);
    Ok(())
}

/// Reads `path` on every node, and returns whether each has `content`.
fn all_serve(nodes: &[Larder], path: &str, content: &[u8]) -> Result<bool> {
    let mut all = true;
    for node in nodes {
        let request = node.s3.get(path, content.len() as u64)?;
        let mut body = Vec::new();
        let reply = Connection::open(node.s3.address)?
            .exchange(&request.bytes, |part| body.extend_from_slice(part))?;
        ensure!(reply.status == 200, "GET {path} returned status {}", reply.status);
        all &= body == content;
    }
    Ok(all)
}
