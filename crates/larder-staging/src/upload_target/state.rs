// SPDX-License-Identifier: Apache-2.0
//! The states of an [`UploadTarget`], and the table of their transitions.
//!
//! ```text
//!             Released                     BuiltOn, Merged
//! Nothing ────────────────► Anything ─────────────────────────► OnlyBase
//!  │  ▲                              ◄─────────────────────────  ▲  │
//!  │  │                                        Emptied           │  │
//!  └──┼──────────────────────── Named, Merged ───────────────────┘  │
//!     └──────────────────────── Reserved ───────────────────────────┘
//! ```
//!
//! Each of them can become `Lost`, which is not uploaded to that name. A late or queued upload
//! replaces only its base even in `Anything`, because its program may have been run again
//! elsewhere.

use std::mem::take;

use larder_client::write::Precondition;
use larder_core::{FileStatus, Version};

use crate::stat::StatFields;

/// What the upload of a draft may replace, and what is known of its last upload.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct UploadTarget {
    pub(super) replaces: Replaces,
    pub(super) last_upload: LastUpload,
    /// Whether a save has failed, or the process that staged the file has ended.
    pub(super) is_late: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Replaces {
    /// The name must be unused.
    Nothing(Creation),
    /// Its writer began with an empty file, so the last close wins.
    Anything(Base),
    /// It is an edit, and would undo the changes in any other version.
    OnlyBase(Base),
    /// Another writer has won.
    Lost(Base, Conflict),
}

/// What the store had at the draft's path when the draft last knew.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) enum Base {
    #[default]
    Unused,
    /// A version of which the draft has no bytes, such as the file that it was renamed over.
    Foreign(Version),
    Stored(FileStatus),
}

/// The last upload, unless it is known to have succeeded. The fields are what it has sent.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) enum LastUpload {
    #[default]
    None,
    /// It is running, or was refused.
    Sent(StatFields),
    /// The store may have another object than the base. A rename over a file causes that too.
    InDoubt(Option<StatFields>),
    /// A previous process was sending one, and the store has not been asked about it yet.
    Inherited { earlier: StatFields, own: Option<StatFields> },
}

/// Why the name of a new file must be unused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Creation {
    /// Its program has used `O_EXCL`.
    Exclusive,
    /// The same, and nobody else is likely to use the name.
    RandomName,
    /// Its program would have opened an existing file.
    OpenOrCreate,
}

/// How a draft has lost to another writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Conflict {
    /// That writer has created the name first.
    NameTaken,
    /// The same, before anything was written to the draft.
    NameTakenEarly,
    /// That writer has replaced or removed the base.
    BaseChanged,
}

/// What a rename has found or put at a draft's new name.
#[derive(Debug, Clone)]
pub enum NewName {
    /// Nothing, and the name must stay unused until the upload.
    Unused,
    /// The file that the draft replaces, if any.
    Replacing(Option<Version>),
    /// The copy of the draft's stored version.
    Copied(FileStatus),
}

/// What changes an [`UploadTarget`].
#[derive(Debug, Clone)]
pub(crate) enum TargetEvent {
    /// The name must be unused from now on.
    Reserved(Creation),
    /// The name no longer has to be unused.
    Released,
    /// The file was stored or queued under its name, so its creation is complete.
    Named,
    /// The file was truncated to zero.
    Emptied,
    /// A program or another node relies on what the store has.
    BuiltOn,
    /// The store has this version, or none, and replacing that loses nothing.
    Followed(Option<FileStatus>),
    /// The store has an older file, which the mount had not seen.
    FoundOlder(Version),
    /// The draft has all that this version has.
    Merged(FileStatus),
    /// It was renamed in the store.
    Renamed(NewName),
    /// It was renamed without a request.
    RenamedLocally(NewName),
    /// It has moved with its directory or on another node, and its new name has this version.
    Moved(Option<FileStatus>),
    /// An upload begins.
    Sent(StatFields),
    /// That upload may have reached the store.
    Doubted,
    /// The change that it has sent was taken back.
    Withdrawn,
    /// The store was asked about the upload of a previous process.
    InheritedChecked,
    /// The base is what the store has.
    DoubtResolved,
    /// Earlier uploads no longer matter.
    Settled,
    /// A save has failed, or was cut off.
    Failed,
    /// An upload has created this version.
    Saved(FileStatus),
    /// Another writer has won.
    Lost(Conflict),
}

impl UploadTarget {
    /// Returns the target of a new file. Without a `creation`, it replaces any file.
    pub(crate) fn new(creation: Option<Creation>) -> Self {
        let replaces = creation.map_or(Replaces::Anything(Base::Unused), Replaces::Nothing);
        Self { replaces, ..Self::default() }
    }

    /// Returns the target of an edit of `base`.
    pub(crate) fn of_edit(base: FileStatus) -> Self {
        Self { replaces: Replaces::OnlyBase(Base::Stored(base)), ..Self::default() }
    }

    /// Returns the target of a closed file that a previous process has left on the disk.
    pub(crate) fn recovered(base: Option<Version>) -> Self {
        let replaces = Replaces::OnlyBase(base.into());
        Self { replaces, last_upload: LastUpload::InDoubt(None), is_late: true }
    }

    /// Applies `event`. This is the only place where the state changes.
    pub(crate) fn apply(&mut self, event: TargetEvent) {
        self.last_upload = self.last_upload.after(&event, self.creation());
        let was_late = self.is_late;
        match event {
            TargetEvent::Failed => self.is_late = true,
            TargetEvent::Emptied | TargetEvent::Saved(_) => self.is_late = false,
            _ => {}
        }
        self.replaces = take(&mut self.replaces).after(event, was_late);
    }

    /// Returns why the name must be unused, if it must.
    pub(crate) fn creation(&self) -> Option<Creation> {
        match self.replaces {
            Replaces::Nothing(creation) => Some(creation),
            _ => None,
        }
    }

    /// Returns the precondition of a [creation](Self::creation).
    pub(crate) fn name_precondition(&self) -> Option<Precondition> {
        self.creation().map(|creation| match creation {
            Creation::Exclusive | Creation::OpenOrCreate => Precondition::Absent,
            Creation::RandomName => Precondition::Unique,
        })
    }

    /// Returns whether the draft's program would have opened a file that had existed.
    pub(crate) fn opens_existing(&self) -> bool {
        self.creation() == Some(Creation::OpenOrCreate)
    }

    /// Returns whether an upload may replace a file at all.
    pub(crate) fn may_replace(&self) -> bool {
        matches!(self.replaces, Replaces::Anything(_) | Replaces::OnlyBase(_))
    }

    /// Returns whether the draft's writer began with an empty file.
    pub(crate) fn began_empty(&self) -> bool {
        matches!(self.replaces, Replaces::Nothing(_) | Replaces::Anything(_))
    }

    pub(crate) fn conflict(&self) -> Option<Conflict> {
        match self.replaces {
            Replaces::Lost(_, conflict) => Some(conflict),
            _ => None,
        }
    }

    /// Returns the stored version of the draft's own file.
    pub(crate) fn stored(&self) -> Option<&FileStatus> {
        match self.replaces.base()? {
            Base::Stored(status) => Some(status),
            Base::Unused | Base::Foreign(_) => None,
        }
    }

    /// Like [`Self::stored`], unless an upload of the draft may have replaced that version.
    pub(crate) fn certainly_stored(&self) -> Option<&FileStatus> {
        self.stored().filter(|_| self.last_upload == LastUpload::None)
    }

    /// Returns the version that the draft replaces, or `None` if its name was unused.
    pub(crate) fn base(&self) -> Option<&Version> {
        match self.replaces.base()? {
            Base::Unused => None,
            Base::Foreign(version) => Some(version),
            Base::Stored(status) => Some(&status.version),
        }
    }

    /// Returns whether the base is another file than the draft's own.
    pub(crate) fn has_foreign_base(&self) -> bool {
        matches!(self.replaces.base(), Some(Base::Foreign(_)))
    }

    /// Returns whether the store has, or may have, an object at the draft's path.
    pub(crate) fn may_be_stored(&self) -> bool {
        self.stored().is_some() || self.is_in_doubt()
    }

    /// Returns whether the store may have another object than [`Self::stored`].
    pub(crate) fn is_in_doubt(&self) -> bool {
        matches!(self.last_upload, LastUpload::InDoubt(_) | LastUpload::Inherited { .. })
    }

    /// Returns what the last upload has sent, unless it is known to have succeeded.
    pub(crate) fn attempt(&self) -> Option<StatFields> {
        self.own_attempt().or(self.inherited_attempt())
    }

    /// Like [`Self::attempt`], for the uploads of this process.
    pub(crate) fn own_attempt(&self) -> Option<StatFields> {
        self.last_upload.own()
    }

    /// Returns what a previous process was sending, until the store has been asked about it.
    pub(crate) fn inherited_attempt(&self) -> Option<StatFields> {
        match self.last_upload {
            LastUpload::Inherited { earlier, .. } => Some(earlier),
            _ => None,
        }
    }

    /// Returns whether a save has failed, or the process that staged the file has ended.
    pub(crate) fn is_late(&self) -> bool {
        self.is_late
    }
}

impl Replaces {
    /// The table of transitions.
    fn after(self, event: TargetEvent, is_late: bool) -> Self {
        use Replaces::{Anything, Lost, Nothing, OnlyBase};
        use TargetEvent as On;
        match (self, event) {
            // Under another name, the conflict is gone.
            (_, On::Renamed(NewName::Unused) | On::RenamedLocally(NewName::Unused)) => {
                Nothing(Creation::Exclusive)
            }
            (_, On::RenamedLocally(name)) | (Nothing(_) | Lost(..), On::Renamed(name)) => {
                Anything(name.into())
            }
            (Nothing(_) | Lost(..), On::Released) => Anything(Base::Unused),

            // A draft that has lost can still be made to read the stored version.
            (Lost(_, conflict), On::Merged(found)) => Lost(Base::Stored(found), conflict),
            (Lost(base, conflict), _) => Lost(base, conflict),
            (state, On::Lost(conflict)) => {
                Lost(state.base().cloned().unwrap_or_default(), conflict)
            }

            (_, On::Reserved(creation)) => Nothing(creation),
            (_, On::Merged(found)) => OnlyBase(Base::Stored(found)),
            // A program that would not replace a file does not replace later versions either.
            (Nothing(_), On::Named) => OnlyBase(Base::Unused),
            (Nothing(_), On::Saved(own)) => OnlyBase(Base::Stored(own)),
            (Anything(_), On::Saved(own)) if is_late => OnlyBase(Base::Stored(own)),
            (Anything(base), On::BuiltOn) => OnlyBase(base),
            (OnlyBase(base), On::Emptied) => Anything(base),

            (state, On::Saved(own)) => state.with_base(Base::Stored(own)),
            (state, On::Followed(found) | On::Moved(found)) => state.with_base(found.into()),
            (state, On::FoundOlder(version)) => state.with_base(Base::Foreign(version)),
            (state, On::Renamed(name)) => state.with_base(name.into()),
            (state, _) => state,
        }
    }

    /// Gives another base to a state that has one.
    fn with_base(self, base: Base) -> Self {
        match self {
            Self::Nothing(_) => self,
            Self::Anything(_) => Self::Anything(base),
            Self::OnlyBase(_) => Self::OnlyBase(base),
            Self::Lost(_, conflict) => Self::Lost(base, conflict),
        }
    }

    fn base(&self) -> Option<&Base> {
        match self {
            Self::Nothing(_) => None,
            Self::Anything(base) | Self::OnlyBase(base) | Self::Lost(base, _) => Some(base),
        }
    }
}

impl LastUpload {
    fn after(self, event: &TargetEvent, creation: Option<Creation>) -> Self {
        use TargetEvent as On;
        match event {
            On::Sent(sent) => self.with_own(Some(*sent)),
            On::Withdrawn => self.with_own(None),
            On::Saved(_) | On::Settled => Self::None,
            On::InheritedChecked if matches!(self, Self::Inherited { .. }) => {
                Self::InDoubt(self.own())
            }
            // A new file that moves with its directory replaces nothing.
            On::Moved(None) if creation == Some(Creation::OpenOrCreate) => self,
            On::Moved(Some(_)) if creation.is_none() => self.resolved(),
            On::DoubtResolved
            | On::Renamed(NewName::Copied(_))
            | On::RenamedLocally(NewName::Unused | NewName::Replacing(None)) => self.resolved(),
            On::Doubted
            | On::FoundOlder(_)
            | On::Moved(_)
            | On::Renamed(_)
            | On::RenamedLocally(_) => self.doubted(),
            _ => self,
        }
    }

    fn own(self) -> Option<StatFields> {
        match self {
            Self::None => None,
            Self::Sent(sent) => Some(sent),
            Self::InDoubt(own) | Self::Inherited { own, .. } => own,
        }
    }

    fn with_own(self, own: Option<StatFields>) -> Self {
        match self {
            Self::None | Self::Sent(_) => own.map_or(Self::None, Self::Sent),
            Self::InDoubt(_) => Self::InDoubt(own),
            Self::Inherited { earlier, .. } => Self::Inherited { earlier, own },
        }
    }

    fn doubted(self) -> Self {
        match self {
            Self::Inherited { .. } => self,
            _ => Self::InDoubt(self.own()),
        }
    }

    fn resolved(self) -> Self {
        match self {
            Self::Inherited { earlier, own } => Self::Sent(own.unwrap_or(earlier)),
            _ => self.own().map_or(Self::None, Self::Sent),
        }
    }
}

impl Default for Replaces {
    fn default() -> Self {
        Self::OnlyBase(Base::Unused)
    }
}

impl From<Option<FileStatus>> for Base {
    fn from(stored: Option<FileStatus>) -> Self {
        stored.map_or(Self::Unused, Self::Stored)
    }
}

impl From<Option<Version>> for Base {
    fn from(replaced: Option<Version>) -> Self {
        replaced.map_or(Self::Unused, Self::Foreign)
    }
}

impl From<NewName> for Base {
    fn from(name: NewName) -> Self {
        match name {
            NewName::Unused => Self::Unused,
            NewName::Replacing(replaced) => replaced.into(),
            NewName::Copied(copy) => Self::Stored(copy),
        }
    }
}
