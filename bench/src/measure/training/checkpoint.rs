// SPDX-License-Identifier: Apache-2.0
//! Compares writing a checkpoint on the mount with boto3's `upload_file`, on a store that limits
//! the bandwidth of each stream. The time on the mount ends when `close` returns.

use std::{fs::File, io::Read, path::Path};

use anyhow::{Result, ensure};

use super::{DISTANT, alternate, row, script::weights};
use crate::{
    load::{connection::Connection, signing::Signer},
    measure::{
        data::write_random,
        plan::Plan,
        remote_store::{BUCKET, MOUNT},
    },
    process::{
        larder::{Larder, LaunchOptions, Settings, Store},
        minio::Minio,
        store_proxy::StoreProxy,
    },
    report::row::{Bound, Row},
};

const SIZE: u64 = 2 << 30;
const STREAM_BYTES_PER_S: u64 = 10_000_000;

pub(super) fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let file = folder.path().join("checkpoint");
    write_random(&file, SIZE, 1)?;
    let case = "checkpoint of 2 GiB on the mount, against upload_file";
    let mut seconds = Row { goal: Some(Bound::AtMost(0.5)), ..row(case, "seconds") };
    for round in 0..plan.rounds() {
        let direct = || save(plan, &file, |s3, _| upload(&file, s3));
        let mounted = || save(plan, &file, |s3, folder| write_on_mount(plan, &file, s3, folder));
        let (larder, reference) = alternate(round, mounted, direct)?;
        seconds.larder.push(larder);
        seconds.reference.push(reference);
    }
    Ok(vec![seconds])
}

/// Lets `client` save `file` to a new store, and checks what arrived. Returns the client's seconds.
fn save(plan: &Plan, file: &Path, client: impl Fn(&Signer, &Path) -> Result<f64>) -> Result<f64> {
    let folder = plan.scratch_folder()?;
    let minio = Minio::start(&folder.path().join("minio"), BUCKET)?;
    let proxy = StoreProxy::start(minio.s3.address, folder.path())?;
    proxy.set_pace(&DISTANT)?;
    proxy.slow_requests(STREAM_BYTES_PER_S)?;
    rustix::fs::sync();
    let s3 = Signer { address: proxy.listen, keys: minio.s3.keys.clone() };
    let seconds = client(&s3, folder.path())?;
    verify(&minio.s3, file)?;
    Ok(seconds)
}

fn upload(file: &Path, s3: &Signer) -> Result<f64> {
    Ok(weights(&[&"upload", &file, &format!("{BUCKET}/checkpoint")], Some(s3))?.seconds)
}

fn write_on_mount(plan: &Plan, file: &Path, s3: &Signer, folder: &Path) -> Result<f64> {
    let settings = Settings {
        program: &plan.larder,
        folder: folder.join("larder"),
        mount: (MOUNT, format!("s3://{BUCKET}")),
        store: Some(Store { address: s3.address, keys: s3.keys.clone() }),
        fuse: Some(folder.join("mount")),
        memory_group: None,
    };
    let arguments = vec!["--writable".into(), MOUNT.into()];
    let _larder =
        Larder::start_with(&settings, &LaunchOptions { arguments, ..LaunchOptions::default() })?;
    let target = folder.join("mount").join(MOUNT).join("checkpoint");
    Ok(weights(&[&"write", &file, &target], None)?.seconds)
}

fn verify(store: &Signer, file: &Path) -> Result<()> {
    let mut original = File::open(file)?;
    let mut expected = Vec::new();
    let mut equal_bytes = 0;
    let request = store.get(&format!("/{BUCKET}/checkpoint"), SIZE)?;
    Connection::open(store.address)?.exchange(&request.bytes, |stored| {
        expected.resize(stored.len(), 0);
        if original.read_exact(&mut expected).is_ok() && expected == stored {
            equal_bytes += stored.len() as u64;
        }
    })?;
    ensure!(equal_bytes == SIZE, "the store does not have the checkpoint that was written");
    Ok(())
}
