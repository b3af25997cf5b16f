// SPDX-License-Identifier: Apache-2.0
//! Warm GETs by one of 1,000 named keys, whose tenth statement lets it in, against those of the
//! owner of a Larder without any.

use std::fs;

use anyhow::{Result, ensure};
use serde_json::json;

use super::{
    access_log::{compare, start},
    plan::Plan,
    s3_get::{BUCKET, SETS},
};
use crate::{load::signing::Keys, report::row::Row};

/// Runs the bench.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let [files, policies, pair] = ["files", "policies", "pair"].map(|it| folder.path().join(it));
    SETS.iter().try_for_each(|set| set.write(&files))?;
    let mut with = start(plan, &folder.path().join("with"), &files, "")?;
    let without = start(plan, &folder.path().join("without"), &files, "")?;
    fs::create_dir(&policies)?;
    for key in 0..1_000 {
        let places = (0..9).map(|at| format!("team-{key}/{at}/")).chain([String::new()]);
        let allow = |place| {
            let resource = format!("arn:aws:s3:::{BUCKET}/{place}*");
            json!({"Effect": "Allow", "Action": ["s3:Put*", "s3:Get*"], "Resource": resource})
        };
        let policy = json!({"Statement": places.map(allow).collect::<Vec<_>>()});
        fs::write(policies.join(format!("{key}.json")), policy.to_string())?;
    }
    ensure!(with.command().args(["keys", "apply"]).arg(&policies).output()?.status.success());
    let told = with.command().args(["keys", "rotate", "500"]).output()?.stdout;
    fs::write(&pair, String::from_utf8(told)?.replace("[500]", "[default]"))?;
    with.s3.keys = Keys::from_file(&pair)?;
    compare(plan, ("rights", 1.02), [&with, &without], &files)
}
