# SPDX-License-Identifier: Apache-2.0
"""The outcomes that docs/jobs.md, snapshots.md and behaviour.md allow for a command.

The model starts from the observed state before each command, so it needs to predict one step only.
Where the manual leaves a choice, it allows every outcome that loses nothing.
"""

from dataclasses import dataclass, field, replace

from .patterns import MAYBE, NO, YES, is_copied, is_named, is_removed, resembles
from .sources import read_source
from .world import (
    DIRECTORY,
    FILE,
    LINK,
    SNAPSHOTS,
    Entry,
    ancestors,
    below,
    conflicts,
    files_below,
    is_protected,
)

UNCHANGED, REMOVED, ANYTHING = "unchanged", "removed", "anything"


@dataclass
class Expectation:
    # Reasons why the command must fail, or may. Without any, it must succeed.
    must_fail: list = field(default_factory=list)
    may_fail: list = field(default_factory=list)
    # The states that a key may have after exit code 0. After another code it may also be
    # unchanged. All other keys are unchanged. A mode or date of None stands for any.
    allowed: dict = field(default_factory=dict)
    # Copies that have to be made even if other files fail.
    required: set = field(default_factory=set)
    # (key, copy, states): if `key` has lost its content, `copy` is in one of these states.
    rescued: list = field(default_factory=list)
    # Directories may come and go below these keys.
    workspaces: list = field(default_factory=list)
    # Any new file may appear below these keys.
    open_ended: list = field(default_factory=list)
    # These directories must not remain if the command has emptied them.
    pruned: list = field(default_factory=list)

    @property
    def exit(self):
        return "must fail" if self.must_fail else "may fail" if self.may_fail else "must succeed"


@dataclass
class Memory:
    """What earlier commands of a history have left in Larder."""

    # The world at the time of each snapshot, by its name.
    snapshots: dict = field(default_factory=dict)
    # The (source, destination) keys that the ledger may know.
    ledger: set = field(default_factory=set)


def expect(world, layout, memory, command):
    if command.verb == "snapshot":
        expected = expect_snapshot(world, layout, memory, command)
    elif command.verb == "rm":
        expected = expect_removal(world, command)
    elif command.verb != "restore" and command.source.overlaps(command.destination):
        expected = expect_overlap(world, layout, memory, command)
    else:
        expected = Transfer(world, layout, memory, command).expect()
    if command.dry_run:
        return Expectation(may_fail=expected.must_fail + expected.may_fail)
    return expected


def expect_snapshot(world, layout, memory, command):
    source = read_source(world, layout, command.source, follows_links=True)
    memory.snapshots[command.snapshot] = world
    folder = f"{command.source.store}/{SNAPSHOTS}/"
    expected = Expectation(workspaces=[folder], open_ended=[folder])
    if source.unreadable or source.loops or not source.files:
        expected.may_fail.append("a link can't be followed, or there is no file")
    return expected


def expect_overlap(world, layout, memory, command):
    """Nothing changes, except that `mv` may move a directory up if no file lands in its source."""
    source, destination = command.source.key, command.destination.key
    names = [it for it in files_below(world, max(source, destination)) if not is_protected(it)]
    reasons = ["the places overlap"]
    moves_up = command.verb == "mv" and len(destination) < len(source)
    if moves_up and not any((destination + it).startswith(source) for it in names):
        expected = Transfer(world, layout, memory, command).expect()
        return replace(expected, must_fail=[], may_fail=reasons)
    is_harmless = not names or (command.verb == "sync" and source == destination)
    return Expectation(may_fail=reasons) if is_harmless else Expectation(must_fail=reasons)


def expect_removal(world, command):
    root = command.source.key
    expected = Expectation(workspaces=[root])
    for name, entry in files_below(world, root).items():
        taken = NO if is_protected(name) else is_removed(command, name, entry)
        if taken != NO:
            expected.allowed[root + name] = [REMOVED] + [UNCHANGED] * (taken == MAYBE)
    if all(map(is_protected, files_below(world, root))):
        expected.may_fail.append("there is nothing to remove")
    return expected


class Transfer:
    """`sync`, `cp`, `mv` and `restore`."""

    def __init__(self, world, layout, memory, command):
        self.world, self.layout, self.memory, self.command = world, layout, memory, command
        self.is_restore = command.verb == "restore"
        self.to = command.destination.key
        self.existing = files_below(world, self.to)
        self.expected = Expectation(workspaces=[self.to])
        if self.is_restore:
            past = memory.snapshots[command.snapshot]
            self.source = read_source(past, layout, command.destination, follows_links=True)
        else:
            self.source = read_source(world, layout, command.source, not command.keeps_links)
        self.taken = {
            name: taken for name in self.source.files if (taken := self.is_taken(name)) != NO
        }

    def expect(self):
        if not self.source.files or (self.command.delete and YES not in self.taken.values()):
            self.expected.may_fail.append("there is nothing to copy")
        self.check_unreadable_names()
        extra = self.delete_extra_files() if self.command.delete else {}
        for name, taken in self.taken.items():
            self.copy(name, taken)
        if self.command.destination.store not in self.layout.flat:
            self.check_types(extra)
        if self.command.verb == "mv":
            self.remove_sources()
        if self.command.backup:
            self.back_up()
        if self.is_restore:
            self.keep_links()
        self.allow_for_entangled_links()
        return self.expected

    def is_taken(self, name):
        entry = self.source.files[name]
        taken = is_copied(self.command, name, entry)
        if taken != NO and is_protected(name):
            self.expected.may_fail.append(f"{name!r} belongs to a snapshot")
            return NO if name in self.existing else MAYBE
        if self.command.verb == "mv" and is_removed(self.command, name, entry) != YES:
            return min(taken, MAYBE)
        return taken

    def fail(self, certainty, reason):
        if certainty != NO:
            reasons = self.expected.must_fail if certainty == YES else self.expected.may_fail
            reasons.append(reason)

    def check_unreadable_names(self):
        command = self.command
        for name in self.source.unreadable:
            certainty = YES if is_named(command, name) else NO
            if certainty == NO and is_named(replace(command, include=()), name):
                # It may stand for a directory with included files.
                certainty = MAYBE
            if self.is_restore or command.has_size_filter or any(
                resembles(pattern, name, command) for pattern in command.exclude
            ):
                certainty = min(certainty, MAYBE)
            self.fail(certainty, f"the link {name!r} can't be followed")

    def copy(self, name, taken):
        new, old = self.source.files[name], self.existing.get(name)
        states = self.copies_of(new, old) + [UNCHANGED] * (taken == MAYBE)
        if not self.is_restore:
            source, destination = self.command.source, self.command.destination
            pair = (source.key + name, self.to + name)
            # The version of an object is its MD5 sum, which does not cover its mode.
            by_sum = source.is_bucket and destination.is_bucket
            by_ledger = (source.is_bucket or destination.is_bucket) and pair in self.memory.ledger
            # An object without a mode is copied again only for an executable.
            is_executable = (new.mode or 0) & 0o100
            by_default = old and (old.kind, old.mode) == (FILE, None) and not is_executable
            if old and old.data == new.data and (by_sum or by_ledger or by_default):
                states.append(UNCHANGED)
            self.memory.ledger.add(pair)
        self.expected.allowed[self.to + name] = states
        others = [*self.taken, *self.source.directories, *below(self.world, self.to)]
        is_contested = conflicts(name, others) or (old and self.command.backup)
        if not (is_contested or is_protected(name)):
            self.expected.required.add(self.to + name)

    def copies_of(self, new, old):
        is_bucket = self.command.destination.is_bucket
        if new.kind == LINK:
            stays_link = is_bucket or self.command.keeps_links
            return [Entry(LINK if stays_link else FILE, new.data)]
        if self.is_restore:
            return [new]
        is_rewritten = old is None or old.data != new.data
        copy = Entry(FILE, new.data, new.mode, new.mtime if is_rewritten else None)
        if is_bucket or old is None or old.kind != FILE or new.mode is None:
            return [copy]
        # A replacement gives no rights to users who could not read the old file.
        readers = 0o700 | (0o070 if old.mode & 0o040 else 0) | (0o007 if old.mode & 0o004 else 0)
        return [replace(copy, mode=new.mode & readers)]

    def delete_extra_files(self):
        """Returns how surely each file that only the destination has is removed."""
        unlisted = [] if self.is_restore else self.source.unreadable
        extra = {
            name: is_removed(self.command, name, entry)
            for name, entry in self.existing.items()
            if name not in self.source.files and not is_protected(name)
            and not any(it in unlisted for it in [name, *ancestors(name)])
        }
        extra = {name: taken for name, taken in extra.items() if taken != NO}
        within_limit = self.is_within_limit(extra)
        self.fail(YES - within_limit, "--max-delete is exceeded")
        if self.expected.must_fail or not (self.source.files or self.source.loops):
            return {}
        certainty = YES if YES in self.taken.values() else MAYBE
        for name, taken in extra.items():
            is_sure = min(taken, certainty) == YES
            self.expected.allowed[self.to + name] = [REMOVED] + [UNCHANGED] * (not is_sure)
        if self.command.destination.is_local and not self.command.has_filters:
            folders = {it for name in extra for it in ancestors(name)}
            self.expected.pruned += [
                f"{self.to}{it}/" for it in folders if f"{it}/" not in self.source.directories
            ]
        return {name: min(taken, certainty, within_limit) for name, taken in extra.items()}

    def is_within_limit(self, extra):
        """The manual does not say whether folders, excluded files and new copies count."""
        if self.is_restore or self.command.max_delete == "100%":
            return YES
        entries = below(self.world, self.to)
        folders = [
            name for name, entry in entries.items()
            if entry.kind == DIRECTORY and not any(it != name and it.startswith(name)
                                                   for it in entries)
        ]
        fewest, most = list(extra.values()).count(YES), len(extra) + len(folders)
        most += self.command.destination.is_bucket * (len(entries) - len(self.existing) + 1)
        limit = self.command.max_delete or "50%"
        if limit.endswith("files"):
            low = high = int(limit.removesuffix("files"))
        else:
            share = int(limit.removesuffix("%")) / 100
            low = share * (fewest + sum(self.taken.get(it) == YES for it in self.existing))
            high = share * (len({*entries, *self.taken, *self.source.directories}) + 1)
        if self.source.loops:
            return MAYBE
        return YES if most <= low else NO if fewest > high else MAYBE

    def check_types(self, extra):
        """The destination can't hold a file and a directory of one name."""
        destination = self.command.destination
        entries = below(self.world, self.to)
        for name, taken in self.taken.items():
            for other in conflicts(name, self.taken):
                self.fail(min(taken, self.taken[other]), f"the source has {name!r} and {other!r}")
            for other in conflicts(name, self.existing):
                stays = YES - extra.get(other, NO)
                if self.is_restore and (other in extra or self.existing[other].kind == LINK):
                    stays = MAYBE
                # Snapshots are listed from their own folder, which a file above it does not hide.
                if destination.is_bucket and is_protected(other):
                    stays = MAYBE
                self.fail(min(taken, stays), f"{other!r} is in the way of {name!r}")
            folders = [it for it in entries if it.startswith(f"{name}/") and it.endswith("/")]
            is_cleared = self.command.delete and not (self.command.has_filters or self.is_restore)
            is_cleared = is_cleared and not any(map(is_protected, folders))
            is_replaced = folders == [f"{name}/"] and not destination.is_bucket
            if folders and not (is_replaced or is_cleared):
                self.fail(MAYBE, f"an empty directory is in the way of {name!r}")
        for name in self.source.directories:
            for other in ancestors(name):
                if other in self.taken or (other in self.existing and extra.get(other) != YES):
                    self.fail(MAYBE, f"{other!r} is in the way of a directory")

    def remove_sources(self):
        command, root = self.command, self.command.source.key
        self.expected.workspaces.append(root)
        if command.source.is_local and not command.has_filters:
            folders = {it for name in files_below(self.world, root) for it in ancestors(name)}
            self.expected.pruned += [f"{root}{it}/" for it in folders]
        for name, entry in files_below(self.world, root).items():
            if is_protected(name) or name in self.source.unreadable:
                continue
            carried = [it for it, carrier in self.source.carriers.items() if carrier == name]
            removed = [is_removed(command, it, self.source.files[it]) for it in carried]
            if carried == [name]:
                certainty = removed[0]
            else:
                # A link to a directory. Its target stays, so either outcome is safe.
                is_whole = carried and not command.has_filters
                certainty = YES if is_whole and not any(map(is_protected, carried)) else MAYBE
                self.fail(YES - certainty, f"not everything behind the link {name!r} moves")
            if certainty == NO:
                continue
            self.expected.allowed[root + name] = [REMOVED] + [UNCHANGED] * (certainty == MAYBE)
            for it in carried:
                if self.taken.get(it) == YES or entry.kind == FILE:
                    data = self.source.files[it].data
                    states = [Entry(FILE, data), Entry(LINK, data)]
                    self.expected.rescued.append((root + name, self.to + it, states))

    def back_up(self):
        backup = self.command.backup
        self.expected.workspaces.append(backup.key)
        names = [name for name in self.existing if self.to + name in self.expected.allowed]
        older = below(self.world, backup.key)
        for name in names:
            old = self.existing[name]
            states = [Entry(old.kind, old.data, None if name in older else old.mode)]
            if old.kind == LINK and self.command.destination.is_bucket:
                states.append(Entry(FILE, old.data))
            self.expected.allowed[backup.key + name] = [*states, UNCHANGED]
            if name in older:
                states = [*states, Entry(FILE, old.data), Entry(LINK, old.data)]
            self.expected.rescued.append((self.to + name, backup.key + name, states))
            if backup.store not in self.layout.flat and conflicts(name, [*names, *older]):
                self.fail(MAYBE, f"something is in the way of the backup of {name!r}")

    def keep_links(self):
        """A restore "changes nothing behind" a link, "and names it"."""
        if self.command.destination.is_bucket:
            return
        for link in (name for name, entry in self.existing.items() if entry.kind == LINK):
            self.fail(MAYBE, f"{link!r} is a link")
            for key, states in self.expected.allowed.items():
                if f"{key}/".startswith(f"{self.to}{link}/"):
                    states.append(UNCHANGED)

    def allow_for_entangled_links(self):
        """A source that contains itself, or reads what the job writes, has no defined content."""
        expected, source = self.expected, self.source
        written = tuple(it.key for it in (self.command.destination, self.command.backup) if it)
        reads_output = not self.is_restore and (
            any(f"{it}/".startswith(written) for it in source.visited)
            or any(key.startswith(tuple(source.entered)) for key in written)
        )
        if not (source.loops or reads_output):
            return
        expected.may_fail += [*expected.must_fail, "links form a loop or lead to the destination"]
        expected.must_fail, expected.pruned, expected.required = [], [], set()
        expected.open_ended += written
        own = {} if self.is_restore else files_below(self.world, self.command.source.key)
        links = {name for name, entry in own.items() if entry.kind == LINK} | set(source.loops)
        for name in {*self.existing, *self.taken}:
            if links.intersection([name, *ancestors(name)]) and not is_protected(name):
                expected.allowed[self.to + name] = [ANYTHING]
        for key in (self.command.source.key + name for name in links if name in own):
            expected.rescued = [it for it in expected.rescued if it[0] != key]
            if self.command.verb == "mv":
                expected.allowed[key] = [REMOVED, UNCHANGED]
