// SPDX-License-Identifier: Apache-2.0
//! Runs a short program once for each of its *failure points*, with a crash or an error there.
//!
//! The points are the system calls that change the staging directory, the requests to the store,
//! and the replies to the kernel. All are intercepted below the product, so new code has its points
//! without naming them. Threads make their order vary a little between runs.
//!
//! | module | responsibility |
//! |---|---|
//! | `program` | the steps of a program, and the tree that each must leave |
//! | `run` | performs them with one fault, and checks what recovery makes of it |
//! | `seccomp` | intercepts the system calls |

mod program;
mod run;
mod seccomp;

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    thread,
};

use self::{
    program::Program,
    run::{Case, Outcome},
};
use crate::{run::Checked, step::Fault};

/// Each fault, by the number of points that pass first.
const CRASHES: [fn(u64) -> Fault; 4] =
    [Fault::CrashAtWrite, Fault::CrashBefore, Fault::CrashAfter, Fault::LostReply];
const ERRORS: [fn(u64) -> Fault; 5] =
    [Fault::FailedWrite, Fault::DiskFillsAt, Fault::Rejection, Fault::LostResponse, Fault::Outage];

/// Tries one fault at every point of a program, with write-through and with write-back. Consecutive
/// seeds select different faults. Adds the number of points to `injected`.
pub(crate) fn sweep(seed: u64, injected: &AtomicU64) -> Checked {
    let crashes = CRASHES.into_iter().flat_map(|it| [(it, false), (it, true)]);
    let faults = Vec::from_iter(crashes.chain(ERRORS.map(|it| (it, false))));
    let (fault, keeps_mount) = faults[seed as usize % faults.len()];
    for has_write_back in [false, true] {
        let program = Program::draw(seed, has_write_back);
        let mut points = 0;
        while try_case(&program, Case { fault: fault(points), keeps_mount })? == Outcome::Met {
            points += 1;
        }
        if points == 0 {
            return Err(format!("{:?} has no point in {program:?}", fault(0)));
        }
        injected.fetch_add(points, Relaxed);
    }
    Ok(())
}

/// A thread can't stop being intercepted, so each case has its own.
fn try_case(program: &Program, case: Case) -> Result<Outcome, String> {
    let result = thread::scope(|scope| scope.spawn(|| run::run(program, case)).join());
    let result = result.unwrap_or_else(|_| Err(format!("panic in {program:?}")));
    result.map_err(|report| format!("{case:?}\n{report}"))
}
