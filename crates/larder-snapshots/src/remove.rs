// SPDX-License-Identifier: Apache-2.0
//! Removes a snapshot. Its manifest is truncated last, so an interrupted removal can be repeated.
//!
//! The other manifests are opened one at a time, however many there are. Tracking the unreferenced
//! copies takes one byte per file.

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use larder_core::{Error, ErrorKind, Key, Result};
use larder_ufs::UnderStorage;

use crate::{
    create::find_native,
    manifest::{Manifest, key_of},
    request::RemovalPlan,
    store::{CONCURRENCY, SnapshotStore},
};

/// For each block number, which of its entries have a copy that no other snapshot needs.
type UnreferencedCopies = Vec<(usize, Vec<bool>)>;

pub(crate) async fn remove(snapshot_store: &SnapshotStore, name: &str) -> Result<()> {
    match Manifest::open(&*snapshot_store.store, name).await {
        // A corrupt manifest does not tell which `--keep` copies it uses, so leave them in place.
        Err(error) if error.kind() == ErrorKind::Corrupt => {}
        manifest => remove_copies(snapshot_store, &manifest?).await?,
    }
    snapshot_store.write_empty(&key_of(name)?).await
}

/// Returns what [`remove`] would currently delete from the store.
pub(crate) async fn plan_removal(
    snapshot_store: &SnapshotStore,
    name: &str,
) -> Result<RemovalPlan> {
    let manifest = match Manifest::open(&*snapshot_store.store, name).await {
        Err(error) if error.kind() == ErrorKind::Corrupt => return Ok(RemovalPlan::default()),
        manifest => manifest?,
    };
    let mut removal =
        RemovalPlan { removes_native: manifest.index.created_native, ..RemovalPlan::default() };
    for (at, copies) in unreferenced_copies(snapshot_store, &manifest).await? {
        let block = manifest.block(&*snapshot_store.store, at).await?;
        for (entry, _) in block.iter().zip(copies).filter(|(_, is_unneeded)| *is_unneeded) {
            removal.copies += 1;
            removal.bytes += entry.status.length;
        }
    }
    Ok(removal)
}

async fn remove_copies(snapshot_store: &SnapshotStore, manifest: &Manifest) -> Result<()> {
    let store = &*snapshot_store.store;
    let name = &manifest.index.info.name;
    for (at, copies) in unreferenced_copies(snapshot_store, manifest).await? {
        let block = manifest.block(store, at).await?;
        let gone = block.iter().zip(copies).filter(|(_, is_unneeded)| *is_unneeded);
        let keys: Vec<_> = gone.map(|(entry, _)| entry.copy_key()).collect();
        let delete = |key: Key| async move { store.delete(&key).await };
        stream::iter(keys).boxed().try_for_each_concurrent(CONCURRENCY, delete).boxed().await?;
    }
    if manifest.index.created_native
        && !snapshot_store.mounted.set_native_snapshot(name, false).await
        // An earlier attempt or an administrator may have removed it.
        && let Some(root) = find_native(snapshot_store, name).await
    {
        return Err(Error::unavailable(format!(
            "the store did not remove its own snapshot {root}; remove it there, and repeat the \
             command"
        )));
    }
    Ok(())
}

async fn unreferenced_copies(
    snapshot_store: &SnapshotStore,
    manifest: &Manifest,
) -> Result<UnreferencedCopies> {
    let store = &*snapshot_store.store;
    let name = &manifest.index.info.name;
    let mut unneeded = UnreferencedCopies::new();
    for at in 0..manifest.index.blocks.len() {
        match manifest.block(store, at).await {
            // A corrupt block does not tell which `--keep` copies it uses, so leave them in place.
            Err(error) if error.kind() == ErrorKind::Corrupt => {}
            block => unneeded.push((at, block?.iter().map(|it| it.kept.is_some()).collect())),
        }
    }
    unneeded.retain(|(_, copies)| copies.contains(&true));
    for (other, _) in snapshot_store.manifests().await? {
        if other != *name && !unneeded.is_empty() {
            let other = Manifest::open(store, &other).await?;
            exclude_referenced(store, manifest, &other, &mut unneeded).await?;
        }
    }
    Ok(unneeded)
}

/// Removes the copies that `other` references from `unneeded`.
async fn exclude_referenced(
    store: &dyn UnderStorage,
    manifest: &Manifest,
    other: &Manifest,
    unneeded: &mut UnreferencedCopies,
) -> Result<()> {
    if !manifest.index.info.overlaps(&other.index.info.path) {
        return Ok(());
    }
    for (at, copies) in unneeded.iter_mut() {
        let block = manifest.block(store, *at).await?;
        for (entry, is_unneeded) in block.iter().zip(copies) {
            if *is_unneeded && let Some(same) = other.get(store, &entry.key).await? {
                *is_unneeded = same.kept.is_none() || same.status.version != entry.status.version;
            }
        }
    }
    unneeded.retain(|(_, copies)| copies.contains(&true));
    Ok(())
}
