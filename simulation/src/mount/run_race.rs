// SPDX-License-Identifier: Apache-2.0
//! Runs a race on two nodes, and asks the ledger after each round whether a write is lost.
//!
//! Any call may fail, since a rival may have come first. In the end both mounts must show what the
//! store has.

use std::{cell::Cell, future::poll_fn, rc::Rc, task::Poll, time::Duration};

use futures::{future::join_all, lock::Mutex};
use larder_core::{ErrorKind, Result};

use crate::{
    cluster::{CALL_TIME_MAX, Cluster, NodeIndex},
    kernel::Kernel,
    ledger::{Outcome, RECORD},
    model::Output,
    race::{FILES, Race, Round, Writer},
    run::{Checked, RETRY_TIME, brief},
    schedule::{Moment, Schedule},
    step::{Call, Content, DESCRIPTORS, Name},
};

struct Run {
    kernels: Vec<Mutex<Kernel>>,
    cluster: Cluster,
}

/// Runs `race`. If it fails, returns its trace.
pub(crate) fn run(race: &Race) -> Checked {
    let cluster = Cluster::start(race.settings);
    let kernels = cluster.nodes.iter().map(|it| Mutex::new(Kernel::new(Rc::clone(it)))).collect();
    cluster.nodes.iter().for_each(|node| node.downtime.set(race.downtime));
    let run = Run { kernels, cluster };
    for (seed, name) in (0..).zip(&FILES[..3]) {
        run.change_at_store(name, Some(Content::new(RECORD, seed)));
    }
    let checked = race.rounds.iter().try_for_each(|round| run.round(round));
    checked.and_then(|()| run.finish()).map_err(|reason| run.cluster.report(&reason))
}

impl Run {
    fn round(&self, round: &Round) -> Checked {
        let Round { order, fault, .. } = round;
        let cluster = &self.cluster;
        cluster.note(format!("a round: {order:?}, {fault:?}"));
        cluster.clock.advance(Duration::from_millis(1));
        cluster.nodes.iter().for_each(|node| node.keeps_mount.set(round.keeps_mount));
        let mut state = cluster.store.lock();
        (state.plan, state.schedule) = (*fault, Schedule::new(*order));
        drop(state);
        let running = &Cell::new(0);
        let writers = round.writers.iter().enumerate().map(async |(index, (moment, writer))| {
            let is_due =
                || running.get() == 0 || cluster.store.lock().schedule.has_reached(*moment);
            // The cluster polls its work whenever a request has reached a gate.
            poll_fn(|_| if is_due() { Poll::Ready(()) } else { Poll::Pending }).await;
            running.update(|it| it + 1);
            let checked = self.write(writer).await;
            if index == 0 && !round.pause.is_zero() {
                cluster.note(format!("  a pause of {:?}", round.pause));
                cluster.clock.sleep(round.pause).await;
            }
            running.update(|it| it - 1);
            checked
        });
        let checked = cluster.run_for(CALL_TIME_MAX, join_all(writers)).ok_or("a call hangs")?;
        cluster.wait(Duration::ZERO);
        cluster.store.lock().plan = None;
        checked.into_iter().collect::<Checked>().and(self.check_ledger())
    }

    async fn write(&self, writer: &Writer) -> Checked {
        match *writer {
            Writer::Mount(node, ref calls) => {
                let mut kernel = self.kernels[node].lock().await;
                for call in calls {
                    self.call(node, &mut kernel, *call).await?;
                }
            }
            Writer::Client(node, name, content) => {
                self.cluster.note(format!("  {writer:?}"));
                self.cluster.store.lock().ledger.begin_request(node, name, content);
                let result = self.cluster.nodes[node].change_on_client(name, content).await;
                let outcome = self.outcome(&format!("the client of n{node}"), &result)?;
                self.cluster.store.lock().ledger.end_request(node, name, content, outcome);
            }
            Writer::Store(name, content) => {
                self.cluster.note(format!("  {writer:?}"));
                self.change_at_store(name, content);
            }
        }
        Ok(())
    }

    async fn call(&self, node: NodeIndex, kernel: &mut Kernel, call: Call) -> Checked {
        self.remount_if_lost(node, kernel);
        let is_possible = match call {
            Call::Open(fd, ..) => kernel.descriptors[fd].is_none(),
            Call::Close(fd) | Call::Write(fd, ..) | Call::Sync(fd) => {
                kernel.descriptors[fd].is_some()
            }
            _ => true,
        };
        if is_possible {
            self.cluster.note(format!("  n{node}: {call:?}"));
            self.cluster.store.lock().ledger.begin_call(node, call);
            let result = kernel.call(call).await;
            let outcome = self.outcome(&format!("n{node}"), &result)?;
            self.cluster.store.lock().ledger.end_call(node, call, outcome);
            self.remount_if_lost(node, kernel);
        }
        Ok(())
    }

    fn remount_if_lost(&self, node: NodeIndex, kernel: &mut Kernel) {
        if kernel.remount_if_lost() {
            self.cluster.store.lock().ledger.on_unmount(node);
        }
    }

    fn outcome<T>(&self, caller: &str, result: &Result<T>) -> Result<Outcome, String> {
        let Err(error) = result else { return Ok(Outcome::Done) };
        self.cluster.note(format!("    {caller} gets {:?}: {error}", error.kind()));
        match error.kind() {
            ErrorKind::Unavailable | ErrorKind::Stale => Ok(Outcome::Unknown),
            ErrorKind::NotFound | ErrorKind::AlreadyExists | ErrorKind::NotEmpty => {
                Ok(Outcome::Refused)
            }
            _ => Err("neither a rival nor a fault explains that error".into()),
        }
    }

    fn change_at_store(&self, name: Name, content: Option<Content>) {
        self.cluster.store.set(name, content.map(Content::bytes));
        self.cluster.store.lock().ledger.on_direct_change(name, content);
    }

    fn check_ledger(&self) -> Checked {
        self.cluster.store.lock().ledger.lost().map_or(Ok(()), Err)
    }

    /// Closes all files, lets both nodes recover, and compares their mounts with the store.
    fn finish(&self) -> Checked {
        let cluster = &self.cluster;
        let closes = Vec::from_iter((0..DESCRIPTORS).map(Call::Close));
        let close_all = |node| (Moment::Gate(0), Writer::Mount(node, closes.clone()));
        self.round(&Round::new((0..self.kernels.len()).map(close_all).collect()))?;
        cluster.note("the end".into());
        cluster.store.lock().schedule = Schedule::default();
        // A rename that has failed is cleaned up by the next process.
        cluster.nodes.iter().for_each(|node| node.crash());
        cluster.wait(RETRY_TIME);
        self.check_ledger()?;
        for (node, kernel) in self.kernels.iter().enumerate() {
            for name in FILES {
                let shown = cluster.run(async { kernel.lock().await.call(Call::Cat(name)).await });
                let stored = cluster.store.get(name).map(|(data, _)| Output::Data(data));
                let shown = shown.map_err(|it| it.kind());
                let stored = stored.ok_or(ErrorKind::NotFound);
                if shown != stored {
                    let shown = brief(&shown);
                    let stored = brief(&stored);
                    return Err(format!("n{node} shows {shown} at {name}, not {stored}"));
                }
            }
        }
        Ok(())
    }
}
