// SPDX-License-Identifier: Apache-2.0
//! `larder doctor`: diagnoses problems and suggests a fix for each.
//!
//! If a server is running, the command reports its health checks, with advice on its setup
//! (`running`). Otherwise it checks whether one could start (`before_start`). It writes only test
//! data: a temporary file to check that a directory is writable, and scratch objects to check which
//! preconditions a writable store enforces. `store` tests one store thoroughly, and `bundle`
//! gathers the reports of all nodes.

mod before_start;
mod bundle;
mod running;
mod store;

use std::path::Path;

use larder_control::{Check, ControlClient, ControlError, Verdict};
use larder_core::{Clock, MemoryBudget, Metrics};
use larder_server::{
    effective::{EffectiveConfig, state_directory},
    exit::{CliError, CliResult, Exit},
    global_arguments::{ArgSources, GlobalArgs},
    output::Format,
    state::STORES,
};
use larder_ufs::mount::StoreContext;

use super::{display::sanitize, failed_uploads};
use crate::doctor_arguments::DoctorArgs;

/// Lets the uploads of a test be buffered, as those of a server are.
const UPLOAD_MEMORY: u64 = 64 << 20;

pub(super) fn run(
    global: &GlobalArgs,
    DoctorArgs { store, bundle, overrides }: &DoctorArgs,
    sources: &ArgSources,
    format: Format,
) -> CliResult {
    let own = EffectiveConfig::load(global, Some(overrides), sources).map(|it| it.or_service());
    // An invalid file must not hide the state of a server that is running.
    let state = match &own {
        Ok(own) => own.state.clone(),
        Err(_) => state_directory(global, sources)?,
    };
    if let Some(file) = bundle {
        return super::block_on(Box::pin(bundle::write(&state, file, format)));
    }
    if let Some(mount) = store {
        return report(&super::block_on(Box::pin(store::checks(mount, &state, own)))?, format);
    }
    let mut checks = super::block_on(async {
        Ok(match ControlClient::connect(&state).await {
            Ok(control) => Box::pin(running::checks(control, &state, own, overrides)).await,
            Err(ControlError::NotRunning(_)) => Box::pin(before_start::checks(own?)).await,
            Err(ControlError::Error(error)) => {
                vec![Check::new(Verdict::Fail, "state", error.to_string())]
            }
        })
    })?;
    let kept = failed_uploads::list(&state);
    checks
        .extend(failed_uploads::messages(&kept).map(|it| Check::new(Verdict::Fail, "writes", it)));
    report(&checks, format)
}

fn report(checks: &[Check], format: Format) -> CliResult {
    checks.iter().try_for_each(|check| print_check(check, format))?;
    match checks.iter().any(|check| check.verdict == Verdict::Fail) {
        true => Err(CliError::silent(Exit::Failed)),
        false => Ok(()),
    }
}

/// Returns a context for opening stores, with the capabilities that are recorded in `state`.
fn store_context(state: &Path) -> StoreContext {
    let seams =
        StoreContext::new(Clock::system(), Metrics::new().into(), MemoryBudget::new(UPLOAD_MEMORY));
    seams.capabilities.load(&state.join(STORES));
    seams
}

fn print_check(check: &Check, format: Format) -> CliResult {
    let verdict = match check.verdict {
        Verdict::Ok => "ok",
        Verdict::Warn => "warn",
        Verdict::Fail => "fail",
    };
    format.print(check, &format!("{verdict:5} {:12} {}", check.subject, sanitize(&check.finding)))
}
