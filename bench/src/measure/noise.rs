// SPDX-License-Identifier: Apache-2.0
//! Compares nginx with itself to measure noise. The ratio's distance from 1 is the machine's
//! current measurement error; other results that close to their bound are inconclusive.

use anyhow::Result;

use super::{
    data::FileSet,
    plan::Plan,
    s3_get::{Side, compare},
};
use crate::{
    load::signing::{S3Credentials, Signer},
    process::nginx::Nginx,
    report::row::Row,
};

const SETS: [FileSet; 2] =
    [FileSet { size: 1 << 20, count: 64 }, FileSet { size: 4 << 10, count: 512 }];

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let one = plan.scratch_folder()?;
    let other = plan.scratch_folder()?;
    let root = one.path().join("files");
    for set in SETS {
        set.write(&root)?;
    }
    let ours = Nginx::start(&root, one.path())?;
    let theirs = Nginx::start(&root, other.path())?;
    let keys = S3Credentials { access: "nobody".into(), secret: "nothing".into() };
    let signer = Signer { address: ours.address, keys };
    let mut rows = Vec::new();
    for set in SETS {
        let requests: Result<Vec<_>> =
            set.paths().map(|path| signer.get(&format!("/{path}"), set.size)).collect();
        let requests = requests?;
        let sides = [&ours, &theirs].map(|nginx| Side {
            pid: nginx.server.pid(),
            address: nginx.address,
            requests: &requests,
        });
        rows.extend(compare(plan, "noise", &set.name(), sides, Some(0.9), None)?);
    }
    Ok(rows)
}
