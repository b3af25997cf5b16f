# SPDX-License-Identifier: Apache-2.0
"""Runs the history of one seed, and reduces a failure to a small example."""

import collections
import textwrap
import traceback
from dataclasses import dataclass, replace

from . import rsync
from .generator import Generator
from .model import Memory, expect
from .verdict import Violation, judge, judge_repetition
from .world import BUCKETS, Command, Edit, below, store_of

REPEAT_SHARE = 0.3


@dataclass
class Failure:
    seed: int
    rule: str
    report: str


class History:
    def __init__(self, seed, layout, places, driver):
        self.seed, self.layout, self.places, self.driver = seed, layout, places, driver
        self.generator = Generator(seed, layout)
        self.stores = self.generator.stores
        self.memory, self.log, self.counts = Memory(), [], collections.Counter()
        # The last command, and the world before it.
        self.command, self.before = None, {}

    def run(self, may_reduce):
        """Returns a `Failure`, or None."""
        try:
            violations = self.play()
        except Exception:
            violations = [Violation("the history broke off", traceback.format_exc())]
            may_reduce = False
        for name, place, _ in self.generator.snapshots:
            self.driver.remove_snapshot(name, place)
        self.places.clear(self.stores)
        if not violations:
            return None
        rule, lines = violations[0].rule, self.log
        lines += ["before the last command:", *listing(self.before), *described(violations)]
        if may_reduce and self.command.verb not in ("snapshot", "restore"):
            lines += self.reduce(rule)
        return Failure(self.seed, rule, "\n".join([f"=== seed {self.seed}: {rule}", *lines]))

    def play(self):
        world = self.edit(self.generator.initial_edits())
        for step in range(self.generator.length):
            if step and (edits := self.generator.later_edits(world)):
                world = self.edit(edits)
            self.command, self.before = self.generator.command(world, step), world
            repeats = self.generator.chance(REPEAT_SHARE)
            world, violations = self.step(world, self.command, repeats)
            if violations:
                return violations
            # A store's hidden keys would reappear at some later removal.
            if hidden := [Edit(key) for key, entry in world.items() if entry.is_hidden]:
                world = self.edit(hidden)
        return []

    def edit(self, edits):
        self.log += [f"  {edit}" for edit in edits]
        self.places.apply(edits)
        return self.places.observe(self.stores)

    def step(self, before, command, repeats):
        """Runs one command. Returns the world after it, and the violations."""
        expected = expect(before, self.layout, self.memory, command)
        by_rsync = None
        if rsync.is_comparable(command, expected):
            by_rsync = rsync.run(self.layout.root, before, command)
        code = self.execute(command, expected.exit)
        after = self.places.observe(self.stores, {*before, *expected.allowed})
        violations = list(judge(expected, before, after, code))
        if command.verb == "snapshot" and code != 0:
            self.generator.forget(command.snapshot)
        if by_rsync is not None and not violations:
            self.counts["compared with rsync"] += 1
            violations += rsync.compare(command, by_rsync, before, after)
        is_settled = expected.exit == "must succeed" and not command.dry_run
        if repeats and command.verb == "sync" and is_settled and not violations:
            self.counts["repeated to show that nothing is copied"] += 1
            if self.execute(command, "must succeed") != 0:
                violations.append(Violation("a repeated sync fails", "see its messages"))
            violations += judge_repetition(after, self.places.observe(self.stores))
        return after, violations

    def execute(self, command, prediction):
        self.log.append(f"$ {self.driver.describe(command)}")
        code, messages = self.driver.run(command)
        self.log.append(textwrap.indent(f"exit {code} ({prediction})\n{messages}".strip(), "  > "))
        self.counts[f"{command.verb}: {prediction}, exit {code}"] += 1
        return code

    def reduce(self, rule):
        """Replays the last command alone, with ever fewer files and options."""
        counts, self.counts = self.counts, collections.Counter()
        world, command = self.before, self.command
        lines = self.replay(world, command, rule)
        if lines:
            for name in ("backup", "include", "exclude", "min_size", "max_size", "checksum"):
                simpler = replace(command, **{name: getattr(Command, name)})
                if simpler != command and (shorter := self.replay(world, simpler, rule)):
                    command, lines = simpler, shorter
            for key in reversed(self.before):
                smaller = {it: entry for it, entry in world.items() if it != key}
                if not is_implied(world, key) and (shorter := self.replay(smaller, command, rule)):
                    world, lines = smaller, shorter
        self.counts = counts
        return ["--- reduced:", *lines] if lines else ["--- the last command alone does not fail"]

    def replay(self, world, command, rule):
        self.memory, self.log = Memory(), []
        self.places.apply(Edit(key, entry) for key, entry in world.items())
        before = self.places.observe(self.stores)
        _, violations = self.step(before, command, repeats=True)
        self.places.clear(self.stores)
        if violations and violations[0].rule == rule:
            return [*listing(before), *self.log, *described(violations)]
        return None


def listing(world):
    return [f"  {Edit(key, entry)}" for key, entry in world.items() if not is_implied(world, key)]


def is_implied(world, key):
    """Whether a key is the root of a store, or a directory of a file system with entries."""
    if not key.endswith("/") or store_of(key) in BUCKETS:
        return False
    return key.count("/") == 1 or bool(below(world, key))


def described(violations):
    return [f"! {it.rule}: {it.detail}" for it in violations]
