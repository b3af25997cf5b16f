// SPDX-License-Identifier: Apache-2.0
//! Walks through every reachable state, and checks what no transition may do.

use std::time::SystemTime;

use larder_core::{FileStatus, UnixMillis, Version};

use super::{Conflict, Creation, NewName, TargetEvent as On, TargetRecord, UploadTarget};
use crate::stat::StatFields;

fn status(version: &str) -> FileStatus {
    let version = Version::new(version);
    FileStatus { length: 1, version, modified: UnixMillis(0), attributes: None, execute_bits: 0 }
}

fn events() -> Vec<On> {
    let sent = StatFields { length: 1, permissions: 0o644, modified: SystemTime::UNIX_EPOCH };
    let names =
        [NewName::Unused, NewName::Replacing(None), NewName::Replacing(Some(Version::new("b")))];
    let mut events = vec![
        On::Reserved(Creation::Exclusive),
        On::Reserved(Creation::OpenOrCreate),
        On::Released,
        On::Named,
        On::Emptied,
        On::BuiltOn,
        On::Followed(None),
        On::Followed(Some(status("b"))),
        On::FoundOlder(Version::new("b")),
        On::Merged(status("b")),
        On::Renamed(NewName::Copied(status("b"))),
        On::Moved(None),
        On::Moved(Some(status("b"))),
        On::Sent(sent),
        On::Doubted,
        On::Withdrawn,
        On::InheritedChecked,
        On::DoubtResolved,
        On::Settled,
        On::Failed,
        On::Saved(status("a")),
    ];
    events.extend(names.clone().map(On::Renamed));
    events.extend(names.map(On::RenamedLocally));
    events.extend(
        [Conflict::NameTaken, Conflict::NameTakenEarly, Conflict::BaseChanged].map(On::Lost),
    );
    events
}

fn after_restart(target: &UploadTarget) -> UploadTarget {
    TargetRecord::from(target).into()
}

/// Calls `check` with the states before and after each transition.
fn for_each_transition(check: impl Fn(&UploadTarget, &On, &UploadTarget)) {
    let mut states = vec![UploadTarget::of_edit(status("a")), UploadTarget::recovered(None)];
    states.extend([None, Some(Creation::RandomName)].map(UploadTarget::new));
    let mut at = 0;
    while let Some(before) = states.get(at).cloned() {
        for event in events() {
            let mut after = before.clone();
            after.apply(event.clone());
            check(&before, &event, &after);
            for next in [after_restart(&after), after] {
                states.extend(Some(next).filter(|it| !states.contains(it)));
            }
        }
        at += 1;
    }
}

fn is_rename(event: &On) -> bool {
    matches!(event, On::Renamed(_) | On::RenamedLocally(_) | On::Released)
}

#[test]
fn only_a_truncation_or_a_rename_lets_a_draft_replace_any_version() {
    let replaces_any = |it: &UploadTarget| it.may_replace() && it.began_empty();
    for_each_transition(|before, event, after| {
        let is_truncation = matches!(event, On::Emptied) && before.may_replace();
        let is_allowed = replaces_any(before) || is_truncation || is_rename(event);
        assert!(is_allowed || !replaces_any(after), "{before:?} {event:?}");
    });
}

#[test]
fn only_a_rename_lets_a_draft_that_has_lost_be_uploaded() {
    for_each_transition(|before, event, after| {
        if before.conflict().is_some() && !is_rename(event) {
            assert_eq!(after.conflict(), before.conflict(), "{event:?}");
        }
    });
}

#[test]
fn a_draft_stays_late_until_it_is_saved_or_emptied() {
    for_each_transition(|before, event, after| {
        let ends = matches!(event, On::Saved(_) | On::Emptied);
        let is_late = (before.is_late() && !ends) || matches!(event, On::Failed);
        assert_eq!(after.is_late(), is_late, "{before:?} {event:?}");
    });
}

#[test]
fn a_doubt_ends_only_with_an_answer_of_the_store_or_another_name() {
    for_each_transition(|before, event, after| {
        let is_answer = matches!(event, On::Saved(_) | On::Settled | On::DoubtResolved);
        let is_move = is_rename(event) || matches!(event, On::Moved(Some(_)));
        let may_end = !before.is_in_doubt() || is_answer || is_move;
        assert!(may_end || after.is_in_doubt(), "{before:?} {event:?}");
    });
}

#[test]
fn a_restart_keeps_what_a_draft_may_replace_and_doubts_its_last_upload() {
    for_each_transition(|_, _, target| {
        let restored = after_restart(target);
        assert_eq!(restored.replaces, target.replaces);
        assert_eq!(restored.is_late(), target.is_late());
        assert_eq!(restored.is_in_doubt(), target.is_in_doubt() || target.attempt().is_some());
    });
}

#[test]
fn a_draft_that_was_late_or_is_relied_on_replaces_only_its_base() {
    for_each_transition(|before, event, after| {
        let is_late_save = before.is_late() && matches!(event, On::Saved(_));
        if is_late_save || matches!(event, On::BuiltOn) {
            assert!(!(after.may_replace() && after.began_empty()), "{before:?} {event:?}");
        }
    });
}
