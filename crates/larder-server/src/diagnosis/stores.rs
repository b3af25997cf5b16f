// SPDX-License-Identifier: Apache-2.0
//! Describes what the probes found out about the stores: whether they respond, and which
//! capabilities they lack.

use std::collections::{BTreeMap, BTreeSet};

use larder_control::{Check, Verdict};
use larder_core::{Error, MountName, Result, TaskKind};
use larder_mounts::{ProbeResult, WRITE_DENIED};
use larder_protocol::mounts::MountRecord;
use larder_ufs::{
    capabilities::MissingCapability,
    mount::{Compatibility, StoreContext},
};
use larder_worker::OpenedMount;

const SUBJECT: &str = "store";

/// Describes the probe of each store. `unavailable` is the verdict on a transient failure.
pub fn reachability(
    stores: &[OpenedMount],
    found: Vec<(MountName, ProbeResult)>,
    unavailable: Verdict,
) -> Vec<Check> {
    let to_check = |(name, finding)| {
        let (verdict, finding) = match finding {
            ProbeResult::Reachable => (Verdict::Ok, "the store is reachable".to_owned()),
            ProbeResult::Unavailable(error) => {
                let remedy = "check that the store is running and the endpoint is correct";
                (unavailable, format!("{error}; {remedy}"))
            }
            ProbeResult::Rejected(error) => (Verdict::Fail, error.to_string()),
        };
        Check::new(verdict, "mount", format!("{name}: {finding}"))
    };
    let limitations = stores.iter().filter_map(|it| store_limitations(&it.record));
    found.into_iter().map(to_check).chain(limitations).collect()
}

/// Describes the missing capabilities that `seams` knows of, and the `inconclusive` probes of write
/// preconditions.
pub fn capabilities(seams: &StoreContext, inconclusive: BTreeMap<String, String>) -> Vec<Check> {
    let inconclusive = inconclusive.into_iter().map(|(mount, why)| {
        let finding = match why.starts_with(WRITE_DENIED) {
            true => format!(
                "{mount}: writes or deletes will fail, because {why}; check the permissions of \
                 the credentials. Larder could not test the store's write preconditions"
            ),
            false => format!(
                "{mount}: could not test whether the store enforces write preconditions ({why}); \
                 Larder sends them, and also checks by itself right before each such write"
            ),
        };
        Check::new(Verdict::Warn, SUBJECT, finding)
    });
    let all = seams.capabilities.all();
    all.iter().flat_map(|(store, missing)| describe(store, missing)).chain(inconclusive).collect()
}

/// Runs the conformance suite on the store of the mount `name`.
pub async fn compatibility(stores: Vec<OpenedMount>, name: &str) -> Result<Vec<Check>> {
    let mount = stores.into_iter().find(|it| it.record.name.as_str() == name.trim_matches('/'));
    let OpenedMount { record, storage } = mount.ok_or_else(|| {
        Error::not_found(format!("there is no mount '{name}'; `larder mount list` shows the names"))
    })?;
    if !record.is_writable {
        return Err(Error::denied(format!(
            "the test writes scratch files, but the mount '{name}' is read-only; use a writable one"
        )));
    }
    // The task cleans up even if its caller is gone.
    let tested = TaskKind::Probe.spawn(async move { storage.test_compatibility().await }).await;
    let tested = tested.map_err(Error::from_join)?;
    let Compatibility { violation, row } =
        tested.map_err(|error| error.context(format!("cannot test the store of '{name}'")))?;
    let (verdict, finding) = match violation {
        None => (Verdict::Ok, "passes the conformance suite".to_owned()),
        Some(violation) => (Verdict::Fail, format!("fails the conformance suite: {violation}")),
    };
    let suite = Check::new(verdict, SUBJECT, format!("{name}: {finding}"));
    Ok([suite].into_iter().chain(row.map(|row| Check::new(Verdict::Ok, "row", row))).collect())
}

/// Reports the capabilities that every store of this mount's kind is missing.
fn store_limitations(mount: &MountRecord) -> Option<Check> {
    Some(Check::new(Verdict::Ok, SUBJECT, format!("{} {}", mount.uri, mount.kind.limitations()?)))
}

fn describe(store: &str, missing: &BTreeSet<MissingCapability>) -> Vec<Check> {
    let line = |verdict, text: &str| Check::new(verdict, SUBJECT, format!("{store} {text}"));
    let mut checks: Vec<_> =
        missing.iter().map(|capability| line(Verdict::Ok, capability.as_str())).collect();
    if missing.iter().any(|capability| capability.is_precondition()) {
        checks.push(line(
            Verdict::Warn,
            "relies on Larder to check these preconditions just before each change: this \
             protects writers on one node, but a concurrent write from elsewhere can be lost",
        ));
    }
    if missing.contains(&MissingCapability::WriteConditions)
        || missing.contains(&MissingCapability::MarkerConditions)
    {
        checks.push(line(
            Verdict::Warn,
            "is not safe for locking across machines: two clients can both succeed at the same \
             mkdir, O_EXCL or If-None-Match; route all such writers through one node",
        ));
    }
    checks
}
