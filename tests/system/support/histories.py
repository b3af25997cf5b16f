# SPDX-License-Identifier: Apache-2.0
"""What clients have seen of a cluster, and its check against the rules in docs/concepts.md.

Each write has a value of its own, so an answer names the writes that can explain it: one, or for
a missing file any removal. The answer is right if one of them had begun, and was not yet known to
be overwritten. That is weaker than linearizability, as the rules are: while a write is in
progress, one node may show it and another not yet.

A file that is saved while its directory is renamed may end up under either name, so it is judged
only by what the store has in the end.
"""

import bisect
import collections
import dataclasses
import itertools
import math

ABSENT = "absent"
# The requests that read through the mount.
ON_MOUNT = ("stat", "read", "listdir", "follow", "append")
# How long after a partition a node may still be catching up.
CATCH_UP_S = 6
# How long after a freeze a node may take to tell its kernel.
WAKE_UP_S = 1.5
# How often a GET starts again because its object was overwritten before the first byte.
RESTARTS = 3
# The share of an operation's calls that may fail without a fault, although each error is allowed.
MAX_ERROR_SHARE = 0.15
# Fewer errors than this say nothing about their share.
MIN_ERRORS = 10


@dataclasses.dataclass
class Event:
    """A request for one file. `node` is `None` for a client that goes to the store directly."""

    node: int | None
    name: str
    key: str
    begin: float
    # When the call returned.
    end: float = math.inf
    wrote: object = None
    saw: object = None
    # Whether the store has judged what was seen.
    is_precondition: bool = False
    error: str | None = None
    # The values that the store has in the end, under this name and the one that it was renamed to.
    kept: list[int] | None = None

    @property
    def is_refused(self):
        """Whether this is a write that Larder has set aside, and so will never upload."""
        return self.wrote is not None and self.error == "ESTALE"

    @property
    def is_in_doubt(self):
        """Whether this is a failed write that may still take effect."""
        return self.wrote is not None and self.error is not None and not self.is_refused

    @property
    def latest_effect(self):
        return math.inf if self.is_in_doubt else self.end

    @property
    def acknowledged(self):
        return self.end if self.error is None else math.inf

    def __str__(self):
        fields = {"wrote": self.wrote, "saw": self.saw, "kept": self.kept, "error": self.error}
        outcome = ", ".join(f"{name} {it}" for name, it in fields.items() if it is not None)
        return f"{self.begin:.4f}..{self.end:.4f} n{self.node} {self.name} {self.key}: {outcome}"


@dataclasses.dataclass
class Fault:
    kind: str
    nodes: tuple
    begin: float
    end: float = math.inf


class History:
    def __init__(self, freshness):
        """`freshness` has the seconds of each mount, which is the first part of a key."""
        self.freshness, self.events, self.faults = freshness, [], []

    def violations(self):
        """Pairs of a reason and the event that has it."""
        by_key = collections.defaultdict(list)
        for event in sorted(self.events, key=lambda it: it.begin):
            by_key[event.key].append(event)
        for events in by_key.values():
            writes = [it for it in events if it.wrote is not None]
            yield from ((it.error, it) for it in events if it.error and not self.is_excused(it, writes))
            for node, reads in grouped((it for it in events if it.saw is not None), lambda it: it.node):
                yield from self.check_reads(node, reads, writes)
            for audit in (it for it in events if it.kept is not None):
                floor = Floor((it.acknowledged, it.begin) for it in writes).at(audit.begin)
                if floor > -math.inf and not any(it.wrote in audit.kept and it.latest_effect >= floor for it in writes):
                    yield "lost, an acknowledged write is under neither name", audit
        yield from self.check_error_shares()

    def check_error_shares(self):
        """The manual allows errors in races. An operation that fails in most of them is still broken."""
        calm = (it for it in self.events if not self.meets_fault(it))
        for _, calls in grouped(calm, lambda it: (it.name, it.key)):
            errors = [it for it in calls if it.error]
            if len(errors) >= MIN_ERRORS and len(errors) > MAX_ERROR_SHARE * len(calls):
                yield f"too many errors, {len(errors)} of {len(calls)} calls", errors[0]

    def check_reads(self, node, reads, writes):
        by_value = dict(grouped(writes, lambda it: it.wrote))
        # Each pair says: from this time on, writes that had ended before that time are outdated.
        acknowledged = Floor((it.acknowledged, it.begin) for it in writes)
        refused_until = {it.wrote: self.replaced_by(it, node, writes) for it in writes if it.is_refused}
        delivered = Floor((self.due(it, node), it.begin) for it in writes)
        sources = [[it for it in by_value.get(read.saw, []) if it.begin < read.end] for read in reads]
        shown = []
        for read, candidates in zip(reads, sources, strict=True):
            floor = (acknowledged if read.is_precondition else delivered).at(self.known_since(read))
            if self.known_since(read) > refused_until.get(read.saw, math.inf):
                yield "rule 1, a write that was refused", read
            elif current := [it for it in candidates if it.latest_effect >= floor]:
                shown.append((read, current))
            elif self.saw_truncation(read, writes):
                continue
            elif not candidates:
                yield "rule 1, a value that nobody wrote", read
            else:
                yield "rule 6, a cached precondition" if read.is_precondition else "rule 1, 2 or 5, stale", read
        for is_on_mount in (False, True):
            binding = [(read, current) for read, current in shown if self.binds(read, current, is_on_mount)]
            answered = Floor((read.end, min(it.begin for it in current)) for read, current in binding)
            for read, current in shown:
                if (read.name in ON_MOUNT) == is_on_mount and all(it.latest_effect < answered.at(read.begin) for it in current):
                    yield "rule 3, older than an earlier answer", read

    def replaced_by(self, refused, node, writes):
        """The time until which `node` may show a refused write.

        A new file is saved before another node removes or replaces it, so it can be in the store until then."""
        return max([refused.end, *(self.due(it, node) for it in name_takers(refused, writes))])

    def binds(self, read, sources, is_on_mount):
        """Whether a later answer, on the mount or over S3, must be as new as `read`, which `sources` explain.

        A mount also shows another node's unsaved rewrite. S3 does not, and the mount itself falls back
        to the stored file if the save fails or the writer's node does not answer."""
        unsaved = [it for it in sources if it.name == "rewrite" and read.name in ON_MOUNT and read.begin < it.latest_effect]
        return all(is_on_mount and it.error is None and not self.meets_fault(it) for it in unsaved)

    def meets_fault(self, event):
        return any(event.node in it.nodes and it.begin < event.end and event.begin < it.end + CATCH_UP_S for it in self.faults)

    def known_since(self, read):
        """The time whose state a read must show. The kernel answers some while its node does not run."""
        oldest = read.begin - self.freshness[read.key.partition("/")[0]]
        stops = [it.begin for it in self.faults if it.kind != "partition" and read.node in it.nodes
                 and read.name in ("stat", "follow") and it.begin < read.begin < it.end + WAKE_UP_S]
        return max(min(stops, default=read.begin), oldest)

    def due(self, write, node):
        """The time from which `node` must show a write."""
        limit = write.acknowledged + self.freshness[write.key.partition("/")[0]]
        if write.node is None:
            return limit
        due = write.acknowledged
        for fault in self.faults:
            if fault.kind == "partition" and set(fault.nodes) == {write.node, node} and fault.begin < due:
                due = max(due, fault.end + CATCH_UP_S)
        return min(due, limit)

    @staticmethod
    def saw_truncation(read, writes):
        """Whether `read` found the empty file of another node's rewrite. Only a mount shows it, as on NFS."""
        return read.saw == 0 and read.name in ON_MOUNT and bool(rewrites_elsewhere(read, writes))

    @staticmethod
    def lost_unsaved_file(read, writes):
        """Whether `read` may have opened another node's rewrite, which was then replaced or removed."""
        rewrites = rewrites_elsewhere(read, writes)
        return any(other is not it and runs_between(other, it.begin, read.end) for it in rewrites for other in writes)

    def is_excused(self, event, writes):
        """Whether the manual allows the error of `event`."""
        crashes = [it for it in self.faults if it.kind == "crash" and event.node in it.nodes]
        if event.error == "ESTALE" and event.name == "read":
            # The bytes of an open file are in the memory of its node, unless another node was still writing them.
            return any(event.begin < it.end and it.begin < event.end for it in crashes) or self.lost_unsaved_file(event, writes)
        if event.error == "ESTALE" and event.name == "rewrite":
            return bool(name_takers(event, writes))
        if event.error == "disconnected":
            return any(event.begin < it.end and it.begin < event.end for it in crashes)
        if event.error == "EIO" and event.name == "rename":
            # Its lease has lapsed, and another client has removed its copy.
            return any(it.begin - 1 < event.begin < it.end + CATCH_UP_S and removal.wrote == ABSENT
                       and event.begin < removal.latest_effect and removal.begin < it.end + CATCH_UP_S
                       for it in self.faults for removal in writes)
        if event.error == "503":
            overwrites = [it for it in writes if it.node is None and event.begin < it.end and it.begin < event.end]
            return event.name == "GET" and len(overwrites) >= RESTARTS
        # A GET is refused if a cached listing has shown a version that is gone unnoticed.
        is_unnoticed = any(it.begin < event.end and self.due(it, event.node) > it.acknowledged for it in writes)
        return event.error == "412" and is_unnoticed

    def describe(self, reason, event):
        """The violation, with the faults and the other events of its file around it."""
        is_near = lambda it, seconds: event.kept is not None or (it.begin < event.begin + 0.1 and it.end > event.begin - seconds)
        related = (it for it in self.events if it.key == event.key and (it.wrote or it.node == event.node))
        lines = sorted((it for it in related if is_near(it, 1)), key=lambda it: it.begin)[-25:]
        faults = [it for it in self.faults if is_near(it, 2 * CATCH_UP_S)]
        return "\n    ".join(map(str, [f"{reason}: {event}", *faults, *lines]))


class Floor:
    """The greatest value among the pairs of a time and a value, up to a time."""

    def __init__(self, pairs):
        pairs = sorted(pairs)
        self.times = [time for time, _ in pairs]
        self.values = list(itertools.accumulate((value for _, value in pairs), max, initial=-math.inf))

    def at(self, time):
        return self.values[bisect.bisect_left(self.times, time)]


def runs_between(write, begin, end):
    """Whether `write` is in progress at some time between `begin` and `end`. One in doubt may outlast its call."""
    return write.begin < end and begin < write.end + (CATCH_UP_S if write.is_in_doubt else 0)


def name_takers(rewrite, writes):
    """The writes that removed the file of `rewrite` while it was open, or gave its name to a new file on another node."""
    concurrent = (it for it in writes if runs_between(it, rewrite.begin, rewrite.end))
    return [it for it in concurrent if it.wrote == ABSENT or (it.node != rewrite.node and makes_new_file(it, writes))]


def makes_new_file(write, writes):
    """Whether `write` is a rename, or a rewrite that may have found its file removed."""
    if write.name != "rewrite":
        return write.name == "rename"
    removals = (it for it in writes if it.wrote == ABSENT and it.name != "start")
    last_written = max((it.begin for it in writes if it.wrote != ABSENT and it.acknowledged < write.begin), default=-math.inf)
    return any(runs_between(it, last_written, write.end) for it in removals)


def rewrites_elsewhere(read, writes):
    """The rewrites that other nodes' mounts have in progress during `read`."""
    return [it for it in writes if it.name == "rewrite" and it.node != read.node and runs_between(it, read.begin, read.end)]


def grouped(items, key):
    groups = collections.defaultdict(list)
    for item in items:
        groups[key(item)].append(item)
    return groups.items()
