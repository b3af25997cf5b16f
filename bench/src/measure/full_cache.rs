// SPDX-License-Identifier: Apache-2.0
//! A user's day: default settings, a full cache, a store that is 20 ms away, and readers that come
//! after the first freshness period. The references are the store, a local disk and other builds.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Result;
use larder_core::Random;

use super::{
    data::FileSet,
    plan::{PAST_FRESHNESS, Plan},
    python::CLIENTS,
    remote_store::{BUCKET, CacheOptions, DISTANT, LOOPBACK, MOUNT, RemoteStore},
};
use crate::{
    load::{
        generator::{Load, Until},
        signing::Signer,
    },
    process::{
        larder::{Larder, LaunchOptions},
        wait::idle,
    },
    report::row::{Bound, Row},
};

const CACHE: &str = "1GiB";
const CONNECTIONS: usize = 4;
/// What a listing costs at Amazon's prices, in GETs.
const LISTING_PRICE: f64 = 12.5;

/// Fills the cache. It is read three times, and then never again.
const LAST_WEEK: Dataset = Dataset::new("last-week", 1, 1 << 20, 1_100);
const PINNED: Dataset = Dataset::new("pinned", 20, 4 << 10, 500);
const CLASSES: Dataset = Dataset::new("classes", 1_000, 4 << 10, 10);
/// Two datasets of one shape, for the empty and for the full cache.
const EARLY: Dataset = Dataset::new("early", 20, 64 << 10, 50);
const LATE: Dataset = Dataset::new("late", 20, 64 << 10, 50);
const SAMPLES: Dataset = Dataset::new("samples", 20, 4 << 10, 1_000);
const PHOTOS: Dataset = Dataset::new("photos", 1, 3 << 20, 200);
const LARGE: FileSet = FileSet { size: 512 << 20, count: 1 };

/// Directories of equal files.
#[derive(Debug, Clone, Copy)]
struct Dataset {
    name: &'static str,
    directories: usize,
    files: FileSet,
}

/// One result of a build.
struct Figure {
    case: &'static str,
    unit: &'static str,
    value: f64,
    /// The same without Larder, or at a better time.
    reference: Option<f64>,
    reference_name: Option<&'static str>,
    bound: Option<Bound>,
    goal: Option<Bound>,
}

/// One build of Larder in front of the store.
struct Site<'a> {
    store: &'a RemoteStore,
    larder: Larder,
    root: PathBuf,
}

/// Runs the benchmark. Most of it is waiting, so each build gets one round.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    CLIENTS.ensure_installed()?;
    let folder = plan.scratch_folder()?;
    let files = folder.path().join("files");
    for dataset in [LAST_WEEK, PINNED, CLASSES, EARLY, LATE, SAMPLES, PHOTOS] {
        dataset.write(&files)?;
    }
    LARGE.write(&files)?;
    CLIENTS.run::<f64>("programs.py", &[&"make_tree", &files.join("python")], None)?;
    let store = RemoteStore::start(plan, folder.path(), &files)?;
    let ours = run(plan, &store, &plan.larder)?;
    let row = |case: String, it: &Figure, reference: Option<f64>| Row {
        bench: "full-cache",
        case,
        figure: it.unit,
        larder: vec![it.value],
        reference: reference.into_iter().collect(),
        ..Row::default()
    };
    let bounded = |it: &Figure| Row {
        bound: it.bound,
        goal: it.goal,
        reference_name: it.reference_name,
        ..row(it.case.into(), it, it.reference)
    };
    let mut rows: Vec<_> = ours.iter().map(bounded).collect();
    for (name, program) in plan.builds().skip(1) {
        for (it, theirs) in ours.iter().zip(run(plan, &store, program)?) {
            rows.push(row(format!("{}, against {name}", it.case), it, Some(theirs.value)));
        }
    }
    Ok(rows)
}

fn run(plan: &Plan, store: &RemoteStore, program: &Path) -> Result<Vec<Figure>> {
    let home = plan.scratch_folder()?;
    let folder = home.path().join("larder");
    let mount = home.path().join("mount");
    let options = CacheOptions { folder, fuse: Some(mount.clone()), memory_group: None };
    let launch = LaunchOptions { cache: CACHE, ..LaunchOptions::default() };
    let larder = store.start_build(program, options, &launch)?;
    let site = Site { store, larder, root: mount.join(MOUNT) };
    store.proxy.set_pace(&DISTANT)?;
    let waits_while_empty = site.waits_in_epoch(EARLY, "0.02")?;
    store.proxy.set_pace(&LOOPBACK)?;
    for _ in 0..3 {
        LAST_WEEK.rate(&site.larder.s3, MOUNT, usize::MAX)?;
    }
    store.proxy.set_pace(&DISTANT)?;
    let mut figures = site.warm_datasets()?;
    figures.extend(site.cold_datasets(waits_while_empty)?);
    figures.extend(site.cached_files()?);
    Ok(figures)
}

impl Site<'_> {
    /// Reads datasets that were loaded more than a freshness period ago.
    fn warm_datasets(&self) -> Result<Vec<Figure>> {
        self.larder.load(&format!("/{MOUNT}/{}", CLASSES.name))?;
        self.larder.load_with(&format!("/{MOUNT}/{}", PINNED.name), &["--pin"])?;
        let pinned_rate = || PINNED.rate(&self.larder.s3, MOUNT, usize::MAX);
        let first_minute = pinned_rate()?;
        // This epoch lasts for more than two freshness periods.
        let waits = self.waits_in_epoch(CLASSES, "0.05")?;
        let bill = self.bill()? / CLASSES.count() as f64;
        let later = pinned_rate()?;
        let direct = PINNED.rate(&self.store.direct, BUCKET, 1_000)?;
        let pinned = "a pinned dataset over S3";
        let epoch = "a long epoch of 1,000 loaded classes";
        Ok(vec![
            Figure::new(pinned, "files / s", later).against("the store", direct),
            Figure::new(pinned, "files / s", later)
                .against("its first minute", first_minute)
                .with_goal(0.9),
            Figure::new(epoch, "% of reads wait", waits).at_most(2.0),
            Figure::new(epoch, "bill / direct bill", bill).at_most(0.15),
        ])
    }

    /// Reads datasets that are not cached.
    fn cold_datasets(&self, waits_while_empty: f64) -> Result<Vec<Figure>> {
        let waits = self.waits_in_epoch(LATE, "0.02")?;
        let rate = self.run("epoch", SAMPLES.name, "30")?;
        let direct = SAMPLES.rate(&self.store.direct, BUCKET, 1_000)?;
        self.store.proxy.reset()?;
        self.run("read_headers", PHOTOS.name, "2048")?;
        idle(Duration::from_secs(3));
        let fetched = self.store.proxy.traffic()?.reply_bytes as f64 / f64::from(1 << 20);
        Ok(vec![
            Figure::new("a paced first epoch", "% of reads wait", waits)
                .against("an empty cache", waits_while_empty)
                .at_most(1.5),
            Figure::new("a first epoch", "files / s", rate).against("the store", direct),
            Figure::new("2 KiB of each of 200 photos", "MiB fetched", fetched).at_most(26.0),
        ])
    }

    /// Reads cached files on the mount, and their originals on the local disk.
    fn cached_files(&self) -> Result<Vec<Figure>> {
        let large = LARGE.path(0);
        self.larder.load(&format!("/{MOUNT}/{large}"))?;
        self.larder.load(&format!("/{MOUNT}/python"))?;
        idle(PAST_FRESHNESS);
        let read_large = |root: &Path, place: &str| {
            CLIENTS.run("programs.py", &[&"read_large", &root.join(&large), &"", &place], None)
        };
        let read_tree =
            |root: &Path| CLIENTS.run("programs.py", &[&"read_tree", &root.join("python")], None);
        let mount = &*self.root;
        let disk = &*self.store.files;
        let unit = "seconds";
        Ok(vec![
            Figure::new("a cached 512 MiB", unit, read_large(mount, "mount")?)
                .against("a local disk", read_large(disk, "disk")?),
            Figure::new("cached small files", unit, read_tree(mount)?)
                .against("a local disk", read_tree(disk)?),
        ])
    }

    /// Returns the percentage of reads that wait for the store, in a shuffled epoch on the mount
    /// whose readers `rest` for this many seconds after each file. The proxy's counts begin after
    /// the program's walk, which would list the store without Larder too.
    fn waits_in_epoch(&self, dataset: Dataset, rest: &str) -> Result<f64> {
        let list = self.store.files.with_extension("list");
        CLIENTS.run::<f64>(
            "programs.py",
            &[&"walk", &self.root.join(dataset.name), &list],
            None,
        )?;
        self.store.proxy.reset()?;
        CLIENTS.run("programs.py", &[&"paced_epoch", &list, &rest], None)
    }

    fn run(&self, workload: &str, directory: &str, argument: &str) -> Result<f64> {
        CLIENTS.run("programs.py", &[&workload, &self.root.join(directory), &argument], None)
    }

    /// Returns the price of the requests since the proxy's last reset, in GETs.
    fn bill(&self) -> Result<f64> {
        let requests = usize::try_from(self.store.proxy.traffic()?.requests)?;
        let log = self.store.proxy.last_requests(requests)?;
        let listings = log.lines().filter(|line| line.contains("list-type=")).count();
        Ok((requests - listings) as f64 + listings as f64 * LISTING_PRICE)
    }
}

impl Dataset {
    const fn new(name: &'static str, directories: usize, size: u64, count: usize) -> Self {
        Self { name, directories, files: FileSet { size, count } }
    }

    fn count(&self) -> usize {
        self.directories * self.files.count
    }

    fn write(&self, root: &Path) -> Result<()> {
        (0..self.directories)
            .try_for_each(|at| self.files.write(&root.join(format!("{}/{at}", self.name))))
    }

    /// Returns the files per second at which `server` sends up to `limit` of them, in random order.
    fn rate(&self, server: &Signer, bucket: &str, limit: usize) -> Result<f64> {
        let Self { name, directories, files } = self;
        let in_directory = |at| files.paths().map(move |it| format!("/{bucket}/{name}/{at}/{it}"));
        let mut paths: Vec<_> = (0..*directories).flat_map(in_directory).collect();
        let random = Random::seeded(7);
        paths.sort_by_cached_key(|_| random.next());
        let requests = paths.iter().take(limit).map(|path| server.get(path, files.size));
        let requests = requests.collect::<Result<Vec<_>>>()?;
        let load = Load {
            address: server.address,
            requests: &requests,
            connections: CONNECTIONS,
            until: Until::Once,
        };
        let done = load.run()?;
        Ok(done.requests as f64 / done.wall.as_secs_f64())
    }
}

impl Figure {
    fn new(case: &'static str, unit: &'static str, value: f64) -> Self {
        Self { case, unit, value, reference: None, reference_name: None, bound: None, goal: None }
    }

    fn against(self, name: &'static str, reference: f64) -> Self {
        Self { reference: Some(reference), reference_name: Some(name), ..self }
    }

    fn with_goal(self, least: f64) -> Self {
        Self { goal: Some(Bound::AtLeast(least)), ..self }
    }

    fn at_most(self, limit: f64) -> Self {
        Self { bound: Some(Bound::AtMost(limit)), ..self }
    }
}
