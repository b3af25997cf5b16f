# SPDX-License-Identifier: Apache-2.0
"""Correct histories of one file, made by a model instead of a cluster. Tests plant faults in them."""

import itertools
import random

from support.histories import ABSENT, Event
from support.history_clients import NEVER_REMOVED

NODES = 3
SECONDS = 4
WRITES = ["PUT", "PUT", "conditional PUT", "rewrite", "rewrite"]
REMOVALS = ["DELETE", "unlink"]
READS = ["GET", "stat", "read"]


def model_events(key, seed):
    """Each node has a writer and a reader. A call takes 10 to 50 ms, and takes effect at one moment of that."""
    choices, values = random.Random(seed), itertools.count(2)
    writes = WRITES if key == NEVER_REMOVED else [*WRITES, *REMOVALS, "rename"]
    timeline = [(0, Event(None, "start", key, 0, 0, wrote=1))]
    for node, names in itertools.product(range(NODES), (writes, READS)):
        now = 0
        while now < SECONDS:
            begin = now + choices.uniform(0.001, 0.2)
            now = begin + choices.uniform(0.01, 0.05)
            event = Event(node, choices.choice(names), key, begin, now)
            if names is writes:
                event.wrote = ABSENT if event.name in REMOVALS else next(values)
            timeline.append((choices.uniform(begin, now), event))
    stored = None
    for _, event in sorted(timeline, key=lambda it: it[0]):
        if event.wrote is None:
            event.saw = stored
        else:
            stored = event.wrote
    return sorted((event for _, event in timeline), key=lambda it: it.begin)
