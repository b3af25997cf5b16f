// SPDX-License-Identifier: Apache-2.0
//! An [`UploadTarget`] as the mount journal holds it.

use larder_core::{FileStatus, Version};

use super::state::{Base, Conflict, Creation, LastUpload, Replaces, UploadTarget};
use crate::{journal_field, stat::StatFields};

/// The fields of a draft's journal record that make up its target.
#[derive(Debug)]
pub(crate) struct TargetRecord {
    pub(crate) name: NameRule,
    pub(crate) stored: Option<FileStatus>,
    pub(crate) replaces: Option<Version>,
    /// Of the uploads whose outcome is unknown, the record has only one.
    pub(crate) attempt: Option<StatFields>,
    pub(crate) is_in_doubt: bool,
    pub(crate) is_late: bool,
    pub(crate) began_empty: bool,
}

/// Whether the draft's name may be in use, must be unused, or was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NameRule {
    MayExist,
    Exclusive,
    RandomName,
    OpenOrCreate,
    Taken,
    TakenEarly,
    BaseChanged,
}

journal_field!(
    enum NameRule {
        MayExist = 0,
        Exclusive = 1,
        RandomName = 2,
        OpenOrCreate = 3,
        Taken = 4,
        TakenEarly = 5,
        BaseChanged = 6,
    }
);

impl From<&UploadTarget> for TargetRecord {
    fn from(target: &UploadTarget) -> Self {
        let name = match target.replaces {
            Replaces::Anything(_) | Replaces::OnlyBase(_) => NameRule::MayExist,
            Replaces::Nothing(Creation::Exclusive) => NameRule::Exclusive,
            Replaces::Nothing(Creation::RandomName) => NameRule::RandomName,
            Replaces::Nothing(Creation::OpenOrCreate) => NameRule::OpenOrCreate,
            Replaces::Lost(_, Conflict::NameTaken) => NameRule::Taken,
            Replaces::Lost(_, Conflict::NameTakenEarly) => NameRule::TakenEarly,
            Replaces::Lost(_, Conflict::BaseChanged) => NameRule::BaseChanged,
        };
        Self {
            name,
            stored: target.stored().cloned(),
            replaces: target.base().filter(|_| target.has_foreign_base()).cloned(),
            attempt: target.inherited_attempt().or(target.own_attempt()),
            is_in_doubt: target.is_in_doubt(),
            is_late: target.is_late,
            began_empty: target.began_empty(),
        }
    }
}

impl From<TargetRecord> for UploadTarget {
    fn from(record: TargetRecord) -> Self {
        let base = match record.stored {
            None => Base::from(record.replaces),
            stored => Base::from(stored),
        };
        // A new file has no base, so an object at its name can only be a doubt.
        let has_base = base != Base::Unused;
        let replaces = match record.name {
            NameRule::MayExist if record.began_empty => Replaces::Anything(base),
            NameRule::MayExist => Replaces::OnlyBase(base),
            NameRule::Exclusive => Replaces::Nothing(Creation::Exclusive),
            NameRule::RandomName => Replaces::Nothing(Creation::RandomName),
            NameRule::OpenOrCreate => Replaces::Nothing(Creation::OpenOrCreate),
            NameRule::Taken => Replaces::Lost(base, Conflict::NameTaken),
            NameRule::TakenEarly => Replaces::Lost(base, Conflict::NameTakenEarly),
            NameRule::BaseChanged => Replaces::Lost(base, Conflict::BaseChanged),
        };
        let is_in_doubt =
            record.is_in_doubt || (has_base && matches!(replaces, Replaces::Nothing(_)));
        let last_upload = match record.attempt {
            Some(earlier) => LastUpload::Inherited { earlier, own: None },
            None if is_in_doubt => LastUpload::InDoubt(None),
            None => LastUpload::None,
        };
        Self { replaces, last_upload, is_late: record.is_late }
    }
}
