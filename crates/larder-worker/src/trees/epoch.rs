// SPDX-License-Identifier: Apache-2.0
//! Serves a reader that goes through a tree in no order: counts the files that it is likely to
//! read, and loads them if the cache can keep them all.
//!
//! The survey lists the tree once, which caches its metadata. Loading then goes through that cache,
//! and does so again whenever more reads may have made more files likely.

use std::collections::HashSet;

use larder_core::{ContentId, FileContent, Key, Path, path::directories};
use larder_pages::Confidence;
use larder_protocol::wire::message::{ListPage, ListRequest, ListStart};
use tokio::task::yield_now;

use super::{
    evidence::{Amount, Phase, Positions, Tree},
    prefetcher::{TreeResources, loaded_part},
    run::{Loads, TreeRun, Wanted},
    sample::FileKinds,
    spread::SMALL_FILES_MAX,
    surveys::Counted,
};

/// The unit in which a file takes space in the cache.
const BLOCK: u64 = 4 << 10;
/// How many cached entries are read at once.
const BATCH_FILES: usize = 256;
/// A directory with this many files is also listed, if the reader lists directories.
const LISTED_FILES_MIN: u32 = 4;
/// A tree with more files that are charged for their retrieval is not loaded.
const CHARGED_MAX: usize = 65_536;
/// Maximum number of subdirectories that are remembered as left out.
const LEFT_OUT_MAX: usize = 4_096;

/// What the listing of a tree has shown.
#[derive(Debug, Default)]
struct Survey {
    likely: Likely,
    counted: Counted,
    positions: Positions,
    charged: HashSet<ContentId>,
    /// The subdirectories that were not listed to their end.
    skipped: Vec<Box<str>>,
}

/// The files that this node would load.
#[derive(Debug, Clone, Copy, Default)]
struct Likely {
    all: Amount,
    /// The space of those that are not cached.
    missing_bytes: u64,
}

/// One pass over the cached metadata of a tree.
#[derive(Debug, Default)]
struct Pass {
    positions: Positions,
    /// The directory of the last loaded file.
    directory: Box<str>,
    /// How many files were loaded in `directory`.
    loaded_in_directory: u32,
    has_left_out: bool,
}

impl TreeRun {
    pub(super) async fn load_epoch(&self) -> Option<()> {
        self.wait_for(|it| self.may_bet() && is_shuffled(it)).await?;
        let survey = self.survey().await?;
        self.reserve(survey.likely).await?;
        let root = &self.root.path;
        let Amount { files, bytes } = survey.likely.all;
        tracing::debug!(%root, files, bytes, "prefetching a tree");
        self.with_tree(|it| it.phase = Phase::Loading)?;
        let _loading = self.announce_loads();
        let mut loads = Loads::default();
        self.load_in_passes(&survey, &mut loads).await;
        loads.finish().await;
        self.wait_for(|_| false).await
    }

    /// Waits until the reads justify a bet on the `likely` files and what it displaces, and
    /// reserves their room.
    async fn reserve(&self, likely: Likely) -> Option<()> {
        let read = self.with_tree(|tree| {
            tree.files = likely.all.files;
            tree.read.bytes
        })?;
        self.wait_for(|it| it.may_load(1) && is_shuffled(it)).await?;
        let fits = |confidence| {
            let read_since = self.with_tree(|it| it.read.bytes - read).unwrap_or(0);
            likely.missing_bytes.saturating_sub(read_since)
                <= self.shared.pages.room_for_guess(self.room.class, confidence)
        };
        let has_room = fits(Confidence::Low) || {
            self.wait_for(|it| it.is_confident() && is_shuffled(it)).await?;
            fits(Confidence::High)
        };
        if has_room && self.shared.trees.lock().reserve(&self.root, self.room, likely.all) {
            return Some(());
        }
        self.with_tree(|it| it.phase = Phase::TooLarge);
        None
    }

    /// Counts the tree's files, unless the cache can't keep them.
    async fn survey(&self) -> Option<Survey> {
        let mut walk = self.walk();
        let mut survey = Survey::default();
        let TreeResources { surveys, clock, .. } = &*self.shared;
        let mut earlier = surveys.latest(&self.root, clock.elapsed());
        let mut pages = 0;
        while survey.likely.all.fits(self.room) && survey.charged.len() <= CHARGED_MAX {
            if walk.needs_request() {
                let counted = earlier.take().unwrap_or_else(|| survey.counted.clone());
                self.wait_for(|it| it.may_list(pages, &counted) && is_shuffled(it)).await?;
                pages += 1;
            }
            let Some(page) = walk.next(&self.shared.lister).await.ok()? else {
                return Some(survey);
            };
            page.last().unwrap_or_default().clone_into(&mut survey.counted.last);
            match self.unread_directory_of(&page).filter(|_| walk.needs_request()) {
                Some(directory) => {
                    walk.skip_to(format!("{directory}{}", char::MAX));
                    survey.skipped.push(directory.into());
                }
                None => self.count_files(&page, &mut survey)?,
            }
            if pages > 0 {
                surveys.record(&self.root, &survey.counted, clock.elapsed());
            }
            yield_now().await;
        }
        self.with_tree(|it| it.phase = Phase::TooLarge);
        None
    }

    /// Returns a subdirectory that fills a whole page and has had no read.
    fn unread_directory_of<'a>(&self, page: &'a ListPage) -> Option<&'a str> {
        let directory =
            self.shared.trees.lock().unread_directory(&self.root, &page.entries.last()?.key)?;
        page.first()?.starts_with(directory).then_some(directory)
    }

    fn count_files(&self, page: &ListPage, survey: &mut Survey) -> Option<()> {
        let kinds = self.with_tree(|it| it.sample.kinds())?;
        let mut positions = Positions::default();
        for entry in &page.entries {
            let path = self.path_of(&entry.key);
            let length = loaded_part(entry.status.length).end;
            if !self.is_own(&path, length) {
                continue;
            }
            survey.counted.files += 1;
            for (directory, files) in survey.positions.advance(&self.root.path.key, &entry.key) {
                if files == SMALL_FILES_MAX + 1 {
                    self.with_tree(|it| it.large.insert(directory.into()))?;
                }
            }
            let content = self.mount.content(&entry.key, &entry.status);
            if self.is_charged(entry) {
                survey.charged.insert(content.id);
            } else if kinds.includes(&entry.key, length)
                && self.unlikely_directory(&entry.key, &mut positions).is_none()
            {
                self.count_likely(content, &mut survey.likely);
            }
        }
        Some(())
    }

    fn count_likely(&self, content: FileContent, likely: &mut Likely) {
        let space = space_of(content.length);
        likely.all += space;
        if !self.shared.has(content) {
            likely.missing_bytes += space.bytes;
        }
    }

    /// Counts the likely files again, in the cached metadata.
    async fn recount(&self, survey: &Survey) -> Option<Likely> {
        let kinds = self.with_tree(|it| it.sample.kinds())?;
        let mut positions = Positions::default();
        let mut likely = Likely::default();
        let mut after = None;
        while let Some(files) = self.cached_files(&mut after) {
            for (path, content) in files {
                if self.is_loadable(&path, content, survey)
                    && kinds.includes(&path.key, loaded_part(content.length).end)
                    && self.unlikely_directory(&path.key, &mut positions).is_none()
                {
                    self.count_likely(content, &mut likely);
                }
            }
            yield_now().await;
        }
        Some(likely)
    }

    fn unlikely_directory<'a>(&self, file: &'a Key, positions: &mut Positions) -> Option<&'a str> {
        self.shared.trees.lock().unlikely_directory(&self.root, file, positions)
    }

    /// Returns whether this node may load a file, however likely it is to be read.
    fn is_loadable(&self, path: &Path, content: FileContent, survey: &Survey) -> bool {
        self.is_own(path, content.length)
            && !survey.charged.contains(&content.id)
            && !survey.skipped.iter().any(|it| path.key.as_str().starts_with(&**it))
    }

    async fn load_in_passes(&self, survey: &Survey, loads: &mut Loads) -> Option<()> {
        let root = ListRequest::for_directory(&self.root.path, ListStart::Beginning);
        let lists = self.with_tree(|it| it.is_listed())?
            && self.walk().needs_request()
            && self.shared.lister.fresh_page(&self.mount, root).is_some();
        let mut started = Amount::default();
        loop {
            let (reads, entered) = self.with_tree(|tree| {
                tree.left_out = survey.skipped.iter().cloned().collect();
                (tree.read.files, tree.spread.entered)
            })?;
            let mut pass = Pass::default();
            let mut after = None;
            while let Some(files) = self.cached_files(&mut after) {
                let kinds = self.with_tree(|it| it.sample.kinds())?;
                for (path, content) in files {
                    if !self.is_wanted(&path, content, survey, &kinds, &mut pass) {
                        continue;
                    }
                    let directory = pass.directory_to_list(&path).filter(|_| lists);
                    started += space_of(content.length);
                    started.files += u64::from(directory.is_some());
                    // Files that have become likely since they were counted must fit too.
                    Amount { files: 0, ..started }.fits(self.room).then_some(())?;
                    self.wait_for(|it| it.may_load(started.files) && is_shuffled(it)).await?;
                    self.start_load(Wanted { path, content, directory }, loads).await?;
                }
                yield_now().await;
                self.wait_for(|_| true).await?;
            }
            pass.has_left_out.then_some(())?;
            let has_entered_another =
                |it: &Tree| it.spread.is_wandering() && it.spread.entered > entered;
            let step = |it: &Tree| if has_entered_another(it) { reads / 64 } else { reads / 8 };
            self.wait_for(|it| it.read.files > reads + step(it)).await?;
            let likely = self.recount(survey).await?;
            if likely.all.files > self.with_tree(|it| it.files)? {
                self.reserve(likely).await?;
            }
        }
    }

    /// Returns the next files that the metadata cache has of the tree, or `None` after the last.
    fn cached_files(&self, after: &mut Option<Key>) -> Option<Vec<(Path, FileContent)>> {
        let Path { mount, key } = &self.root.path;
        let found =
            self.shared.meta.statuses(mount, key.as_str(), after.as_ref(), BATCH_FILES).ok()?;
        let (last, _) = found.last()?;
        *after = Some(last.clone());
        let files =
            found.iter().filter(|(_, known)| !known.is_expired()).filter_map(|(key, known)| {
                Some((self.path_of(key), self.mount.content(key, known.state.status()?)))
            });
        Some(files.collect())
    }

    /// Returns whether to load a file now, and notes what is left out for now.
    fn is_wanted(
        &self,
        path: &Path,
        content: FileContent,
        survey: &Survey,
        kinds: &FileKinds,
        pass: &mut Pass,
    ) -> bool {
        if !self.is_loadable(path, content, survey) {
            return false;
        }
        if !kinds.includes(&path.key, loaded_part(content.length).end) {
            pass.has_left_out = true;
            return false;
        }
        let unlikely = self.unlikely_directory(&path.key, &mut pass.positions);
        if self.shared.has(content) {
            return false;
        }
        let Some(directory) = unlikely else { return true };
        pass.has_left_out = true;
        self.with_tree(|tree| {
            if tree.left_out.len() < LEFT_OUT_MAX
                && directory.len() > self.root.path.key.as_str().len()
            {
                tree.left_out.insert(directory.into());
            }
        });
        false
    }
}

impl Pass {
    /// Counts a file that is loaded, and returns its directory once enough files of that directory
    /// are loaded.
    fn directory_to_list(&mut self, file: &Path) -> Option<Path> {
        let directory = directories(file.key.as_str()).next()?;
        if *self.directory != *directory {
            self.directory = directory.into();
            self.loaded_in_directory = 0;
        }
        self.loaded_in_directory += 1;
        let key =
            Key::new(directory).ok().filter(|_| self.loaded_in_directory == LISTED_FILES_MIN)?;
        Some(Path::new(file.mount.clone(), key))
    }
}

/// Returns the space that a loaded file of this length takes in the cache.
fn space_of(length: u64) -> Amount {
    Amount { files: 1, bytes: loaded_part(length).end.next_multiple_of(BLOCK) }
}

fn is_shuffled(tree: &Tree) -> bool {
    tree.sample.is_shuffled()
}
