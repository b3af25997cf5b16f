// SPDX-License-Identifier: Apache-2.0
//! Tests the store of a mount, for users whose store the project's tests cannot reach.

use larder_core::{Random, Result, path::SNAPSHOTS};

use super::store::MountedStore;
use crate::{
    capabilities::MissingCapability,
    conformance::{self, Capabilities, KeyHandling},
    s3::{PreconditionKind, S3Store},
};

/// The requests on which a store may enforce `If-None-Match`, and their names in the manual.
const IF_NONE_MATCH: [(PreconditionKind, &str); 4] = [
    (PreconditionKind::PutAbsent, "put"),
    (PreconditionKind::MarkerAbsent, "marker"),
    (PreconditionKind::CompleteAbsent, "complete"),
    (PreconditionKind::CopyAbsent, "copy"),
];
/// The requests on which a store may enforce `If-Match`, and their names in the manual.
const IF_MATCH: [(PreconditionKind, &str); 6] = [
    (PreconditionKind::PutVersion, "put"),
    (PreconditionKind::PutPresent, "missing key"),
    (PreconditionKind::CompleteVersion, "complete"),
    (PreconditionKind::CopyVersion, "copy"),
    (PreconditionKind::DeleteVersion, "delete"),
    (PreconditionKind::BatchDeleteVersion, "batch delete"),
];

/// The result of testing a store.
#[derive(Debug)]
pub struct Compatibility {
    /// The first check of the conformance suite that failed.
    pub violation: Option<String>,
    /// The row for the table of S3 servers in `docs/stores.md`.
    pub row: Option<String>,
}

impl MountedStore {
    /// Runs the conformance suite below a scratch prefix, and removes what it has written.
    ///
    /// Fails if objects might have to stay in an S3 store, or its probes are inconclusive. The
    /// suite then does not run.
    pub async fn test_compatibility(&self) -> Result<Compatibility> {
        let scratch = format!("{SNAPSHOTS}probe-{:016x}", Random::new().next());
        // Keys that a store may resolve as paths could lead out of the prefix. Larder itself
        // needs no other delimiter.
        let objects = Capabilities {
            keys: KeyHandling::Aliased,
            delimiters: &["/"],
            ..Capabilities::OBJECTS
        };
        let capabilities = match &self.s3 {
            Some(s3) => {
                s3.check_can_clean_up(&format!("{scratch}-trial")).await?;
                s3.probe_everything().await?;
                let creates = [PreconditionKind::PutAbsent, PreconditionKind::MarkerAbsent];
                let create_only = !creates.iter().any(|it| s3.lacks(it.missing_capability()));
                Capabilities { create_only, ..objects }
            }
            None if self.is_directory() => Capabilities::FILES,
            None => Capabilities { attributes: false, ..objects },
        };
        let violation = conformance::run(self.foreground(), capabilities, &scratch).await.err();
        let Some(s3) = &self.s3 else { return Ok(Compatibility { violation, row: None }) };
        s3.remove_scratch_versions(&scratch).await?;
        Ok(Compatibility { row: Some(row(s3, violation.is_none())), violation })
    }
}

fn row(s3: &S3Store, conforms: bool) -> String {
    let enforced = |kinds: &[(PreconditionKind, &str)]| {
        let kinds = kinds.iter().filter(|(kind, _)| !s3.lacks(kind.missing_capability()));
        let names = Vec::from_iter(kinds.map(|(_, name)| *name));
        if names.is_empty() { "none".to_owned() } else { names.join(", ") }
    };
    let has = |all: &[_]| if all.iter().any(|it| s3.lacks(*it)) { "no" } else { "yes" };
    format!(
        "| {} | {} | {} | {} | {} | {} |",
        s3.authority(),
        enforced(&IF_NONE_MATCH),
        enforced(&IF_MATCH),
        has(&[MissingCapability::Versions]),
        has(&[MissingCapability::FlatOrder, MissingCapability::KeyOrder]),
        if conforms { "passes" } else { "fails" },
    )
}
