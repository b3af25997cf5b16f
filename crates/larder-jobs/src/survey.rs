// SPDX-License-Identifier: Apache-2.0
//! Estimates the size of a directory and its cached share, with a bounded number of requests.
//!
//! A store can't return random keys. So the keys that follow the first pages are explored as a trie
//! of their characters, by Knuth's estimator of a tree's size. Once a level has too many unlisted
//! branches, some are chosen as *probes*. Each of those follows one random branch at every further
//! level, and weights its files by the branches that it has passed over. The spread between the
//! probes gives the error.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt, future::try_join_all, stream};
use larder_client::{
    Caller, Filesystem,
    dataset::DatasetReport,
    message::{ListEntry, ListPage, ListRequest, ListStart, StatRequest},
    zone::Zone,
};
use larder_core::{Error, Key, MountName, Path, Random, Result};

/// A directory with up to this many files is listed in full.
const LISTED_MAX: usize = 10_000;
/// The most files whose cached bytes are counted, and how many of them at once.
const CHECKED_MAX: usize = 5_000;
const CONCURRENCY: usize = 32;
/// Each piece of a file takes a request, so fewer large files are checked.
const CHECKED_BYTES_MAX: f64 = 2e12;
const PROBES: usize = 24;
/// A branch with more files than this is split.
const BRANCH_FILES: u32 = 100;
/// The pages that the split of one branch may take. The rest of it counts as another branch.
const SPLIT_PAGES_MAX: usize = 20;
const DURATION_MAX: Duration = Duration::from_secs(60);

/// A weighted sample of the files in a directory.
pub(crate) struct Survey<'a> {
    filesystem: &'a Filesystem,
    caller: &'a Caller,
    mount: MountName,
    files: Vec<(ListEntry, Weight)>,
}

/// The weight of a file or a branch in the sample.
#[derive(Clone, Copy)]
struct Weight {
    /// How many files or branches this one stands for.
    factor: f64,
    /// The probe that has found the file or branch, if any.
    probe: Option<usize>,
}

/// The keys with a prefix that follow `after`.
#[derive(Clone)]
struct Branch {
    prefix: String,
    after: String,
    weight: Weight,
}

impl<'a> Survey<'a> {
    /// Samples a directory, or else the file of that name.
    pub(crate) async fn of(
        filesystem: &'a Filesystem,
        caller: &'a Caller,
        path: &Path,
    ) -> Result<Self> {
        let mut this = Self { filesystem, caller, mount: path.mount.clone(), files: Vec::new() };
        let name = path.key.as_str().trim_end_matches('/');
        let prefix = prefix_of(path);
        let late = || {
            Error::unavailable(format!("the store lists {path} too slowly; name a subdirectory"))
        };
        filesystem.clock().timeout(DURATION_MAX, this.explore(prefix)).await.ok_or_else(late)??;
        if this.files.is_empty() && !name.is_empty() {
            let path = Path::new(path.mount.clone(), Key::new(name)?);
            let status = filesystem.stat(caller, StatRequest::new(path.clone())).await?.status;
            this.files.push((
                ListEntry { key: path.key, status, storage_class: None },
                Weight { factor: 1.0, probe: None },
            ));
        }
        this.files.retain(|(file, _)| file.status.length > 0 || !file.key.as_str().ends_with('/'));
        Ok(this)
    }

    /// Returns the path of one file of the directory.
    pub(crate) fn any_file(&self) -> Option<Path> {
        let (file, _) = self.files.get(self.files.len() / 2)?;
        Some(Path::new(self.mount.clone(), file.key.clone()))
    }

    pub(crate) fn bytes(&self) -> f64 {
        self.files.iter().map(|(file, weight)| file.status.length as f64 * weight.factor).sum()
    }

    /// Asks a zone's owners of the files. If those are many, each is chosen by the bytes it stands
    /// for.
    pub(crate) async fn report(&self, zone: &Zone) -> Result<DatasetReport> {
        let bytes = self.bytes();
        let random = Random::new();
        let listed: f64 = self.files.iter().map(|(file, _)| file.status.length as f64).sum();
        let count = self.files.len() as f64;
        let most = (CHECKED_BYTES_MAX / listed * count).clamp(PROBES as f64, CHECKED_MAX as f64);
        let step = if count > most { bytes / most } else { 0.0 };
        let mut checks = Vec::new();
        for (file, Weight { factor: weight, probe }) in &self.files {
            let length = file.status.length as f64;
            if length * weight > step * (random.next() as f64 / u64::MAX as f64) {
                checks.push(async move {
                    let cached = self.cached_bytes(file, zone).await? as f64;
                    Ok::<_, Error>((*probe, weight.max(step / length), length, cached))
                });
            }
        }
        let checked: Vec<_> =
            stream::iter(checks).buffer_unordered(CONCURRENCY).try_collect().await?;
        let mut total = f64::MIN_POSITIVE;
        let mut missing = 0.0;
        let mut requests = 0.0;
        for (_, weight, length, cached) in &checked {
            (total, missing) = (total + weight * length, missing + weight * (length - cached));
            requests += if cached < length { *weight } else { 0.0 };
        }
        let share = 1.0 - missing / total;
        let mut variance = 0.0;
        let mut probes = [0.0; PROBES];
        for (probe, weight, length, cached) in &checked {
            let residual = weight * (cached - share * length) / total;
            if let Some(probe) = *probe {
                probes[probe] += residual;
            }
            variance += residual * residual * (1.0 - 1.0 / weight);
        }
        variance += probes.iter().map(|it| it * it).sum::<f64>();
        let is_size_estimated = self.files.iter().any(|(_, weight)| weight.factor > 1.0);
        // A sample without any spread may still have missed this much.
        let unseen = if is_size_estimated { 1.0 / PROBES as f64 } else { 3.0 * step / total };
        Ok(DatasetReport {
            files: self.files.iter().map(|(_, weight)| weight.factor).sum::<f64>() as u64,
            bytes: bytes as u64,
            is_size_estimated,
            checked_files: checked.len() as u64,
            cached: share,
            error: unseen.max(2.0 * variance.sqrt()),
            load_requests: requests as u64,
            load_bytes: (bytes * (1.0 - share)).round() as u64,
            ..DatasetReport::default()
        })
    }

    /// Lists all files in `directory`, and asks a zone's owners of each.
    pub(crate) async fn count_all(&self, directory: &Path, zone: &Zone) -> Result<DatasetReport> {
        let mut sum = DatasetReport::default();
        let mut start = Some(ListStart::Beginning);
        while let Some(at) = start {
            let page = self.list(&prefix_of(directory), at, 1_000).await?;
            for files in page.entries.chunks(CONCURRENCY) {
                let counts =
                    try_join_all(files.iter().map(|it| self.cached_bytes(it, zone))).await?;
                for (length, cached) in files.iter().map(|it| it.status.length).zip(counts) {
                    (sum.files, sum.bytes) = (sum.files + 1, sum.bytes + length);
                    sum.load_requests += u64::from(cached < length);
                    sum.load_bytes += length - cached;
                }
            }
            start = page.next.clone().map(ListStart::Token);
        }
        let cached = 1.0 - sum.load_bytes as f64 / sum.bytes.max(1) as f64;
        Ok(DatasetReport { cached, checked_files: sum.files, ..sum })
    }

    async fn cached_bytes(
        &self,
        ListEntry { key, status, .. }: &ListEntry,
        zone: &Zone,
    ) -> Result<u64> {
        let path = Path::new(self.mount.clone(), key.clone());
        self.filesystem.admin().cached_bytes(&path, status, zone.remote_name()).await
    }

    async fn explore(&mut self, prefix: String) -> Result<()> {
        let mut start = ListStart::Beginning;
        let weight = Weight { factor: 1.0, probe: None };
        let random = Random::new();
        while self.files.len() < LISTED_MAX {
            let page = self.list(&prefix, start, 1_000).await?;
            self.files.extend(page.entries.iter().map(|it| (it.clone(), weight)));
            let Some(token) = page.next.clone() else { return Ok(()) };
            start = ListStart::Token(token);
        }
        let (last, _) = &self.files[self.files.len() - 1];
        let after = last.key.to_string();
        let mut level = vec![Branch { prefix, after, weight }];
        while !level.is_empty() {
            for (files, mut branches) in
                try_join_all(level.drain(..).map(|it| self.split(it))).await?
            {
                self.files.extend(files);
                if branches.first().is_some_and(|branch| branch.weight.probe.is_some()) {
                    branches = choose(&branches, 1, &random);
                }
                level.extend(branches);
            }
            if level.len() > PROBES {
                level = choose(&level, PROBES, &random);
            }
        }
        Ok(())
    }

    /// Lists a branch, but skips the rest of each longer prefix that fills a page, and returns it.
    async fn split(&self, mut rest: Branch) -> Result<(Vec<(ListEntry, Weight)>, Vec<Branch>)> {
        let mut files = Vec::new();
        let mut branches = Vec::new();
        let weight = rest.weight;
        for _ in 0..SPLIT_PAGES_MAX {
            let page = self.list(&rest.prefix, ListStart::After(rest.after), BRANCH_FILES).await?;
            files.extend(page.entries.iter().map(|it| (it.clone(), weight)));
            let Some(last) = page.entries.last().filter(|_| page.next.is_some()) else {
                return Ok((files, branches));
            };
            let after = last.key.to_string();
            let prefix = after[..after.ceil_char_boundary(rest.prefix.len() + 1)].to_owned();
            rest.after = format!("{prefix}{}", char::MAX).max(after.clone());
            branches.push(Branch { prefix, after, weight });
        }
        branches.push(rest);
        Ok((files, branches))
    }

    async fn list(&self, prefix: &str, start: ListStart, max: u32) -> Result<Arc<ListPage>> {
        let mount = self.mount.clone();
        let prefix = prefix.to_owned();
        let request =
            ListRequest { mount, prefix, delimiter: None, start, max, current: false, now: true };
        Ok(self.filesystem.list(self.caller, request).await?.page)
    }
}

/// Chooses `count` evenly spaced branches to stand for all.
fn choose(all: &[Branch], count: usize, random: &Random) -> Vec<Branch> {
    let offset = random.below(all.len() as u64) as usize;
    let take = |number: usize| {
        let branch = all[(offset + number * all.len()) / count].clone();
        let factor = branch.weight.factor * all.len() as f64 / count as f64;
        let probe = branch.weight.probe.or(Some(number));
        Branch { weight: Weight { factor, probe }, ..branch }
    };
    (0..count).map(take).collect()
}

fn prefix_of(directory: &Path) -> String {
    let name = directory.key.as_str().trim_end_matches('/');
    if name.is_empty() { String::new() } else { format!("{name}/") }
}
