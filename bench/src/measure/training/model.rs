// SPDX-License-Identifier: Apache-2.0
//! Compares loading a cold safetensors file from the mount with the two steps that it replaces: a
//! parallel download, and loading the local file.

use std::{fs, path::Path};

use anyhow::{Result, ensure};

use super::{
    DISTANT, alternate, row,
    script::{Timed, weights},
};
use crate::{
    measure::{
        plan::Plan,
        remote_store::{BUCKET, CacheOptions, MOUNT, REMOTE, RemoteStore},
    },
    report::row::{Bound, Row},
};

/// The MiB of each tensor: as in a model of this size, and as in a shard of one with 7 billion
/// parameters. The kernel reads 8 MiB around the start of each when it is first touched.
const SMALL_TENSORS: &str = "8";
const LARGE_TENSORS: &str = "64";
const MIB: u32 = 1_024;
const STREAM_BYTES_PER_S: u64 = 30_000_000;

pub(super) fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let files = folder.path().join("files");
    fs::create_dir(&files)?;
    for tensor in [SMALL_TENSORS, LARGE_TENSORS] {
        weights(&[&"make", &files.join(name(tensor)), &MIB.to_string(), &tensor], None)?;
    }
    let store = RemoteStore::start(plan, folder.path(), &files)?;
    store.proxy.set_pace(&REMOTE)?;
    let mut rows = compare(plan, &store, SMALL_TENSORS, "2 Gbit/s")?;
    rows.extend(compare(plan, &store, LARGE_TENSORS, "2 Gbit/s")?);
    store.proxy.set_pace(&DISTANT)?;
    store.proxy.slow_bodies(STREAM_BYTES_PER_S)?;
    rows.extend(compare(plan, &store, SMALL_TENSORS, "30 MB/s a stream")?);
    Ok(rows)
}

fn name(tensor_mib: &str) -> String {
    format!("model-{tensor_mib}.safetensors")
}

fn compare(plan: &Plan, store: &RemoteStore, tensor_mib: &str, link: &str) -> Result<Vec<Row>> {
    let model = &name(tensor_mib);
    let case =
        |reference| format!("cold model, tensors of {tensor_mib} MiB, {link}, against {reference}");
    let goal = Some(Bound::AtMost(1.2));
    let mut rows = vec![
        Row { goal, ..row(case("the download"), "seconds") },
        Row { goal, ..row(case("the local load"), "seconds") },
        row(case("both"), "seconds"),
    ];
    for round in 0..plan.rounds() {
        let folder = plan.scratch_folder()?;
        rustix::fs::sync();
        let mounted = || load_from_mount(plan, store, model);
        let (larder, (download, local)) =
            alternate(round, mounted, || download_and_load(store, model, folder.path()))?;
        ensure!(larder.checksum == local.checksum, "the mount gave other weights than the store");
        let references = [download.seconds, local.seconds, download.seconds + local.seconds];
        for (row, reference) in rows.iter_mut().zip(references) {
            row.larder.push(larder.seconds);
            row.reference.push(reference);
        }
    }
    Ok(rows)
}

/// Loads the model through a Larder that has just started, and knows nothing about the store.
fn load_from_mount(plan: &Plan, store: &RemoteStore, model: &str) -> Result<Timed> {
    let folder = plan.scratch_folder()?;
    let mount = folder.path().join("mount");
    let options = CacheOptions {
        folder: folder.path().join("larder"),
        fuse: Some(mount.clone()),
        memory_group: None,
    };
    let _larder = store.start_cache(plan, options)?;
    weights(&[&"load", &mount.join(MOUNT).join(model)], None)
}

fn download_and_load(store: &RemoteStore, model: &str, folder: &Path) -> Result<(Timed, Timed)> {
    let key = format!("{BUCKET}/{model}");
    let file = folder.join(model);
    let download = weights(&[&"download", &key, &file], Some(&store.direct))?;
    let local = weights(&[&"load", &file], None)?;
    fs::remove_file(file)?;
    Ok((download, local))
}
