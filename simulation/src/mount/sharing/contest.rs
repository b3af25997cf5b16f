// SPDX-License-Identifier: Apache-2.0
//! Disrupts a rename between its copy and its removal, and lets a rival use the old name.
//!
//! Either program may fail, and both names may remain. But the rename must not remove what the
//! rival has put there.

use std::{future::poll_fn, task::Poll, time::Duration};

use futures::future::join;

use super::{
    run::{Run, calls_to_write},
    scenario::{Contest, Interference},
};
use crate::{
    run::Checked,
    schedule::{Moment, Order, Schedule},
    step::{Call, Content, Name},
};

const OLD: Name = "old";
const NEW: Name = "new";
const CONTENT: Content = Content::new(20, 7);
/// Long enough for the nodes to deliver the notifications that their peers have missed.
const RECOVERY_TIME: Duration = Duration::from_secs(2);

impl Run {
    pub(super) fn contest(&mut self, contest: Contest) -> Checked {
        self.cluster.network.heal();
        self.cluster.wait(RECOVERY_TIME);
        self.write_file(contest.renamer, OLD, CONTENT)?;

        let cluster = &self.cluster;
        let kernels = self.kernels.get_disjoint_mut([contest.renamer, contest.rival]);
        let [renamer, rival] = kernels.expect("the rival is on another node");
        cluster.store.lock().schedule = Schedule::new(Order::Newest);
        let interference = async {
            for call in calls_of(contest.interference) {
                rival.call(call).await?;
            }
            Ok::<(), larder_core::Error>(())
        };
        let disruption = async {
            let moment = Moment::GateOfChange(contest.gates);
            let is_due = || cluster.store.lock().schedule.has_reached(moment);
            // The cluster polls its work whenever a request has reached a gate.
            poll_fn(|_| if is_due() { Poll::Ready(()) } else { Poll::Pending }).await;
            cluster.note("    the disruption begins".into());
            cluster.network.disrupt(contest.disruption);
            let end = async {
                cluster.clock.sleep(contest.duration).await;
                cluster.note("    the disruption ends".into());
                cluster.network.heal();
            };
            let (outcome, ()) = join(interference, end).await;
            outcome
        };
        let (renamed, interfered) = cluster.run(join(renamer.call(rename(OLD, NEW)), disruption));
        cluster.store.lock().schedule = Schedule::default();
        cluster.note(format!("    the rename gives {renamed:?}, and its rival {interfered:?}"));

        let exists = |name| cluster.store.get(name).is_some();
        match interfered {
            Ok(()) if !exists(OLD) => Err("the rename has removed its rival's file".into()),
            Err(_) if !exists(OLD) && !exists(NEW) => Err("the renamed file is gone".into()),
            _ => Ok(()),
        }
    }
}

fn calls_of(interference: Interference) -> Vec<Call> {
    match interference {
        Interference::RenameBack => vec![rename(NEW, OLD)],
        Interference::Recreate => [vec![Call::Unlink(OLD)], calls_to_write(OLD, CONTENT)].concat(),
    }
}

fn rename(from: Name, to: Name) -> Call {
    Call::Rename { from, to, replaces: true, is_by_writer: true }
}
