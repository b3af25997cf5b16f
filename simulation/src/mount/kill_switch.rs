// SPDX-License-Identifier: Apache-2.0
//! Ends a server's process at an exact moment, from any thread.
//!
//! The process goes on until its server replaces it, but it no longer reaches the store or its
//! peers, and its successor gets the mount journal as it was at that moment.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::Ordering::SeqCst},
};

use larder_staging::mount_journal::MountJournal;
use rustix::fs::{MemfdFlags, SeekFrom, memfd_create, seek};

use crate::store::Connection;

#[derive(Debug, Default)]
pub(crate) struct KillSwitch(Mutex<State>);

#[derive(Debug, Default)]
enum State {
    #[default]
    Unused,
    Running(Arc<Connection>, MountJournal),
    Killed(JournalImage),
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct JournalImage {
    /// The bytes before the first hole.
    used: Vec<u8>,
    length: u64,
}

impl KillSwitch {
    /// Connects the switch to a new process.
    pub(crate) fn arm(&self, connection: &Arc<Connection>, journal: &MountJournal) {
        *self.lock() = State::Running(Arc::clone(connection), journal.clone());
    }

    pub(crate) fn kill(&self) {
        let mut state = self.lock();
        let State::Running(connection, journal) = &*state else { return };
        let image = JournalImage::of(journal).expect("the journal is readable");
        _ = connection.closed.set(());
        connection.wants_crash.store(true, SeqCst);
        *state = State::Killed(image);
    }

    pub(crate) fn has_killed(&self) -> bool {
        matches!(*self.lock(), State::Killed(_))
    }

    /// Returns the journal that the killed process has left.
    pub(crate) fn journal(&self) -> File {
        let image = match &*self.lock() {
            State::Killed(image) => image.clone(),
            State::Unused | State::Running(..) => panic!("no process was killed"),
        };
        image.to_file().expect("there is memory")
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl JournalImage {
    /// Other threads may be changing the journal, so it is read until two reads agree.
    fn of(journal: &MountJournal) -> io::Result<Self> {
        let file = journal.descriptor().expect("the journal is enabled").try_clone_to_owned()?;
        let file = File::from(file);
        let mut last = None;
        loop {
            let mut used = vec![0; seek(&file, SeekFrom::Hole(0))? as usize];
            file.read_exact_at(&mut used, 0)?;
            let image = Self { used, length: file.metadata()?.len() };
            if last.as_ref() == Some(&image) {
                return Ok(image);
            }
            last = Some(image);
        }
    }

    fn to_file(&self) -> io::Result<File> {
        let file = File::from(memfd_create("journal", MemfdFlags::CLOEXEC)?);
        file.write_all_at(&self.used, 0)?;
        file.set_len(self.length).map(|()| file)
    }
}
