// SPDX-License-Identifier: Apache-2.0
//! Tests of verified local files for passthrough.

use std::{os::unix::fs::FileExt, sync::Arc, time::Duration};

use larder_client::{Caller, ReadMedium};

use crate::mock_worker::{MockWorker, PAGE, filesystem, noise, path};

#[tokio::test]
async fn local_file_is_returned_only_while_intact() {
    let worker = Arc::new(MockWorker::default());
    // One size is verified inline, the other on a blocking thread.
    for length in [5 * PAGE + 1, 40 * PAGE] {
        worker.put("a", &noise(length));
        let filesystem = filesystem(&worker);
        let local = worker.file("a");
        let handle = filesystem.open(&Caller::larder(), &path("a")).await.unwrap();
        *worker.whole.lock().unwrap() = false;
        assert!(
            filesystem.local().local_file(&handle, ReadMedium::Memory, |_| true).await.is_none(),
            "the file is not completely cached"
        );
        *worker.whole.lock().unwrap() = true;
        for _ in 0..3 {
            let found =
                filesystem.local().local_file(&handle, ReadMedium::Memory, |_| true).await.unwrap();
            assert_eq!(found.file.metadata().unwrap().len(), length as u64);
        }
        let at = length as u64 - 1;
        let mut byte = [0];
        local.read_exact_at(&mut byte, at).unwrap();
        local.write_all_at(&[!byte[0]], at).unwrap();
        assert!(
            filesystem.local().local_file(&handle, ReadMedium::Memory, |_| true).await.is_none(),
            "a byte is wrong"
        );
        let reported = worker.reads.lock().unwrap().last().unwrap().suspects.clone();
        assert_eq!(reported.len(), 1);
        assert_eq!(reported[0].0 as usize, (length - 1) / PAGE);
        local.write_all_at(&byte, at).unwrap();
        assert!(
            filesystem.local().local_file(&handle, ReadMedium::Memory, |_| true).await.is_some(),
            "the byte was restored"
        );
        local.set_len(length as u64 + 1).unwrap();
        assert!(
            filesystem.local().local_file(&handle, ReadMedium::Memory, |_| true).await.is_none(),
            "not an exact copy"
        );
    }
}

#[tokio::test]
async fn fill_is_trusted_for_ten_minutes_and_not_for_the_disk() {
    let worker = Arc::new(MockWorker::default());
    worker.put("a", &noise(40 * PAGE));
    *worker.whole.lock().unwrap() = true;
    for (age, medium, is_trusted) in [
        (599, ReadMedium::Memory, true),
        (600, ReadMedium::Memory, false),
        (0, ReadMedium::Disk, false),
    ] {
        worker.file("a").write_all_at(b"silent corruption", 0).unwrap();
        *worker.fill_age.lock().unwrap() = Some(Duration::from_secs(age));
        let filesystem = filesystem(&worker);
        let handle = filesystem.open(&Caller::larder(), &path("a")).await.unwrap();
        let found = filesystem.local().local_file(&handle, medium, |_| true).await;
        assert_eq!(found.is_some(), is_trusted, "{age} s, {medium:?}");
    }
}
