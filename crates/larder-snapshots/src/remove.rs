// SPDX-License-Identifier: Apache-2.0
//! Removing a snapshot. Its manifest is emptied last, so a removal that broke off can be repeated.

use futures::{FutureExt, TryStreamExt};
use larder_core::{ErrorKind, Result};

use crate::{
    manifest::{Manifest, key_of},
    shelf::{AT_ONCE, Shelf},
};

pub(crate) async fn remove(shelf: &Shelf, name: &str) -> Result<()> {
    match Manifest::open(&*shelf.store, name).await {
        // Nobody knows its copies.
        Err(error) if error.kind() == ErrorKind::Corrupt => {}
        manifest => remove_copies(shelf, &manifest?).await?,
    }
    shelf.write_empty(&key_of(name)?).await
}

async fn remove_copies(shelf: &Shelf, manifest: &Manifest) -> Result<()> {
    let (store, name, mut others) = (&*shelf.store, &manifest.index.about.name, Vec::new());
    for other in shelf.names().await? {
        if other != *name {
            others.push(shelf.view(&other));
        }
    }
    let others = &others;
    manifest
        .from(store, "")
        .try_for_each_concurrent(AT_ONCE, |entry| async move {
            if entry.kept.is_none() {
                return Ok(());
            }
            for other in others {
                let same = other.manifest().await?.get(store, &entry.key).await?;
                if same.is_some_and(|it| {
                    it.kept.is_some() && it.status.version == entry.status.version
                }) {
                    return Ok(());
                }
            }
            store.delete(&entry.copy()?).await
        })
        .boxed()
        .await?;
    if manifest.index.made_own && !shelf.mounted.own_snapshot(name, false).await {
        tracing::warn!(name, "the store keeps its own snapshot");
    }
    Ok(())
}
