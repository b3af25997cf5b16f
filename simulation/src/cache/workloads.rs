// SPDX-License-Identifier: Apache-2.0
//! Draws what each team does, and when. Each workload has a top-level directory of its own.

use std::time::Duration;

use larder_core::{ByteRange, Freshness, Random};

use super::{NODE_CAPACITY, NODES};
use crate::world::pick;

const KIB: u64 = 1 << 10;
const CAPACITY: u64 = NODE_CAPACITY * NODES as u64;
/// The directory of the files that fill the cache before the first day.
pub(super) const LAST_WEEK: &str = "last-week";
/// The directory of the web server's files.
pub(super) const WEB: &str = "web";

/// The workloads of one seed.
pub(super) struct Mix {
    pub(super) description: String,
    pub(super) freshness: Option<Freshness>,
    /// The workloads whose keys have a share of the cache.
    pub(super) shares: Vec<&'static str>,
    pub(super) sessions: Vec<Session>,
}

/// One run of a program. Its threads take the steps in turn.
#[derive(Debug, Clone)]
pub(super) struct Session {
    /// The name of the workload, of its directory and of its key.
    pub(super) workload: &'static str,
    pub(super) start: Duration,
    pub(super) client: Client,
    /// These are taken one after the other, without a pause, before the others.
    pub(super) preparation: Vec<Step>,
    pub(super) steps: Vec<Step>,
}

/// How a program reaches the cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct Client {
    /// Whether it looks up each component of a path, as the mount does. Otherwise it speaks S3.
    pub(super) is_on_mount: bool,
    /// Its threads are spread over this many nodes.
    pub(super) nodes: usize,
    pub(super) threads: usize,
    pub(super) pause: Duration,
}

#[derive(Debug, Clone)]
pub(super) enum Step {
    /// Reads a range of a file, or all of it.
    Read(String, Option<ByteRange>),
    /// Lists a directory and all that are below it.
    List(String),
    Write(String, u64),
    /// Loads a file, as `larder load` does.
    Load(String),
    /// Pins a directory of this size.
    Pin(String, u64),
    /// Another writer stores or removes a file, and Larder is not told.
    PutAtStore(String, u64),
    RemoveAtStore(String),
}

/// Collects the sessions of a mix.
struct Planner<'a> {
    random: &'a Random,
    days: u64,
    is_immutable: bool,
    shapes: Vec<String>,
    sessions: Vec<Session>,
}

impl Mix {
    pub(super) fn draw(random: &Random, days: u64) -> Self {
        // Where nothing expires, the comparison with LRU is one of eviction alone.
        let is_immutable = random.below(3) == 0;
        let mut planner =
            Planner { random, days, is_immutable, shapes: Vec::new(), sessions: Vec::new() };
        planner.last_week();
        planner.epochs();
        planner.queries();
        planner.checkpoints();
        planner.web_server();
        planner.nightly_dataset();
        planner.backup();
        let shares = if random.below(2) == 0 { vec!["epochs"] } else { Vec::new() };
        let freshness = is_immutable.then_some(Freshness::Immutable);
        let description =
            format!("{freshness:?}, shares {shares:?}, {}", planner.shapes.join(", "));
        Self { description, freshness, shares, sessions: planner.sessions }
    }
}

impl Planner<'_> {
    /// Fills the cache with files that were read three times, and never will be again.
    fn last_week(&mut self) {
        let files: Vec<_> =
            (0..CAPACITY >> 20).map(|at| format!("{LAST_WEEK}/{at:03}.parquet")).collect();
        let stored = files.iter().map(|it| Step::PutAtStore(it.clone(), 1 << 20)).collect();
        let client =
            Client { is_on_mount: false, nodes: NODES, threads: NODES, pause: Duration::ZERO };
        let steps = (0..3).flat_map(|_| whole_reads(&files)).collect();
        self.sessions.push(Session {
            workload: LAST_WEEK,
            start: Duration::ZERO,
            client,
            preparation: stored,
            steps,
        });
    }

    /// Training: several shuffled epochs a day, each far longer than the freshness, on a dataset
    /// that is exchanged every few days.
    fn epochs(&mut self) {
        let count = pick(self.random, &[400, 800]);
        let length = pick(self.random, &[12, 30]) * KIB;
        let classes = pick(self.random, &[1, 10, 100]);
        let lists = self.random.below(3) > 0;
        let client = self.client(4, &[400, 1_000]);
        let lifetime = 2 + self.random.below(2);
        self.shapes.push(format!(
            "epochs over {count} files in {classes} classes (listed: {lists}) by {client:?}"
        ));
        for day in 0..self.days {
            let directory = format!("epochs/set{}", day / lifetime);
            let files: Vec<_> = (0..count)
                .map(|at| format!("{directory}/{:03}/{at:04}.jpg", at % classes))
                .collect();
            let new = files.iter().filter(|_| day % lifetime == 0);
            let mut preparation: Vec<_> =
                new.map(|it| Step::PutAtStore(it.clone(), length)).collect();
            preparation.extend(lists.then_some(Step::List(directory)));
            let steps = (0..2).flat_map(|_| self.shuffled(whole_reads(&files))).collect();
            self.add("epochs", day, 9, client, preparation, steps);
        }
    }

    /// Queries: each lists a table, and reads the footer and some columns of its recent days.
    fn queries(&mut self) {
        const LENGTH: u64 = 512 * KIB;
        let files_per_day = pick(self.random, &[3, 6]);
        let span = pick(self.random, &[2, 4]);
        let client = Client { is_on_mount: false, ..self.client(3, &[0]) };
        let files = |day: u64| {
            (0..files_per_day).map(move |at| format!("queries/day={day:02}/{at}.parquet"))
        };
        for day in 0..self.days {
            for query in 0..8 {
                let new =
                    (if day == 0 { 0 } else { day + span - 1 }..day + span).filter(|_| query == 0);
                let mut preparation: Vec<_> =
                    new.flat_map(files).map(|it| Step::PutAtStore(it, LENGTH)).collect();
                preparation.push(Step::List("queries".to_owned()));
                let column = self.random.below(7) * self.random.below(7) / 6 * 64 * KIB;
                let ranges = [
                    ByteRange::new(LENGTH - 64 * KIB, LENGTH),
                    ByteRange::new(column, column + 64 * KIB),
                ];
                let steps = ranges.into_iter().flat_map(|range| {
                    (day..day + span).flat_map(files).map(move |it| Step::Read(it, Some(range)))
                });
                self.add("queries", day, 8 + query, client, preparation, steps.collect());
            }
        }
    }

    /// Checkpoints: written every few hours. A restarted job lists them, and reads the latest.
    fn checkpoints(&mut self) {
        let client = self.client(2, &[0]);
        let length = pick(self.random, &[1_024, 2_048]) * KIB;
        for day in 0..self.days {
            let shards = |hour| (0..3).map(move |at| format!("checkpoints/{day}-{hour}/{at}.pt"));
            for hour in [10, 13, 16] {
                let steps = shards(hour).map(|it| Step::Write(it, length)).collect();
                self.add("checkpoints", day, hour, client, Vec::new(), steps);
            }
            let steps = shards(16).map(|it| Step::Read(it, None)).collect();
            let list = vec![Step::List("checkpoints".to_owned())];
            self.add("checkpoints", day, 17, client, list, steps);
        }
    }

    /// A web server: it knows each path, and a few files get most requests.
    fn web_server(&mut self) {
        let count = pick(self.random, &[1_500, 4_000]);
        let client = self.client(2, &[100, 2_000]);
        self.shapes.push(format!("a web server with {count} files by {client:?}"));
        let name =
            |at: u64| format!("{WEB}/{:02}/{:08x}.png", at % 12, Random::seeded(at).next() as u32);
        let mut preparation: Vec<_> =
            (0..count).map(|at| Step::PutAtStore(name(at), 6 * KIB)).collect();
        for day in 0..self.days {
            for hour in [7, 12, 19] {
                // The logarithm of the rank is uniform, as under Zipf's law.
                let rank = || (count as f64).powf(self.random.below(1_000) as f64 / 1e3) as u64;
                let steps = (0..200).map(|_| Step::Read(name(rank() - 1), None)).collect();
                self.add(WEB, day, hour, client, std::mem::take(&mut preparation), steps);
            }
        }
    }

    /// A dataset that is replaced at the store each night, and read in order three times a day.
    fn nightly_dataset(&mut self) {
        const LENGTH: u64 = 40 * KIB;
        let has_new_names = self.is_immutable || self.random.below(2) == 0;
        let is_pinned = self.random.below(2) == 0;
        let client = self.client(2, &[10, 200]);
        self.shapes.push(format!(
            "a nightly dataset (new names: {has_new_names}, pinned: {is_pinned}) by {client:?}"
        ));
        let files = |day: u64| -> Vec<_> {
            (0..200)
                .map(|at| format!("nightly/{}-{at:03}.npy", if has_new_names { day } else { 0 }))
                .collect()
        };
        for day in 0..self.days {
            let mut night: Vec<_> =
                files(day.saturating_sub(1)).into_iter().map(Step::RemoveAtStore).collect();
            night.extend(files(day).into_iter().map(|it| Step::PutAtStore(it, LENGTH)));
            night.extend(is_pinned.then(|| Step::Pin("nightly".to_owned(), 200 * LENGTH)));
            let loads = files(day).into_iter().filter(|_| is_pinned).map(Step::Load).collect();
            self.add("nightly", day, 5, client, night, loads);
            for hour in [6, 11, 15] {
                let list = vec![Step::List("nightly".to_owned())];
                self.add("nightly", day, hour, client, list, whole_reads(&files(day)));
            }
        }
    }

    /// A backup: each night it reads more than the cache holds, once and in order.
    fn backup(&mut self) {
        let length = pick(self.random, &[256, 1_024]) * KIB;
        let client = self.client(1, &[0]);
        let count = CAPACITY * 5 / 4 / length;
        let files: Vec<_> =
            (0..count).map(|at| format!("backup/{:02}/{at:04}.tar", at / 100)).collect();
        let mut preparation: Vec<_> =
            files.iter().map(|it| Step::PutAtStore(it.clone(), length)).collect();
        for day in 0..self.days {
            preparation.push(Step::List("backup".to_owned()));
            self.add(
                "backup",
                day,
                2,
                client,
                std::mem::take(&mut preparation),
                whole_reads(&files),
            );
        }
    }

    fn add(
        &mut self,
        workload: &'static str,
        day: u64,
        hour: u64,
        client: Client,
        preparation: Vec<Step>,
        steps: Vec<Step>,
    ) {
        // A week has passed since the cache was filled.
        let start = Duration::from_hours((7 + day) * 24 + hour)
            + Duration::from_secs(self.random.below(120));
        self.sessions.push(Session { workload, start, client, preparation, steps });
    }

    fn client(&self, threads: usize, pauses_ms: &[u64]) -> Client {
        let is_on_mount = self.random.below(2) == 0;
        let nodes = pick(self.random, &[1, NODES]);
        Client {
            is_on_mount,
            nodes,
            threads,
            pause: Duration::from_millis(pick(self.random, pauses_ms)),
        }
    }

    fn shuffled(&self, mut steps: Vec<Step>) -> Vec<Step> {
        steps.sort_by_cached_key(|_| self.random.next());
        steps
    }
}

fn whole_reads(files: &[String]) -> Vec<Step> {
    files.iter().map(|it| Step::Read(it.clone(), None)).collect()
}
