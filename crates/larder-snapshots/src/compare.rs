// SPDX-License-Identifier: Apache-2.0
//! A snapshot against another one, and against its store.

use std::sync::Arc;

use futures::{
    FutureExt, StreamExt, TryStreamExt,
    future::ready,
    stream::{self, BoxStream},
};
use larder_core::{Error, ErrorKind, Result, Span, Status};
use larder_ufs::{Condition, ReadOutcome, UnderStorage};
use quick_cache::sync::Cache;

use crate::{
    manifest::{Entries, Entry},
    order::Listener,
    shelf::AT_ONCE,
    view::View,
};

/// Tables of which a diff remembers a file that they had.
const TABLES_KEPT: usize = 1_024;

/// The files that came, went or changed, each as it was last.
pub(crate) fn differences<'a>(
    old: Entries<'a>,
    new: Entries<'a>,
) -> BoxStream<'a, Result<(&'static str, Entry)>> {
    stream::try_unfold([(old.fuse(), None), (new.fuse(), None)], |mut sides| async move {
        loop {
            for (entries, held) in &mut sides {
                if held.is_none() {
                    *held = entries.try_next().await?;
                }
            }
            let first = sides.iter().filter_map(|(_, held)| Some(held.as_ref()?.key.clone())).min();
            let found = match sides
                .each_mut()
                .map(|(_, held)| held.take_if(|it| Some(&it.key) == first.as_ref()))
            {
                [None, None] => return Ok(None),
                [Some(old), None] => ("went", old),
                [None, Some(new)] => ("came", new),
                [Some(old), Some(new)] if is_same(&old.status, &new.status) => continue,
                [_, Some(new)] => ("changed", new),
            };
            return Ok(Some((found, sides)));
        }
    })
    .boxed()
}

/// By date where a listing tells no version; other answers have whole seconds only.
fn is_same(old: &Status, new: &Status) -> bool {
    let [then, now] = [old, new].map(|it| it.modified.0.div_euclid(1_000));
    old.length == new.length
        && if new.version.is_told() { old.version == new.version } else { then == now }
}

/// The directory of a Parquet file, above its partitions.
fn table_of(entry: &Entry) -> Option<String> {
    let steps = entry.key.as_str().strip_suffix(".parquet")?.split_inclusive('/');
    Some(steps.take_while(|step| step.ends_with('/') && !step.contains('=')).collect())
}

async fn schema(store: Arc<dyn UnderStorage>, entry: Entry) -> Result<Vec<String>> {
    let length = entry.status.length;
    let fetch = move |range| {
        let (store, Entry { key, status, .. }) = (Arc::clone(&store), entry.clone());
        async move {
            match store.read(&key, Span::Range(range), &Condition::Match(status.version)).await? {
                ReadOutcome::Content(content) => Ok(content.body),
                _ => Err(Error::stale("it has changed")),
            }
        }
        .boxed()
    };
    larder_formats::schema(length, Box::new(fetch)).await
}

/// How the columns of a file differ from those that it had, or else its table; empty: not.
async fn drift(
    old: &View,
    store: &Arc<dyn UnderStorage>,
    new: &Entry,
    firsts: &Cache<String, Option<Entry>>,
) -> Result<String> {
    let (Some(table), manifest) = (table_of(new), old.manifest().await?) else {
        return Ok(String::new());
    };
    // It may lie behind millions of other files, or be missing among them.
    let first = async {
        let below = manifest
            .from(&*old.store, &table)
            .try_take_while(|it| ready(Ok(it.key.as_str().starts_with(&table))));
        below.try_filter(|it| ready(table_of(it).as_ref() == Some(&table))).boxed().try_next().await
    };
    let former = match manifest.get(&*old.store, &new.key).await? {
        None => firsts.get_or_insert_async(&table, first).await?,
        same => same,
    };
    let Some(former) = former else { return Ok(String::new()) };
    let (before, now) = (
        schema(Arc::new(old.clone()), former).await?,
        schema(Arc::clone(store), new.clone()).await?,
    );
    let went = before.iter().filter(|it| !now.contains(it)).map(|it| format!("-{it}"));
    Ok(went
        .chain(now.iter().filter(|it| !before.contains(it)).map(|it| format!("+{it}")))
        .collect::<Vec<_>>()
        .join(", "))
}

/// `new` are files of `store`.
pub(crate) async fn diff(
    old: &View,
    store: &Arc<dyn UnderStorage>,
    new: Entries<'_>,
    listener: &Listener,
) -> Result<()> {
    let firsts = &Cache::new(TABLES_KEPT);
    let all = differences(old.manifest().await?.from(&*old.store, ""), new).map_ok(
        |(what, entry)| async move {
            let drift = if what == "went" {
                Ok(String::new())
            } else {
                drift(old, store, &entry, firsts).await
            };
            Ok((what, entry, drift.unwrap_or_else(|error| format!("not known: {error}"))))
        },
    );
    let (mut all, mut last) = (all.try_buffered(AT_ONCE).boxed(), None);
    while let Some((what, entry, drift)) = all.try_next().await? {
        listener.found(what, entry.key.as_str(), String::new()).await;
        let told = (table_of(&entry).unwrap_or_default(), drift);
        if !told.1.is_empty() && last.replace(told.clone()).as_ref() != Some(&told) {
            listener.found("schema", &told.0, told.1).await;
        }
    }
    Ok(())
}

pub(crate) async fn verify(view: &View, listener: &Listener) -> Result<()> {
    view.manifest()
        .await?
        .from(&*view.store, "")
        .try_for_each_concurrent(AT_ONCE, |entry| async move {
            if entry.status.length > 0
                && let Err(error) = view.confirm(&entry).await
            {
                if error.kind() != ErrorKind::Denied {
                    return Err(error);
                }
                listener.found("lost", entry.key.as_str(), error.to_string()).await;
            }
            Ok(())
        })
        .boxed()
        .await
}
