// SPDX-License-Identifier: Apache-2.0
//! Merges the results of all nodes' health checks into the findings of the dashboard.

use std::collections::{BTreeMap, BTreeSet};

use larder_client::message::NodeReport;
use larder_control::{HealthProblem, Verdict};
use larder_core::UnixMillis;
use serde::{Deserialize, Serialize};

use crate::{NodeView, health};

/// A finding on more nodes only counts them.
const NAMED_NODES_MAX: usize = 3;

/// A problem that needs an operator's attention.
#[derive(Debug, Serialize, Deserialize)]
pub struct Finding {
    /// The name of the health check.
    #[serde(default)]
    pub check: String,
    /// Whether it is an error, for which `larder doctor` fails, and not a warning.
    pub is_failure: bool,
    /// A description of the problem, without a final period.
    pub what: String,
    /// When the problem started, if known.
    pub since: Option<UnixMillis>,
    /// The command suggested to address the problem. If the description names a node, the command
    /// must be run on that node.
    pub command: String,
}

/// Returns the findings of `nodes`, of which this node is the first. The most severe come first.
pub(crate) fn of(nodes: &[(NodeReport, Option<NodeView>)], is_owner: bool) -> Vec<Finding> {
    let mut all: Vec<Finding> = Vec::new();
    let mut failing_stores = BTreeMap::<String, Vec<&str>>::new();
    for (at, (node, view)) in nodes.iter().enumerate() {
        let name = if node.address.is_empty() { "this node" } else { &node.address };
        let Some(view) = view else {
            all.extend((node.state != "away").then(|| missing(name)));
            continue;
        };
        for problem in view.problems.iter().filter(|it| it.verdict != Verdict::Ok) {
            let mut finding = Finding::of(problem.clone(), is_owner);
            // Every node reports on all members. A peer's report only adds what is not seen here.
            if at > 0 && finding.check == health::MEMBERS {
                let is_as_bad = |it: &Finding| it.is_failure >= finding.is_failure;
                if all.iter().any(|it| it.check == health::MEMBERS && is_as_bad(it)) {
                    continue;
                }
                finding.what = format!("{}, according to {name}", finding.what);
            }
            if nodes.len() > 1 && finding.what.starts_with(health::STORE_FAILURE) {
                failing_stores.entry(finding.what.clone()).or_default().push(name);
            }
            all.push(finding);
        }
    }
    all.sort_by_key(|it| !it.is_failure);
    // Several nodes report the same store, and the same job under their own names.
    let mut seen = BTreeSet::new();
    all.retain(|it| {
        let is_job = it.command.starts_with("larder jobs ");
        seen.insert(if is_job { it.command.clone() } else { it.what.clone() })
    });
    for finding in &mut all {
        finding.what += &match failing_stores.get(&finding.what) {
            Some(names) if names.len() > NAMED_NODES_MAX => format!(" on {} nodes", names.len()),
            Some(names) => format!(" on {}", names.join(", ")),
            None => continue,
        };
    }
    all
}

fn missing(node: &str) -> Finding {
    Finding {
        check: "server".to_owned(),
        is_failure: false,
        what: format!("Statistics from {node} are missing"),
        since: None,
        command: "larder status".to_owned(),
    }
}

impl Finding {
    fn of(problem: HealthProblem, is_owner: bool) -> Self {
        let HealthProblem { check, verdict, summary, private_summary, since, command, .. } =
            problem;
        let what = private_summary.filter(|_| is_owner).unwrap_or(summary);
        Self { check, is_failure: verdict == Verdict::Fail, what, since, command }
    }
}
