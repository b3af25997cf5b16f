// SPDX-License-Identifier: Apache-2.0
//! Measures policy evaluation: warm GETs by one of 1,000 named keys, allowed by its tenth
//! statement, compared with GETs by the owner of a Larder without named keys.

use std::fs;

use anyhow::{Result, ensure};
use serde_json::json;

use super::{
    access_log::{compare, start},
    plan::Plan,
    s3_get::{BUCKET, SETS},
};
use crate::{load::signing::S3Credentials, report::row::Row};

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let [files, policies, credentials] =
        ["files", "policies", "pair"].map(|it| folder.path().join(it));
    SETS.iter().try_for_each(|set| set.write(&files))?;
    let mut with = start(plan, &folder.path().join("with"), &files, "")?;
    let without = start(plan, &folder.path().join("without"), &files, "")?;
    fs::create_dir(&policies)?;
    for key in 0..1_000 {
        let prefixes = (0..9).map(|at| format!("team-{key}/{at}/")).chain([String::new()]);
        let allow = |prefix| {
            let resource = format!("arn:aws:s3:::{BUCKET}/{prefix}*");
            json!({"Effect": "Allow", "Action": ["s3:Put*", "s3:Get*"], "Resource": resource})
        };
        let policy = json!({"Statement": prefixes.map(allow).collect::<Vec<_>>()});
        fs::write(policies.join(format!("{key}.json")), policy.to_string())?;
    }
    ensure!(with.command().args(["keys", "apply"]).arg(&policies).output()?.status.success());
    let output = with.command().args(["keys", "rotate", "500"]).output()?.stdout;
    fs::write(&credentials, String::from_utf8(output)?.replace("[500]", "[default]"))?;
    with.s3.keys = S3Credentials::from_file(&credentials)?;
    compare(plan, "rights", 1.02, [&with, &without], &files)
}
