// SPDX-License-Identifier: Apache-2.0
//! Translates a worker's tiered store or page store to `[[cache]]` tables.

use std::path::{Path, PathBuf};

use larder_core::Result;
use larder_pages::DIRECTORIES_MAX;

use crate::{
    site::{Scope, Site},
    units::parse_size,
};

const TIERED_STORE: &str = "alluxio.worker.tieredstore";
const PAGE_STORE_DIRECTORIES: &str = "alluxio.worker.page.store.dirs";

/// A cache directory of Larder.
pub(crate) struct CacheDirectory {
    pub(crate) path: PathBuf,
    pub(crate) size: Option<u64>,
}

/// Returns a subdirectory of each of Alluxio's directories, so that both can run side by side.
pub(crate) fn translate(site: &Site, warnings: &mut Vec<String>) -> Result<Vec<CacheDirectory>> {
    let scope = site.scope();
    let has_only_pages = site.get(PAGE_STORE_DIRECTORIES).is_some()
        && site.get(&format!("{TIERED_STORE}.level0.dirs.path")).is_none();
    let kind = scope.text("alluxio.worker.block.store.type")?;
    let listed = if kind.map_or(has_only_pages, |it| it.eq_ignore_ascii_case("page")) {
        let paths = scope.parsed(PAGE_STORE_DIRECTORIES, parse_paths)?;
        let sizes = scope.parsed("alluxio.worker.page.store.sizes", parse_sizes)?;
        let paths = paths.unwrap_or_else(|| vec!["/tmp/alluxio_cache".into()]);
        pair(&paths, &sizes.unwrap_or_else(|| vec![512 << 20]))
    } else {
        tiers(&scope, warnings)?
    };
    scope.commit();
    let mut caches: Vec<CacheDirectory> = Vec::new();
    for cache in listed.into_iter().filter(|it| it.size != Some(0)) {
        match caches.iter_mut().find(|it| it.path == cache.path) {
            Some(same) => same.size = same.size.zip(cache.size).map(|(a, b)| a.saturating_add(b)),
            None => caches.push(cache),
        }
    }
    if caches.is_empty() {
        warnings.push(
            "the properties name no cache directory, so Larder caches in its state directory; \
             pass a worker's alluxio-site.properties too, or add a [[cache]] table"
                .to_owned(),
        );
    }
    Ok(caches)
}

fn tiers(scope: &Scope<'_>, warnings: &mut Vec<String>) -> Result<Vec<CacheDirectory>> {
    let parse_levels = |text: &str| {
        let levels = text.parse().ok().filter(|it| (1..=DIRECTORIES_MAX).contains(it));
        levels.ok_or_else(|| format!("expected a number from 1 to {DIRECTORIES_MAX}"))
    };
    let levels = scope.parsed(&format!("{TIERED_STORE}.levels"), parse_levels)?.unwrap_or(1);
    let mut caches = Vec::new();
    for level in 0..levels {
        let key = |name: &str| format!("{TIERED_STORE}.level{level}.{name}");
        let mut paths = scope.parsed(&key("dirs.path"), parse_paths)?;
        let mut sizes = scope.parsed(&key("dirs.quota"), parse_sizes)?;
        if level == 0 && sizes.is_none() {
            sizes = scope.parsed("alluxio.worker.ramdisk.size", parse_sizes)?;
        }
        if level == 0 && paths.is_none() && sizes.is_some() {
            paths = Some(vec!["/mnt/ramdisk".into()]);
        }
        let paths = paths.unwrap_or_default();
        for ramdisk in paths.iter().filter(|it| it.to_string_lossy().contains("ramdisk")) {
            warnings.push(format!(
                "{ramdisk:?} looks like the ramfs that Alluxio's start script mounts and erases; \
                 change that [[cache]] to a disk or a tmpfs"
            ));
        }
        if sizes.is_none() && !paths.is_empty() {
            warnings.push(format!("{} is not set, so Larder's default applies", key("dirs.quota")));
        }
        caches.extend(pair(&paths, &sizes.unwrap_or_default()));
    }
    Ok(caches)
}

/// As in Alluxio, the last size also applies to the remaining directories.
fn pair(paths: &[PathBuf], sizes: &[u64]) -> Vec<CacheDirectory> {
    let cache = |(at, path): (usize, &PathBuf)| CacheDirectory {
        path: path.join("larder"),
        size: sizes.get(at).or(sizes.last()).copied(),
    };
    paths.iter().enumerate().map(cache).collect()
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|it| !it.is_empty())
}

fn parse_sizes(list: &str) -> Result<Vec<u64>, String> {
    items(list).map(parse_size).collect()
}

fn parse_paths(list: &str) -> Result<Vec<PathBuf>, String> {
    if items(list).count() > DIRECTORIES_MAX {
        return Err(format!("Larder supports at most {DIRECTORIES_MAX} cache directories"));
    }
    let parse = |path: &str| {
        if path.starts_with('/') && !path.contains(" #") {
            Ok(Path::new(path).components().collect())
        } else {
            Err(format!("{path:?} is not an absolute path"))
        }
    };
    items(list).map(parse).collect()
}
