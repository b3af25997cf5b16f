// SPDX-License-Identifier: Apache-2.0
//! Compares the whole state of the mount and of the store with the model.

use std::fs;

use larder_core::PosixMetadata;
use larder_vfs::InodeKind;

use super::{Checked, RETRY_TIME, Run, brief};
use crate::{
    kernel::shown,
    model::{Node, TARGET},
    step::{Call, DESCRIPTORS, Name},
};

impl Run {
    /// Compares every name and descriptor, and checks that an inode stands for one file.
    pub(super) fn check_mount(&mut self) -> Checked {
        let mut inodes = Vec::new();
        for fd in
            (0..DESCRIPTORS).filter(|fd| self.model.descriptors[*fd].is_some()).collect::<Vec<_>>()
        {
            self.call(Call::Read(fd))?;
            let file = self.model.file_of(fd);
            let inode = self.kernel.descriptors[fd].map_or(0, |(inode, _)| inode);
            inodes.extend((!self.model.files[file].may_return).then_some((file, inode)));
        }
        for (name, node) in
            self.model.names.clone().into_iter().chain([(String::new(), Node::Directory)])
        {
            let name: Name = name.leak();
            self.call(if node == Node::Directory { Call::List(name) } else { Call::Cat(name) })?;
            let stat = self.find(name);
            if let (Node::File(file), Ok(stat)) = (node, &stat) {
                inodes.push((file, stat.inode));
            }
            self.compare(Call::Stat(name), &Ok(self.model.stat(node)), stat.map(|it| shown(&it)))?;
        }
        let is_one_to_one = inodes.iter().all(|(file, inode)| {
            inodes
                .iter()
                .all(|(other_file, other_inode)| (other_file == file) == (other_inode == inode))
        });
        match is_one_to_one {
            true => Ok(()),
            false => Err(format!("files and inodes do not correspond: {inodes:?}")),
        }
    }

    /// Checks that the store has every saved file, and none that was removed.
    pub(super) fn check_store(&self) -> Checked {
        for (name, node) in &self.model.names {
            let expected = match node {
                Node::File(file) if !self.model.files[*file].is_unsaved => {
                    &self.model.files[*file].data
                }
                Node::Symlink => TARGET,
                _ => continue,
            };
            let stored = self.cluster.store.get(name).map(|(data, _)| data);
            if stored.as_deref() != Some(expected) {
                return Err(format!(
                    "the store has {} at {name}, not {}",
                    brief(&stored),
                    brief(&expected)
                ));
            }
        }
        let is_extra = |key: &String| match key.strip_suffix('/') {
            Some(name) => self.model.names.get(name) != Some(&Node::Directory),
            None => self.model.names.get(key).is_none_or(|it| *it == Node::Directory),
        };
        self.cluster
            .store
            .keys()
            .into_iter()
            .find(is_extra)
            .map_or(Ok(()), |key| Err(format!("the store has {key}")))
    }

    /// Closes all files, and checks that a new mount shows the same and nothing stays staged.
    pub(super) fn finish(&mut self) -> Checked {
        self.cluster.note("the end".into());
        self.check_mount()?;
        self.close_all(|_| true)?;
        self.cluster.wait(RETRY_TIME);
        self.model.files.iter_mut().for_each(|file| file.is_unsaved = false);
        self.check_store()?;
        let times = self.directory_times();
        self.kernel.evict();
        let staged = fs::read_dir(&self.cluster.nodes[0].staging).into_iter().flatten().flatten();
        if let Some(file) =
            staged.map(|it| it.path()).find(|it| !it.to_string_lossy().ends_with("kept"))
        {
            return Err(format!("{} is left", file.display()));
        }
        self.cluster.note("a new mount".into());
        self.cluster.nodes[0].remount();
        self.check_mount()?;
        match self.directory_times() {
            later if later == times => Ok(()),
            later => Err(format!("the times of directories were {times:?}, and are {later:?}")),
        }
    }

    /// Returns the times of the directories whose marker has one.
    fn directory_times(&mut self) -> Vec<Option<std::time::SystemTime>> {
        let has_time = |key: &String| {
            let attributes = self.cluster.store.get(key).and_then(|(_, status)| status.attributes);
            attributes.is_some_and(|it| PosixMetadata::from_attributes(&it).modified.is_some())
        };
        let markers: Vec<_> = self
            .cluster
            .store
            .keys()
            .into_iter()
            .filter(|it| it.ends_with('/') && has_time(it))
            .collect();
        let found = markers.iter().map(|it| self.find(it.trim_end_matches('/')).ok());
        found
            .map(|it| it.filter(|it| it.kind == InodeKind::Directory).map(|it| it.modified))
            .collect()
    }
}
