# SPDX-License-Identifier: Apache-2.0
"""Compares the outcome of a command with those that the model allows."""

from typing import NamedTuple

from .model import ANYTHING, REMOVED, UNCHANGED
from .world import below, is_protected


class Violation(NamedTuple):
    rule: str
    detail: str


def judge(expected, before, after, code):
    """Yields the violations, lost content first."""
    for key, copy, states in expected.rescued:
        old, new, saved = before[key], after.get(key), after.get(copy)
        is_lost = new is None or new.data != old.data
        if is_lost and not (any(fits(it, None, saved) for it in states) and not saved.is_hidden):
            yield Violation("content is lost", f"{key!r} was {old}, and {copy!r} is {saved}")
    for key in sorted({*before, *after, *expected.allowed}):
        yield from judge_key(expected, key, before.get(key), after.get(key), code)
    for key in sorted(expected.pruned):
        if code == 0 and key in after and not below(after, key):
            yield Violation("an emptied directory remains", repr(key))
    if code == 0 and expected.must_fail:
        yield Violation("exit code 0 hides a failure", expected.must_fail[0])
    if code != 0 and expected.exit == "must succeed":
        yield Violation("the command fails without a reason", f"exit code {code}")


def judge_key(expected, key, old, new, code):
    if key.endswith("/"):
        if old != new and not any(
            key.startswith(it) or it.startswith(key) for it in expected.workspaces
        ):
            yield Violation("a directory outside the job changed", f"{key!r} is {new}")
        return
    if old is None and key.startswith(tuple(expected.open_ended)):
        return
    states = expected.allowed.get(key, [UNCHANGED])
    is_due = code == 0 or (expected.must_fail and key in expected.required)
    is_allowed = any(fits(it, old, new) for it in states + [UNCHANGED] * (not is_due))
    if is_allowed and not (code == 0 and new and new.is_hidden and not is_protected(key)):
        return
    if states == [UNCHANGED]:
        rule = "content is lost" if old else "an unexpected file appeared"
    else:
        rule = "a file should be gone" if REMOVED in states else "a copy is wrong or missing"
    wanted = " or ".join(map(str, states))
    yield Violation(rule, f"{key!r} was {old}, is {new}, should be {wanted}")


def fits(state, old, new):
    if isinstance(state, str):
        return {UNCHANGED: old == new, REMOVED: new is None, ANYTHING: True}[state]
    return (
        new is not None and (new.kind, new.data) == (state.kind, state.data)
        and state.mode in (None, new.mode) and state.mtime in (None, new.mtime)
    )


def judge_repetition(before, after):
    for key in sorted({*before, *after}):
        old, new = before.get(key), after.get(key)
        if not key.endswith("/") and (old != new or old.stamp != new.stamp):
            yield Violation("a repeated sync changes a file", f"{key!r} was {old}, is {new}")
