// SPDX-License-Identifier: Apache-2.0
//! Performs a program with one fault, lets the mount recover, and checks the result.
//!
//! The program ends at its first call that fails, or when its mount is lost. Then:
//!
//! - The store has every acknowledged change. Of the change that was cut off, it has all or none.
//! - Only a file that was still open may be set aside, and the next barrier reports it.
//! - The mount shows what the store has, and nothing stays staged.
//!
//! Until then, the observer of write-back checks the content and the order of each request.

use std::{collections::BTreeSet, fs, mem::take, path::PathBuf, rc::Rc, sync::Arc, time::Duration};

use larder_client::directory_part;
use larder_core::{ErrorKind, PosixMetadata};
use larder_staging::{KeptOrigin, list_kept};
use rustix::io::Errno;

use super::{
    program::{Object, Program, Step, Tree},
    seccomp::{Write, intercept},
};
use crate::{
    cluster::Cluster,
    kernel::Kernel,
    model::{MODE, Output},
    run::{Checked, RETRY_TIME, brief},
    schedule::{Order, Schedule},
    step::{Call, Fault},
    store::StoredChange,
    write_back::Observer,
};

/// The system calls that succeed on a full disk.
const NEED_NO_SPACE: [&str; 4] = ["unlink", "unlinkat", "rmdir", "utimensat"];
/// The time for the uploads that need no second attempt.
const SETTLING_TIME: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy)]
pub(super) struct Case {
    pub(super) fault: Fault,
    /// Whether the mount survives a crash. No call may fail then.
    pub(super) keeps_mount: bool,
}

/// Whether the program had the point for which the fault was planned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Met,
    NotMet,
}

/// Why a program ends early.
enum Stop {
    Interrupted,
    Violation(String),
}

/// How far a program has got with a file that it has not finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Unfinished {
    Nothing,
    Opened,
    Written,
}

struct Run {
    case: Case,
    observer: Observer,
    /// The last acknowledged tree, and then those that the change in progress may leave.
    allowed: Vec<Tree>,
    unfinished: Unfinished,
    kernel: Kernel,
    cluster: Cluster,
}

/// Runs `program` on this thread. If it fails, returns its trace.
pub(super) fn run(program: &Program, case: Case) -> Result<Outcome, String> {
    let cluster = Cluster::start(program.settings);
    cluster.store.lock().schedule = Schedule::new(Order::Random(program.seed));
    cluster.store.lock().changes = Some(Vec::new());
    cluster.nodes[0].keeps_mount.set(case.keeps_mount);
    let mut run = Run {
        case,
        observer: Observer::new(),
        allowed: Vec::new(),
        unfinished: Unfinished::Nothing,
        kernel: Kernel::new(Rc::clone(&cluster.nodes[0])),
        cluster,
    };
    run.all(program).map_err(|reason| run.cluster.report(&reason))
}

/// Performing the program.
impl Run {
    fn all(&mut self, program: &Program) -> Result<Outcome, String> {
        self.allow(&program.stored)?;
        for (name, Object { data, .. }) in &program.stored {
            self.cluster.store.set(name, Some(data.clone()));
            self.observe_change(StoredChange { key: name.clone(), data: Some(data.clone()) })?;
        }
        self.observer.author = Some(0);
        self.perform(&program.prologue)?;
        if self.case.fault.is_at_write() {
            self.intercept_writes()?;
        }
        // A crash at a read leaves the same files as one at the change before it.
        self.cluster.store.lock().spares_reads =
            !matches!(self.case.fault, Fault::Rejection(_) | Fault::Outage(_));
        self.cluster.store.lock().plan = Some(self.case.fault);
        self.perform(&program.steps)?;
        let is_met = self.cluster.store.lock().plan.is_none() || self.has_failed();
        if self.has_lasting_failure() {
            // What was acknowledged in spite of the failure must be on the disk.
            self.cluster.nodes[0].kill_switch.kill();
        }
        self.cluster.store.lock().plan = None;
        self.cluster.wait(Duration::ZERO);
        let has_lost_mount = self.kernel.remount_if_lost();
        if self.kernel.descriptors[0].is_some() {
            _ = self.cluster.run(self.kernel.call(Call::Close(0)));
        }
        self.cluster.note("recovery".into());
        self.cluster.wait(SETTLING_TIME);
        if self.leftover().is_some() {
            self.cluster.wait(RETRY_TIME);
        }
        self.check_recovery(has_lost_mount)?;
        Ok(if is_met { Outcome::Met } else { Outcome::NotMet })
    }

    fn intercept_writes(&self) -> Checked {
        let store = Arc::clone(&self.cluster.store);
        let switch = Arc::clone(&self.cluster.nodes[0].kill_switch);
        let decide = move |Write { call, path }: &Write| {
            // No request and no reply passes while this is locked.
            let mut state = store.lock();
            if switch.has_killed() {
                return Err(Errno::IO);
            }
            let fault = state.next_at_write();
            let name = path.file_name().unwrap_or_default().display();
            state.trace.push(format!("    {call} {name} {fault:?}").replace("None", ""));
            match fault {
                None => Ok(()),
                Some(Fault::CrashAtWrite(_)) => {
                    switch.kill();
                    Err(Errno::IO)
                }
                Some(_) => {
                    state.has_failed = true;
                    if NEED_NO_SPACE.contains(call) { Ok(()) } else { Err(Errno::NOSPC) }
                }
            }
        };
        intercept(self.cluster.nodes[0].staging.clone(), decide)
            .map_err(|error| format!("cannot intercept system calls with seccomp: {error}"))
    }

    fn perform(&mut self, steps: &[Step]) -> Checked {
        match steps.iter().try_for_each(|step| self.step(step)) {
            Ok(()) | Err(Stop::Interrupted) => Ok(()),
            Err(Stop::Violation(reason)) => Err(reason),
        }
    }

    fn step(&mut self, step: &Step) -> Result<(), Stop> {
        self.cluster.clock.advance(Duration::from_millis(1));
        match step {
            Step::Call(call) => self.call(*call)?,
            Step::Allow(tree) => self.allow(tree)?,
            Step::Finish(call, tree) => {
                self.allow(tree)?;
                self.call(*call)?;
                self.allowed = vec![tree.clone()];
                if !self.cluster.store.settings.has_write_back {
                    self.check_stored(|_| true)?;
                }
                if self.has_lasting_failure() {
                    return Err(Stop::Interrupted);
                }
            }
            Step::CheckStored(file) => self.check_stored(|name| name == *file)?,
            Step::SyncRoot => {
                self.cluster.note(format!("{step:?}"));
                let synced = self.cluster.run(self.kernel.sync_directory(""));
                self.check_result(synced)?;
                self.check_stored(|_| true)?;
            }
            Step::Wait(time) => {
                self.cluster.note(format!("{step:?}"));
                self.cluster.wait(*time);
            }
            Step::Restart { keeps_mount } => {
                let server = &self.cluster.nodes[0];
                server.keeps_mount.set(*keeps_mount);
                server.crash();
                server.keeps_mount.set(self.case.keeps_mount);
                self.kernel.remount_if_lost();
            }
        }
        if self.cluster.nodes[0].has_lost_mount.get() { Err(Stop::Interrupted) } else { Ok(()) }
    }

    fn call(&mut self, call: Call) -> Result<(), Stop> {
        self.cluster.note(format!("{call:?}"));
        if matches!(call, Call::Open(..)) {
            self.unfinished = Unfinished::Opened;
        }
        let result = self.cluster.run(self.kernel.call(call));
        // The model does not know under which name a close would save the file, so there is none.
        let is_open = self.kernel.descriptors[0].is_some();
        if result.is_err() && is_open && matches!(call, Call::Rename { .. }) && self.has_failed() {
            self.cluster.nodes[0].kill_switch.kill();
        }
        self.check_result(result.map(drop))?;
        self.unfinished = match (call, self.kernel.descriptors[0]) {
            (_, None) => Unfinished::Nothing,
            (Call::Write(..), Some(_)) => Unfinished::Written,
            (_, Some(_)) => Unfinished::Opened,
        };
        Ok(())
    }

    /// A call may fail only because of the fault.
    fn check_result(&self, result: larder_core::Result<()>) -> Result<(), Stop> {
        let Err(error) = result else { return Ok(()) };
        self.cluster.note(format!("    failed: {error}"));
        let has_cause = self.has_failed() || self.cluster.nodes[0].has_lost_mount.get();
        match has_cause && error.kind() == ErrorKind::Unavailable {
            true => Err(Stop::Interrupted),
            false => Err(Stop::Violation(format!("a call fails with {:?}", error.kind()))),
        }
    }

    fn has_failed(&self) -> bool {
        self.cluster.store.lock().has_failed
    }

    fn has_lasting_failure(&self) -> bool {
        matches!(self.case.fault, Fault::DiskFillsAt(_) | Fault::Outage(_)) && self.has_failed()
    }

    fn allow(&mut self, tree: &Tree) -> Checked {
        self.observe()?;
        let files = tree.iter().filter(|(name, _)| !name.ends_with('/'));
        let files = files.map(|(name, it)| (name.clone(), it.data.clone())).collect();
        self.observer.change(|it| *it = files);
        self.allowed.push(tree.clone());
        Ok(())
    }
}

/// Checking it.
impl Run {
    fn observe(&mut self) -> Checked {
        let changes = self.cluster.store.lock().changes.as_mut().map(take).unwrap_or_default();
        changes.into_iter().try_for_each(|it| self.observe_change(it))
    }

    fn observe_change(&mut self, StoredChange { key, data }: StoredChange) -> Checked {
        if key.ends_with('/') { Ok(()) } else { self.observer.observe(&key, data) }
    }

    fn stored_tree(&self) -> Tree {
        let store = &self.cluster.store;
        let object = |key: String| {
            let (data, status) = store.get(&key)?;
            let attributes = status.attributes.filter(|_| !key.ends_with('/'));
            let mode = attributes.and_then(|it| PosixMetadata::from_attributes(&it).permissions);
            Some((key, Object { data, mode: mode.unwrap_or(MODE) }))
        };
        store.keys().into_iter().filter_map(object).collect()
    }

    fn check_stored(&self, is_covered: impl Fn(&str) -> bool) -> Checked {
        let [mut stored, mut acknowledged] = [self.stored_tree(), self.allowed[0].clone()];
        stored.retain(|name, _| is_covered(name));
        acknowledged.retain(|name, _| is_covered(name));
        match stored == acknowledged {
            true => Ok(()),
            false => Err(format!("the store has\n{stored:?}, not\n{acknowledged:?}")),
        }
    }

    fn check_recovery(&mut self, has_lost_mount: bool) -> Checked {
        self.observe()?;
        let stored = self.stored_tree();
        if !self.allowed.contains(&stored) {
            let allowed = Vec::from_iter(self.allowed.iter().map(|it| format!("{it:?}")));
            return Err(format!("the store has\n{stored:?}, and none of\n{}", allowed.join("\n")));
        }
        // A disk that was full may have had no room for the file.
        let must_keep = has_lost_mount
            && !self.has_failed()
            && self.unfinished == Unfinished::Written
            && stored == self.allowed[0];
        self.check_kept(&stored, must_keep)?;
        self.check_mount(&stored)?;
        self.kernel.evict();
        self.leftover().map_or(Ok(()), |file| Err(format!("{} is left", file.display())))
    }

    /// Returns a file in the staging directory that has not been set aside.
    fn leftover(&self) -> Option<PathBuf> {
        let staged = fs::read_dir(&self.cluster.nodes[0].staging).into_iter().flatten().flatten();
        staged.map(|it| it.path()).find(|it| !it.to_string_lossy().ends_with("kept"))
    }

    fn check_kept(&mut self, stored: &Tree, must_keep: bool) -> Checked {
        let kept = list_kept(&self.cluster.nodes[0].staging);
        let has_directory = |origin: &KeptOrigin| {
            let directory = directory_part(origin.path.key.as_str());
            directory.is_empty() || stored.contains_key(directory)
        };
        let kept_max = usize::from(self.unfinished != Unfinished::Nothing);
        if !(usize::from(must_keep)..=kept_max).contains(&kept.len())
            || !kept.iter().all(|it| it.origin.as_ref().is_some_and(has_directory))
        {
            return Err(format!("a file was {:?}, and {kept:?} is set aside", self.unfinished));
        }
        let first = self.cluster.run(self.kernel.sync_directory(""));
        let second = self.cluster.run(self.kernel.sync_directory(""));
        // A file that was given up on a full disk is reported too.
        let may_fail = kept_max > 0 && (self.has_failed() || !kept.is_empty());
        match (&first, &second) {
            (Ok(()), Ok(())) if kept.is_empty() => Ok(()),
            (Err(_), Ok(())) if may_fail => Ok(()),
            _ => Err(format!("{kept:?} is set aside, and barriers give {first:?} and {second:?}")),
        }
    }

    fn check_mount(&mut self, stored: &Tree) -> Checked {
        let names = BTreeSet::from_iter(self.allowed.iter().flat_map(Tree::keys).cloned());
        for name in names {
            let object = stored.get(&name);
            let call = match name.leak() {
                directory if directory.ends_with('/') => {
                    Call::Stat(directory.trim_end_matches('/'))
                }
                file => Call::Cat(file),
            };
            match (self.cluster.run(self.kernel.call(call)), object) {
                (Err(error), None) if error.kind() == ErrorKind::NotFound => {}
                (Ok(Output::Data(data)), Some(object)) if data == object.data => {}
                (Ok(Output::Stat(..)), Some(_)) => {}
                (found, _) => {
                    return Err(format!("{call:?} gives {}, not {object:?}", brief(&found)));
                }
            }
        }
        Ok(())
    }
}

impl From<String> for Stop {
    fn from(reason: String) -> Self {
        Self::Violation(reason)
    }
}
