// SPDX-License-Identifier: Apache-2.0
//! What a job does with each file. A step may happen twice: the second time finds it done.

use std::{
    error::Error as _,
    io,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use larder_client::{Caller, Filesystem, message::Explanation, write::Fetched};
use larder_core::{Clock, Error, ErrorKind, Result, UnixMillis};
use larder_protocol::wire::job::{Choice, Compare, Copy, Fault, Job, Line, Mark, Tally, Work};
use larder_ufs::mount::Seams;
use tokio::sync::SemaphorePermit;

use crate::{
    compare::{compare, scan},
    copy::Target,
    filter::Filter,
    large::Notes,
    ledger::{Pair, Print, print},
    merge::{Item, merge},
    named::Named,
    pace::Pace,
    place::{Entry, Place},
    quality::Neighbours,
    run::may_pass,
    same::{Proof, Verdict, kept},
    window::Window,
};

/// The waits between tries to change a file whose store fails. Reads are tried again below.
const WAITS: [Duration; 4] = [
    Duration::from_millis(100),
    Duration::from_millis(500),
    Duration::from_secs(2),
    Duration::from_secs(5),
];

/// No try begins later: a large file has had tries of its own by then.
const TRYING_MAX: Duration = Duration::from_secs(50);

/// A file that is written so much later has another date, also where dates are whole seconds. By
/// that a move sees that it has written over its source.
const NEXT_DATE: Duration = Duration::from_secs(1);

/// What is done with the files of a place.
#[derive(Debug, Clone)]
pub(crate) struct Errand {
    pub(crate) from: Place,
    pub(crate) what: What,
    pub(crate) filter: Filter,
    pub(crate) pace: Option<Arc<Pace>>,
    pub(crate) window: Option<Window>,
    pub(crate) named: Option<Named>,
    pub(crate) proof: Proof,
    pub(crate) choice: Choice,
    pub(crate) began: UnixMillis,
    /// Both places lie in one store, which has not refused to copy between them.
    pub(crate) store_copies: Arc<AtomicBool>,
    pub(crate) clock: Clock,
}

#[derive(Debug, Clone)]
pub(crate) enum What {
    Load { filesystem: Arc<Filesystem>, caller: Caller },
    Remove,
    Scan,
    Check(Option<Arc<Neighbours>>),
    Copy { to: Place, moves: bool },
    Verify { to: Place, reads: bool },
}

/// What came of one key.
#[derive(Default)]
pub(crate) struct Done {
    pub(crate) tally: Tally,
    /// What became of its file.
    pub(crate) line: Option<Line>,
    /// The file is the same at both places now, in these versions.
    pub(crate) known: Option<(String, Print)>,
}

impl Done {
    pub(crate) fn failed(fault: Fault) -> Self {
        let (path, why, mut tally) =
            (fault.path.clone(), Some(fault.why.clone()), Tally::default());
        tally.fail(fault);
        Self { tally, line: Some(Line { mark: Mark::Failed, path, length: 0, why }), known: None }
    }
}

impl Errand {
    /// `None` for a job that is not about files of a place.
    pub(crate) fn of(
        job: &Job,
        named: Option<Named>,
        filesystem: &Arc<Filesystem>,
        caller: &Caller,
        seams: &Seams,
    ) -> Result<Option<Self>> {
        let open = |place: &str| Place::open(place, filesystem, caller, seams);
        let (from, what) = match &job.work {
            Work::Load { path } => {
                let (filesystem, caller) = (Arc::clone(filesystem), caller.clone());
                (open(path)?.by_freshness(), What::Load { filesystem, caller })
            }
            Work::Remove { path } => (open(path)?, What::Remove),
            Work::Copy(Copy { from, to, moves, .. }) => {
                (open(from)?, What::Copy { to: open(to)?, moves: *moves })
            }
            Work::Verify(Compare { from, to, reads }) => {
                (open(from)?, What::Verify { to: open(to)?, reads: *reads })
            }
            Work::Scan { path } => (open(path)?, What::Scan),
            Work::Check { path } => (open(path)?, What::Check(job.names_files.then(Arc::default))),
            Work::Leave => return Ok(None),
        };
        let (choice, clock) = (job.choice.clone(), filesystem.clock().clone());
        let by_date = matches!(job.work, Work::Copy(Copy { by_date: true, .. }));
        let store_copies = matches!(&what, What::Copy { to, .. } if from.is_in_store_of(to));
        Ok(Some(Self {
            from,
            what,
            filter: Filter::new(&choice, job.began)?,
            pace: Pace::of(&choice, &clock)?,
            window: choice.window.as_deref().map(str::parse).transpose()?,
            named,
            proof: Proof { by_date, chosen: choice.same_by },
            choice,
            began: job.began,
            store_copies: Arc::new(store_copies.into()),
            clock,
        }))
    }

    /// To be held while the bytes of a file move.
    pub(crate) async fn turn(&self) -> Option<SemaphorePermit<'_>> {
        Some(self.pace.as_ref()?.turn(0).await)
    }

    /// A file, or a part of one, as fast as the job may go.
    pub(crate) fn paced(&self, file: Fetched) -> Fetched {
        match &self.pace {
            Some(pace) => pace.slowed(file),
            None => file,
        }
    }

    /// Whether the job is about a file.
    pub(crate) fn takes(&self, entry: &Entry) -> bool {
        let name = self.from.name(&entry.key);
        // The file beside a directory has no key of its own.
        let path = match entry.key.as_str() {
            "" => name.rsplit('/').next().unwrap_or_default(),
            key => key,
        };
        self.filter.takes(path, &entry.status)
    }

    /// The places, where files are copied from one to another.
    pub(crate) fn pair(&self) -> Option<Pair> {
        let What::Copy { to, .. } = &self.what else { return None };
        Some(Pair::of(&self.from.name(""), &to.name("")))
    }

    /// What there is to do behind one key and up to another. `listed`: the files there, where they
    /// are known.
    pub(crate) fn items(
        &self,
        after: &str,
        end: Option<String>,
        listed: Option<Vec<Entry>>,
    ) -> BoxStream<'static, Result<Item>> {
        let entries = |place: &Place| {
            let Some(named) = &self.named else { return place.entries(after, end.clone()) };
            let (place, keys) = (place.clone(), named.between(after, end.as_deref()).to_vec());
            let found = stream::once(async move { place.look_up(keys).await });
            found.map_ok(|(entries, _)| stream::iter(entries).map(Ok)).try_flatten().boxed()
        };
        let from = match listed {
            Some(listed) => stream::iter(listed).map(Ok).boxed(),
            None => entries(&self.from),
        };
        match &self.what {
            What::Copy { to, .. } | What::Verify { to, .. } => merge(from, entries(to)),
            What::Load { .. } | What::Remove | What::Scan | What::Check(_) => {
                merge(from, stream::empty().boxed())
            }
        }
    }

    /// Deals with one key, in this round.
    pub(crate) async fn step(&self, item: Item, round: u8, notes: &Notes) -> Done {
        // What is only where files are copied to is nobody's business either.
        if !item.from.as_ref().or(item.to.as_ref()).is_some_and(|entry| self.takes(entry)) {
            let excluded_files = u64::from(item.from.is_some() && round == 0);
            let tally = Tally { excluded_files, ..Tally::default() };
            return Done { tally, ..Done::default() };
        }
        let from = match (&item.from, &item.to) {
            (None, Some(extra)) => return self.extra(extra, round).await,
            (Some(from), _) if round == 0 || matches!(self.what, What::Load { .. }) => from,
            _ => return Done::default(),
        };
        let outcome = match &self.what {
            What::Check(neighbours) if !self.choice.is_dry_run => {
                return Box::pin(self.check(from, neighbours.as_deref())).await;
            }
            What::Copy { .. } => self.patiently(|| self.bring(from, &item, notes)).await,
            _ => self.deal(from, item.to.as_ref(), round).await.map(|tally| (tally, None)),
        };
        if outcome.as_ref().is_ok_and(|(tally, _)| tally.excluded_files > 0) {
            return Done { tally: outcome.unwrap_or_default().0, ..Done::default() };
        }
        let fault = outcome.as_ref().err().map(|it| Fault::of(self.from.name(&from.key), it));
        let (mut tally, known) = outcome.unwrap_or_default();
        tally.there_files = u64::from(item.to.is_some());
        let differs = |fault: &Fault| {
            fault.kind == ErrorKind::Corrupt && matches!(self.what, What::Verify { .. })
        };
        let mark = match &item.to {
            _ if fault.as_ref().is_some_and(|fault| !differs(fault)) => Mark::Failed,
            _ if tally.same_files > 0 => Mark::Same,
            Some(_) => Mark::Changed,
            None => Mark::New,
        };
        let place = if let What::Copy { to, .. } = &self.what { to } else { &self.from };
        let why = fault.as_ref().map(|fault| fault.why.clone());
        let line = Line { mark, path: place.name(&from.key), length: from.status.length, why };
        fault.into_iter().for_each(|fault| tally.fail(fault));
        let known = known.map(|print| (from.key.clone(), print));
        Done { tally, line: (round == 0).then_some(line), known }
    }

    /// What a job that does not copy does with a file.
    async fn deal(&self, from: &Entry, there: Option<&Entry>, round: u8) -> Result<Tally> {
        let mut tally = Tally::default();
        match &self.what {
            _ if self.choice.is_dry_run => self.foresee(from, false, &mut tally).await?,
            What::Load { filesystem, caller } if round == 0 => {
                self.load(filesystem, caller, from, &mut tally).await?
            }
            // Later files may have pushed out earlier ones.
            What::Load { filesystem, caller } => {
                tally.not_kept_bytes = self.missing(filesystem, caller, from).await?
            }
            What::Remove => tally = self.patiently(|| self.remove(from)).await?,
            What::Scan => {
                let count = if scan(self, from).await? { right } else { dealt_with };
                tally = count(from.status.length);
            }
            What::Verify { to, .. } if there.is_none() && to.has_directory(from).await? => {
                tally = right(0)
            }
            What::Verify { to, .. } => {
                compare(self, from, to, there).await?;
                tally = right(from.status.length);
            }
            What::Copy { .. } | What::Check(_) => {}
        }
        Ok(tally)
    }

    /// Has a file be at the other place; answers also what the ledger is to note.
    async fn bring(
        &self,
        from: &Entry,
        item: &Item,
        notes: &Notes,
    ) -> Result<(Tally, Option<Print>)> {
        let What::Copy { to, moves } = &self.what else { return Ok(Default::default()) };
        let there = item.to.as_ref();
        let verdict = match there {
            // Two names of one store may lead to one file, which must not be removed.
            Some(there) if *moves && there.status == from.status => {
                self.clock.sleep(NEXT_DATE).await;
                Verdict::Differs
            }
            Some(there) => self.judge(from, to, there, item.known).await?,
            // The top of a mount needs no marker, and can have none.
            None if from.is_marker() && from.key.is_empty() && to.is_top() => Verdict::Same,
            None => Verdict::Differs,
        };
        let verdict = Box::pin(self.with_metadata(verdict, from, (to, there))).await?;
        if verdict == Verdict::Differs {
            Box::pin(self.spare_links(to, &from.key)).await?;
        }
        if self.choice.is_dry_run {
            let mut tally = Tally::default();
            self.foresee(from, verdict != Verdict::Differs, &mut tally).await?;
            return Ok((tally, None));
        }
        if verdict == Verdict::Differs {
            let (length, known) =
                self.copy(Target { place: to, there, notes }, from, *moves).await?;
            Box::pin(self.finish_restore(from, to)).await?;
            return Ok((dealt_with(length), known));
        }
        if *moves {
            self.from.remove_unchanged(from).await?;
        }
        let found = there.filter(|_| verdict == Verdict::FoundSame);
        let known = found.and_then(|to| print(&from.status.version, &to.status.version));
        Ok((right(from.status.length), known))
    }

    /// Deals with a file that only the other place has: counts it, and removes it in the last
    /// round.
    async fn extra(&self, extra: &Entry, round: u8) -> Done {
        let (What::Copy { to, .. } | What::Verify { to, .. }) = &self.what else {
            return Done::default();
        };
        if self.from.has_directory(extra).await.unwrap_or(false) {
            return Done::default();
        }
        let (path, length) = (to.name(&extra.key), extra.status.length);
        let mut tally = Tally::default();
        if round == 0 {
            (tally.extra_files, tally.there_files) = (1, 1);
            if let What::Verify { .. } = self.what {
                let why = format!("it is not in {}", self.from.name(""));
                tally.fail(Fault { path: path.clone(), kind: ErrorKind::Corrupt, why });
            }
            let line = Line { mark: Mark::Extra, path, length, why: None };
            return Done { tally, line: Some(line), known: None };
        }
        if self.from.may_hide(&extra.key).await {
            return Done::default();
        }
        let mut tally = Tally { removed_files: 1, removed_bytes: length, ..dealt_with(length) };
        let above = extra.key.trim_end_matches('/').rsplit_once('/').unwrap_or_default().0;
        let removed = if self.is_recent(&extra.status) {
            Err(kept(to, &extra.key))
        } else if let Err(error) = Box::pin(self.spare_links(to, above)).await {
            Err(error)
        } else if self.choice.is_dry_run {
            to.foresee_removal(&mut tally);
            Ok(())
        } else {
            self.patiently(|| to.remove_unchanged(extra)).await
        };
        match removed {
            Ok(()) => Done { tally, ..Done::default() },
            Err(error) => Done::failed(Fault::of(path, &error)),
        }
    }

    /// Makes a change, again where its store may be there later. A full disk stays full.
    async fn patiently<T, F: Future<Output = Result<T>>>(
        &self,
        change: impl Fn() -> F,
    ) -> Result<T> {
        let is_full = |error: &Error| {
            let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
            cause.is_some_and(|cause| cause.kind() == io::ErrorKind::StorageFull)
        };
        let (mut waits, began) = (WAITS.into_iter(), self.clock.elapsed());
        loop {
            match (change().await, waits.next()) {
                (Err(error), Some(wait))
                    if may_pass(&error)
                        && !is_full(&error)
                        && self.clock.elapsed() < began + TRYING_MAX =>
                {
                    self.clock.sleep(wait).await
                }
                (outcome, _) => return outcome,
            }
        }
    }

    async fn load(
        &self,
        filesystem: &Filesystem,
        caller: &Caller,
        from: &Entry,
        tally: &mut Tally,
    ) -> Result<()> {
        let reply = match &self.pace {
            None => filesystem.load_file(caller, self.from.path(&from.key)?).await?,
            Some(pace) => pace.load(filesystem, caller, &self.from, from).await?,
        };
        (tally.files, tally.bytes) = (1, reply.length);
        (tally.fetched_bytes, tally.not_kept_bytes) = (reply.fetched_bytes, reply.not_kept_bytes);
        Ok(())
    }

    /// Bytes of a file that are resident nowhere.
    pub(crate) async fn missing(
        &self,
        filesystem: &Filesystem,
        caller: &Caller,
        from: &Entry,
    ) -> Result<u64> {
        let explained = filesystem.explain(caller, &self.from.path(&from.key)?).await?;
        let Explanation { resident_bytes, holders, .. } = explained;
        let held = holders.iter().fold(resident_bytes, |sum, holder| sum + holder.bytes);
        Ok(from.status.length.saturating_sub(held))
    }
}

pub(crate) fn dealt_with(bytes: u64) -> Tally {
    Tally { files: 1, bytes, ..Tally::default() }
}

pub(crate) fn right(same_bytes: u64) -> Tally {
    Tally { same_files: 1, same_bytes, ..Tally::default() }
}
