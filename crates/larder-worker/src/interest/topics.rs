// SPDX-License-Identifier: Apache-2.0
//! The topics that a cached answer needs, and those that a change touches.

use std::{collections::BTreeSet, time::Duration};

use larder_core::{Key, MountName, path::directories, table_layout::has_uuid};
use larder_protocol::wire::{
    interest::{Topic, TopicKind},
    message::{ListPage, ListRequest},
};

use crate::{
    listing_cache::PLAN_LIFETIME,
    mount::{Mount, WRITE_ONCE_AGE_MAX},
};

/// The lifetime of metadata on an immutable mount.
const FOREVER: Duration = Duration::from_secs(100 * 365 * 86_400);

/// An interest that an answer needs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Need<'a> {
    pub(super) mount: &'a Mount,
    pub(super) kind: TopicKind,
    pub(super) name: &'a str,
    /// For how long the answer may be used.
    pub(super) lifetime: Duration,
}

/// The topics whose holders must be told of something.
#[derive(Debug, Default)]
pub(crate) struct Touched {
    /// The topics of files and of their own directories.
    pub(super) near: BTreeSet<Topic>,
    /// The topics of the directories above those.
    pub(super) above: BTreeSet<Topic>,
    /// How long ago they changed; `None` if the holders are only asked something.
    pub(super) changed: Option<Duration>,
}

impl<'a> Need<'a> {
    /// A file that was read. One interest serves its whole directory.
    pub(crate) fn file(mount: &'a Mount, key: &'a Key) -> Self {
        let lifetime = lifetime_of(mount, has_uuid(key.as_str()));
        Self { mount, kind: TopicKind::Directory, name: key.name(), lifetime }
    }

    /// A file that this node has written. Writers of one directory need not hear of each other.
    pub(crate) fn written_file(mount: &'a Mount, key: &'a Key) -> Self {
        Self { kind: TopicKind::File, ..Self::file(mount, key) }
    }

    /// A negative entry, or the names that a listing lacks.
    pub(crate) fn absences(mount: &'a Mount) -> Self {
        Self { mount, kind: TopicKind::Absences, name: "", lifetime: lifetime_of(mount, false) }
    }

    /// Everything that is cached of a mount.
    pub(crate) fn mount(mount: &'a Mount) -> Self {
        Self { kind: TopicKind::Tree, ..Self::absences(mount) }
    }

    /// The files of a listing page, its common prefixes, and the names that it lacks.
    pub(crate) fn page(mount: &'a Mount, request: &'a ListRequest, page: &ListPage) -> [Self; 3] {
        let mut lifetime =
            lifetime_of(mount, page.entries.iter().any(|it| has_uuid(it.key.as_str())));
        if mount.record.is_freshness_chosen {
            // The versions that it shows to a query planner are remembered for longer.
            lifetime += PLAN_LIFETIME;
        }
        let kinds = match request.delimiter.as_deref() {
            Some("/") => [TopicKind::Directory, TopicKind::Subdirectories],
            _ => [TopicKind::Tree; 2],
        };
        let [files, prefixes] =
            kinds.map(|kind| Self { mount, kind, name: &request.prefix, lifetime });
        [files, prefixes, Self::absences(mount)]
    }

    pub(super) fn topic(self) -> Topic {
        Topic::new(&self.mount.record.name, self.kind, self.name)
    }

    /// Returns the topics that would do, the narrowest first.
    pub(super) fn topics(self) -> impl Iterator<Item = Topic> {
        let directory = (self.kind == TopicKind::File).then_some((TopicKind::Directory, self.name));
        let trees = directories(self.name).filter(move |_| self.kind != TopicKind::Absences);
        let all = [(self.kind, self.name)].into_iter().chain(directory);
        all.chain(trees.map(|name| (TopicKind::Tree, name)))
            .map(move |(kind, name)| Topic::new(&self.mount.record.name, kind, name))
    }
}

impl Touched {
    /// The topics of files that have just changed.
    pub(crate) fn by_change<'a>(mount: &Mount, keys: impl Iterator<Item = &'a Key>) -> Self {
        Self { changed: Some(Duration::ZERO), ..Self::by_question(mount, keys) }
    }

    /// The topics of files about which their holders are asked something.
    pub(crate) fn by_question<'a>(mount: &Mount, keys: impl Iterator<Item = &'a Key>) -> Self {
        let mut touched = Self::default();
        let topic = topic_of(&mount.record.name);
        for name in keys.map(Key::name) {
            touched.near.insert(topic(TopicKind::File, name));
            if touched.near.insert(topic(TopicKind::Directory, name)) {
                touched.near.insert(topic(TopicKind::Tree, name));
                let kinds = [TopicKind::Tree, TopicKind::Subdirectories];
                let above = directories(name).skip(1);
                touched.above.extend(above.flat_map(|name| kinds.map(|kind| topic(kind, name))));
            }
        }
        touched
    }

    /// The topic of a watermark that has risen to `age` ago.
    pub(crate) fn by_watermark(mount: &Mount, age: Duration) -> Self {
        let near = BTreeSet::from([Need::absences(mount).topic()]);
        Self { near, above: BTreeSet::new(), changed: Some(age) }
    }
}

/// Returns whether any metadata may be used for longer on `mount` than on `other`.
pub(crate) fn outlasts(mount: &Mount, other: &Mount) -> bool {
    [false, true].into_iter().any(|it| lifetime_of(mount, it) > lifetime_of(other, it))
}

fn lifetime_of(mount: &Mount, may_be_write_once: bool) -> Duration {
    let record = &mount.record;
    let (age, grace) = mount.longest_freshness();
    let extends = may_be_write_once && !record.is_freshness_chosen && !age.is_zero();
    let age = if extends { age.max(WRITE_ONCE_AGE_MAX) } else { age };
    age.saturating_add(grace).min(FOREVER)
}

fn topic_of(mount: &MountName) -> impl Fn(TopicKind, &str) -> Topic {
    move |kind, name| Topic::new(mount, kind, name)
}
