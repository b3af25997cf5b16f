// SPDX-License-Identifier: Apache-2.0
//! Written-out cases of the upload queue and of recovery, for which the manual gives one outcome.
//! The seeded models allow several there, or never get that far.

use std::{fs, future::poll_fn, panic::catch_unwind, rc::Rc, task::Poll, time::Duration};

use larder_core::{ErrorKind, Result};
use larder_staging::list_kept;
use rustix::fs::OFlags;

use crate::{
    cluster::Cluster,
    kernel::Kernel,
    model::Output,
    run::{Checked, RETRY_TIME},
    schedule::{Moment, Order, Schedule},
    scripts::SETTINGS,
    step::{Call, Content, Fault, Name, Settings},
};

/// What the store has at first at the names `a` and `b`, and two other contents of that length.
const OLD: Content = Content::new(20, 1);
const NEW: Content = Content::new(20, 2);
const OTHER: Content = Content::new(20, 3);

/// The first node's mount, which a crash loses.
struct Mount {
    kernel: Kernel,
    cluster: Cluster,
}

macro_rules! cases {
    ($($case:ident,)+) => { [$((stringify!($case), $case as fn())),+] };
}

/// Runs the cases, and returns their names and results.
pub(crate) fn run_all() -> impl Iterator<Item = (&'static str, Checked)> {
    let cases = cases![
        an_edit_in_place_waits_for_earlier_uploads,
        the_followers_of_a_lost_upload_are_given_up,
        a_renamed_file_stays_ahead_of_its_marker,
        the_removal_of_a_marker_waits_for_the_store,
        a_directory_that_has_left_the_queue_stays_removed_after_a_restart,
        an_append_during_an_upload_is_sent_by_the_next,
        uploaded_bytes_no_longer_count_against_the_limit,
        a_barrier_reports_a_loss_once_even_after_a_restart,
        a_recovered_file_may_be_in_the_store_already,
        a_recovered_file_stays_out_of_another_store,
        a_recovered_file_is_kept_if_the_store_has_other_bytes,
        a_late_upload_brings_no_removed_file_back,
        a_late_upload_replaces_no_other_file_of_equal_content,
    ];
    cases.into_iter().map(|(name, case)| (name, catch_unwind(case).map_err(|_| "panic".into())))
}

fn an_edit_in_place_waits_for_earlier_uploads() {
    let mut mount = Mount::with_write_back();
    mount.write("new", OFlags::CREATE, NEW).expect("it is queued");
    mount.write("a", OFlags::empty(), NEW).expect("it is queued");
    for call in [Call::Open(0, "a", OFlags::RDONLY), Call::Sync(0)] {
        mount.call(call).expect("the store works");
    }
    assert!(mount.stores("a", Some(NEW)) && mount.stores("new", Some(NEW)));
}

fn the_followers_of_a_lost_upload_are_given_up() {
    let mut mount = Mount::with_write_back();
    mount.write("a", OFlags::TRUNC, NEW).expect("it is queued");
    mount.write("latest", OFlags::CREATE, OTHER).expect("it is queued");
    mount.call(Call::Unlink("b")).expect("it is queued");
    mount.cluster.store.set("a", None);
    mount.cluster.wait(RETRY_TIME);
    assert_eq!(mount.cluster.store.keys(), ["b"]);
    assert_eq!(mount.kept(), [NEW.bytes(), OTHER.bytes()]);
}

fn a_renamed_file_stays_ahead_of_its_marker() {
    let mut mount = Mount::with_write_back();
    mount.write("new", OFlags::CREATE, NEW).expect("it is queued");
    mount.write("latest", OFlags::CREATE, OTHER).expect("it is queued");
    let rename = Call::Rename { from: "new", to: "moved", replaces: true, is_by_writer: true };
    for call in [rename, Call::Open(0, "latest", OFlags::RDONLY), Call::Sync(0)] {
        mount.call(call).expect("the store works");
    }
    assert!(mount.stores("latest", Some(OTHER)) && mount.stores("moved", Some(NEW)));
}

fn the_removal_of_a_marker_waits_for_the_store() {
    let mut mount = Mount::with_write_back();
    mount.cluster.store.set("latest", Some(OLD.bytes()));
    mount.cluster.store.set("empty", Some(Vec::new()));
    for (name, left) in [("latest", None), ("empty", None), ("a", Some(OLD))] {
        mount.call(Call::Unlink(name)).expect("the store works");
        assert!(mount.stores(name, left), "{name}");
    }
}

fn a_directory_that_has_left_the_queue_stays_removed_after_a_restart() {
    let mut mount = Mount::with_write_back();
    for call in [Call::MakeDirectory("d"), Call::RemoveDirectory("d")] {
        mount.call(call).expect("the disk has room");
    }
    mount.crash();
    mount.cluster.wait(RETRY_TIME);
    assert_eq!(mount.cluster.store.keys(), ["a", "b"]);
}

fn an_append_during_an_upload_is_sent_by_the_next() {
    let mut mount = Mount::with_write_back();
    mount.write("new", OFlags::CREATE, OLD).expect("it is queued");
    mount.call(Call::Open(0, "new", OFlags::RDWR)).expect("the file exists");
    let store = &mount.cluster.store;
    store.lock().schedule = Schedule::new(Order::Newest);
    let is_sending = || store.lock().schedule.has_reached(Moment::GateOfChange(1));
    mount.cluster.run(async {
        poll_fn(|_| if is_sending() { Poll::Ready(()) } else { Poll::Pending }).await;
        mount.kernel.call(Call::Write(0, None, NEW)).await.expect("the disk has room");
    });
    assert!(mount.stores("new", None), "the append has waited for the upload");
    mount.cluster.wait(RETRY_TIME);
    mount.call(Call::Close(0)).and_then(|_| mount.sync()).expect("the store works");
    let stored = mount.cluster.store.get("new").map(|(data, _)| data);
    assert_eq!(stored, Some([OLD.bytes(), NEW.bytes()].concat()));
}

fn uploaded_bytes_no_longer_count_against_the_limit() {
    let mut mount = Mount::with_write_back();
    // Together they exceed the disk.
    for name in ["1", "2", "3", "4", "5", "6", "7"] {
        mount.write(name, OFlags::CREATE, Content::new(1 << 20, 1)).expect("it is queued");
        assert!(mount.stores(name, None), "the close of {name} has waited");
        mount.sync().expect("the store works");
    }
}

fn a_barrier_reports_a_loss_once_even_after_a_restart() {
    let mut mount = Mount::with_write_through();
    for call in [Call::Open(0, "a", OFlags::RDWR), Call::Write(0, Some(0), NEW)] {
        mount.call(call).expect("the disk has room");
    }
    mount.crash();
    mount.cluster.wait(RETRY_TIME);
    assert_eq!(mount.kept(), [NEW.bytes()]);
    mount.crash();
    assert!(mount.sync().is_err());
    mount.crash();
    assert!(mount.sync().is_ok());
}

fn a_recovered_file_may_be_in_the_store_already() {
    let mut mount = Mount::with_write_back();
    mount.write("new", OFlags::CREATE, NEW).expect("it is queued");
    mount.cluster.store.lock().spares_reads = true;
    mount.cluster.store.lock().plan = Some(Fault::CrashAfter(0));
    assert!(mount.sync().is_err() && mount.kernel.remount_if_lost());
    assert!(mount.stores("new", Some(NEW)));
    mount.call(Call::Unlink("new")).and_then(|_| mount.sync()).expect("the store works");
    assert!(mount.stores("new", None));
}

fn a_recovered_file_stays_out_of_another_store() {
    let mut mount = Mount::with_write_back();
    mount.write("new", OFlags::CREATE, NEW).expect("it is queued");
    mount.cluster.nodes[0].uri.set("memory://elsewhere");
    mount.crash();
    assert!(mount.call(Call::Cat("new")).is_err_and(|it| it.kind() == ErrorKind::NotFound));
    mount.cluster.wait(RETRY_TIME);
    assert!(mount.stores("new", None));
    assert_eq!(mount.kept(), [NEW.bytes()]);
}

fn a_recovered_file_is_kept_if_the_store_has_other_bytes() {
    let mut mount = Mount::with_write_through();
    mount.overwrite_in_outage("a");
    mount.cluster.store.set("a", Some(OTHER.bytes()));
    mount.crash();
    mount.cluster.wait(RETRY_TIME);
    assert!(mount.stores("a", Some(OTHER)));
    assert_eq!(mount.kept(), [NEW.bytes()]);
}

fn a_late_upload_brings_no_removed_file_back() {
    let mut mount = Mount::with_write_through();
    mount.overwrite_in_outage("a");
    mount.cluster.store.set("a", None);
    mount.cluster.wait(RETRY_TIME);
    assert!(mount.stores("a", None));
    assert_eq!(mount.kept(), [NEW.bytes()]);
}

fn a_late_upload_replaces_no_other_file_of_equal_content() {
    // Only the mounts of a cluster give their files an identity.
    let mut mount = Mount::start(SETTINGS);
    mount.write("new", OFlags::CREATE, OLD).expect("the store works");
    mount.overwrite_in_outage("new");
    mount.cluster.store.set("new", Some(OLD.bytes()));
    mount.cluster.wait(RETRY_TIME);
    assert!(mount.stores("new", Some(OLD)));
    assert_eq!(mount.kept(), [NEW.bytes()]);
}

impl Mount {
    fn with_write_through() -> Self {
        Self::start(Settings { nodes: 1, ..SETTINGS })
    }

    fn with_write_back() -> Self {
        Self::start(Settings { nodes: 1, ..SETTINGS.with_write_back() })
    }

    fn start(settings: Settings) -> Self {
        let cluster = Cluster::start(settings);
        cluster.nodes[0].keeps_mount.set(false);
        for name in ["a", "b"] {
            cluster.store.set(name, Some(OLD.bytes()));
        }
        Self { kernel: Kernel::new(Rc::clone(&cluster.nodes[0])), cluster }
    }

    fn call(&mut self, call: Call) -> Result<Output> {
        self.cluster.clock.advance(Duration::from_millis(1));
        self.cluster.run(self.kernel.call(call))
    }

    fn write(&mut self, name: Name, flags: OFlags, content: Content) -> Result<Output> {
        self.call(Call::Open(0, name, OFlags::RDWR | flags))?;
        self.call(Call::Write(0, Some(0), content))?;
        self.call(Call::Close(0))
    }

    /// Leaves [`NEW`] pending. The outage ends before the next attempt.
    fn overwrite_in_outage(&mut self, name: Name) {
        self.cluster.store.lock().spares_reads = true;
        self.cluster.store.lock().plan = Some(Fault::Outage(0));
        assert!(self.write(name, OFlags::TRUNC, NEW).is_err());
        self.cluster.store.lock().plan = None;
    }

    fn sync(&mut self) -> Result<()> {
        self.cluster.run(self.kernel.sync_directory(""))
    }

    fn crash(&mut self) {
        self.cluster.nodes[0].crash();
        self.kernel.remount_if_lost();
    }

    fn stores(&self, name: Name, content: Option<Content>) -> bool {
        self.cluster.store.get(name).map(|(data, _)| data) == content.map(Content::bytes)
    }

    /// Returns the contents of the files that were set aside, in the order of their names.
    fn kept(&self) -> Vec<Vec<u8>> {
        let mut kept = list_kept(&self.cluster.nodes[0].staging);
        kept.sort_by_key(|it| it.origin.as_ref().map(|it| it.path.to_string()));
        kept.iter().map(|it| fs::read(&it.local_path).expect("it was listed")).collect()
    }
}
