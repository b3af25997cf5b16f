# SPDX-License-Identifier: Apache-2.0
"""The checker of histories finds planted faults, so that no new excuse can blind it unnoticed."""

import dataclasses
import math
import random

import pytest
from support.histories import ABSENT, Event, Fault, History
from support.history_clients import NEVER_REMOVED, REWRITTEN
from support.model_histories import model_events

FRESHNESS_S = {"lake": 60, "quick": 2}
PLANTED = 200


def reasons(events, faults=()):
    history = History(FRESHNESS_S)
    history.events, history.faults = events, list(faults)
    return [reason for reason, _ in history.violations()]


def overlapping(event, events):
    return [it for it in events if it is not event and it.begin < event.end and event.begin < it.end]


def failed_rewrite(event, events):
    """Two rewrites at once may both create a file that was removed, and then one of them may fail."""
    rivals = ("DELETE", "unlink", "rename", "rewrite") if event.key == REWRITTEN else ()
    if event.name == "rewrite" and not any(it.name in rivals for it in overlapping(event, events)):
        return dataclasses.replace(event, error="ESTALE"), "ESTALE"


def is_undisturbed_read(event, events):
    return event.name == "read" and not any(it.name == "rewrite" for it in overlapping(event, events))


def failed_read(event, events):
    if is_undisturbed_read(event, events):
        return dataclasses.replace(event, saw=None, error="ESTALE"), "ESTALE"


def empty_read(event, events):
    if is_undisturbed_read(event, events):
        return dataclasses.replace(event, saw=0), "rule 1, a value that nobody wrote"


def stale_read(event, events):
    overwrites = [it for it in events if it.wrote and it.end < event.begin]
    if event.saw and overwrites:
        outdated = [it for it in overwrites if it.wrote != ABSENT and it.end < overwrites[-1].begin]
        if outdated:
            return dataclasses.replace(event, saw=outdated[-1].wrote), "rule 1, 2 or 5, stale"


@pytest.mark.parametrize("key", [REWRITTEN, NEVER_REMOVED])
def test_the_checker_accepts_the_histories_of_a_correct_store(key):
    assert [reasons(model_events(key, seed)) for seed in range(20)] == [[]] * 20


@pytest.mark.parametrize("key", [REWRITTEN, NEVER_REMOVED])
@pytest.mark.parametrize("plant", [failed_rewrite, failed_read, empty_read, stale_read])
def test_the_checker_finds_every_planted_fault(plant, key):
    missed = []
    for seed in range(PLANTED):
        events = model_events(key, seed)
        order = random.Random(seed).sample(range(len(events)), len(events))
        at, (faulty, reason) = next((at, planted) for at in order if (planted := plant(events[at], events)))
        if reason not in reasons([*events[:at], faulty, *events[at + 1:]]):
            missed.append(str(faulty))
    assert not missed, f"{len(missed)} of {PLANTED} were missed, such as {missed[0]}"


@pytest.mark.parametrize(("later", "expected"), [
    ([("GET", 4.6, 4.7, {"saw": 2})], []),
    ([("GET", 6, 7, {"saw": ABSENT})], []),
    ([("GET", 6, 7, {"saw": 2})], ["rule 1, a write that was refused"]),
    ([("PUT", 6, 7, {"wrote": 3}), ("GET", 24, 25, {"saw": 2})], ["rule 1, a write that was refused"]),
])
def test_the_checker_never_lets_a_refused_rewrite_return(later, expected):
    events = [Event(0, "rewrite", "lake/a", 4, 5, wrote=2, error="ESTALE"), Event(1, "DELETE", "lake/a", 4.5, 4.8, wrote=ABSENT)]
    events += [Event(2, name, "lake/a", begin, end, **fields) for name, begin, end, fields in later]
    assert reasons(events) == expected


@pytest.mark.parametrize(("failed", "expected"), [(10, []), (90, ["too many errors, 90 of 100 calls"])])
def test_the_checker_limits_the_share_of_allowed_errors(failed, expected):
    events = [Event(1, "DELETE", "lake/a", at, at + 0.5, wrote=ABSENT) for at in range(100)]
    events += [Event(0, "rewrite", "lake/a", at, at + 0.5, wrote=1 + at, error="ESTALE" if at < failed else None) for at in range(100)]
    assert reasons(events) == expected


@pytest.mark.parametrize(("crash", "expected"), [(1.5, []), (3, ["disconnected"])])
def test_the_checker_lets_only_a_crash_during_a_call_end_its_connection(crash, expected):
    events = [Event(0, "GET", "lake/a", 1, 2, error="disconnected")]
    assert reasons(events, [Fault("crash", (0,), crash, crash + 1)]) == expected


@pytest.mark.parametrize(("rule", "events"), [
    (None, [(0, 1, 2, {"wrote": 1}), (0, 3, 9, {"wrote": 2}), (0, 4, 5, {"saw": 2}), (1, 6, 7, {"saw": 1})]),
    ("rule 3", [(0, 1, 2, {"wrote": 1}), (0, 3, 9, {"wrote": 2}), (1, 4, 5, {"saw": 2}), (1, 6, 7, {"saw": 1})]),
    ("rule 1, 2", [(0, 1, 2, {"wrote": ABSENT}), (0, 3, 4, {"wrote": 2}), (1, 5, 6, {"saw": ABSENT})]),
    ("rule 1, a", [(1, 1, 2, {"saw": 1}), (0, 3, 4, {"wrote": 1})]),
    (None, [(0, 1, 2, {"wrote": 1}), (None, 3, 4, {"wrote": 2}), (0, 5, 6, {"saw": 1})]),
    ("rule 1, 2", [(0, 1, 2, {"wrote": 1}), (None, 3, 4, {"wrote": 2}), (0, 7, 8, {"saw": 1})]),
    ("rule 6", [(0, 1, 2, {"wrote": 1}), (None, 3, 4, {"wrote": 2}), (0, 5, 6, {"saw": 1, "is_precondition": True})]),
    ("503", [(1, 2, 9, {"error": "503"}), *((None, it, it, {"wrote": it}) for it in (1, 4, 5))]),
    (None, [(1, 2, 9, {"error": "503"}), *((None, it, it, {"wrote": it}) for it in (3, 4, 5))]),
    ("412", [(0, 1, 2, {"wrote": 1}), (1, 3, 4, {"error": "412"})]),
    (None, [(0, 1, 2, {"wrote": 1}), (1, 3, 4, {"wrote": 2}), (None, 5, 5, {"kept": [1, 2]})]),
    ("lost", [(0, 1, 2, {"wrote": 1}), (1, 3, 4, {"wrote": 2}), (None, 5, 5, {"kept": [1]})]),
    (None, [(0, 1, 2, {"wrote": 1}), (1, 3, math.inf, {"wrote": 2}), (None, 5, 5, {"kept": [1]})]),
    ("lost", [(0, 1, 2, {"wrote": 1}), (1, 3, math.inf, {"wrote": 2}), (None, 5, 5, {"kept": []})]),
    (None, [(0, 1, math.inf, {"wrote": 1}), (None, 5, 5, {"kept": []})]),
])
def test_the_checker_tells_right_histories_from_wrong_ones(rule, events):
    history = History(FRESHNESS_S)
    history.events = [Event(node, "GET", "quick/a", begin, end, **fields) for node, begin, end, fields in events]
    assert [reason[:len(rule or "")] for reason, _ in history.violations()] == ([rule] if rule else [])


@pytest.mark.parametrize(("writes", "is_allowed"), [
    ([(1, "rewrite", 1, 3), (1, "PUT", 3.1, 3.2)], True),
    ([(1, "rewrite", 1, 3)], False),
    ([(0, "rewrite", 1, 3), (1, "PUT", 3.1, 3.2)], False),
    ([(1, "rewrite", 0, 1), (1, "PUT", 2.1, 2.2), (1, "PUT", 3.1, 3.2)], False),
])
def test_the_checker_allows_a_stale_read_only_of_an_unsaved_file_that_is_replaced(writes, is_allowed):
    history = History(FRESHNESS_S)
    history.events = [Event(node, name, "lake/a", begin, end, wrote=1 + at) for at, (node, name, begin, end) in enumerate(writes)]
    history.events.append(Event(0, "read", "lake/a", 2, 4, error="ESTALE"))
    assert [reason for reason, _ in history.violations()] == ([] if is_allowed else ["ESTALE"])


@pytest.mark.parametrize(("write", "reader", "is_allowed"), [
    ((1, "rewrite", 3, 5), "read", True),
    ((1, "rewrite", 1, 3), "stat", True),
    ((1, "rewrite", 3, 5), "GET", False),
    ((1, "rewrite", 0, 1), "read", False),
    ((1, "PUT", 3, 5), "read", False),
])
def test_the_checker_allows_an_empty_file_only_on_a_mount_and_during_a_rewrite(write, reader, is_allowed):
    node, name, begin, end = write
    history = History(FRESHNESS_S)
    history.events = [Event(node, name, "lake/a", begin, end, wrote=1), Event(0, reader, "lake/a", 2, 4, saw=0)]
    assert bool(list(history.violations())) != is_allowed


@pytest.mark.parametrize(("rewrite", "later", "is_allowed"), [
    ({"end": 9}, "GET", True),
    ({"end": 9}, "stat", False),
    ({"end": 9, "error": "disconnected"}, "stat", True),
    ({"end": 9, "name": "PUT"}, "GET", False),
])
def test_the_checker_lets_an_unsaved_file_show_only_on_the_mount(rewrite, later, is_allowed):
    history = History(FRESHNESS_S)
    stored = Event(1, "PUT", "lake/a", 1, 2, wrote=1)
    unsaved = Event(**{"node": 1, "name": "rewrite", "key": "lake/a", "begin": 3, "wrote": 2} | rewrite)
    history.events = [stored, unsaved, Event(0, "stat", "lake/a", 4, 5, saw=2), Event(0, later, "lake/a", 6, 7, saw=1)]
    assert any(reason.startswith("rule 3") for reason, _ in history.violations()) != is_allowed


@pytest.mark.parametrize(("writes", "is_allowed"), [
    ([(1, "rename", 3, 6)], True),
    ([(0, "rename", 3, 6)], False),
    ([(1, "rewrite", 3, 6)], False),
    ([(2, "DELETE", 1, 2), (1, "rewrite", 3, 6)], True),
    ([(2, "DELETE", 1, 2), (2, "PUT", 2.1, 2.2), (1, "rewrite", 3, 6)], False),
    ([(2, "DELETE", 4.5, 4.6)], True),
    ([(2, "DELETE", 5.1, 5.2)], False),
    ([(2, "DELETE", 9, 9.1)], False),
])
def test_the_checker_lets_a_rewrite_fail_only_if_another_file_takes_its_name(writes, is_allowed):
    history = History(FRESHNESS_S)
    history.events = [Event(node, name, "lake/a", begin, end, wrote=ABSENT if name == "DELETE" else 1) for node, name, begin, end in writes]
    history.events.append(Event(0, "rewrite", "lake/a", 4, 5, wrote=2, error="ESTALE"))
    assert [reason for reason, _ in history.violations()] == ([] if is_allowed else ["ESTALE"])
