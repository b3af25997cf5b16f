#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Shows that the simulation can fail: disables one invalidation or check at a time.

All mutants are compiled into one program, and an environment variable selects one. The sources
are changed only during that build.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[1]
SOURCES = ROOT / "crates/larder-worker/src"
HISTORIES_MAX = 5_000


class Mutant(NamedTuple):
    """`code` is a statement that is skipped, or a condition that becomes false."""

    description: str
    file: str
    code: str


MUTANTS = [
    Mutant(
        "a writer keeps its own cached metadata",
        "write/change.rs",
        "self.apply_change_locally(mount, key, now.clone());",
    ),
    Mutant(
        "a writer does not notify its peers",
        "write/change.rs",
        "self.notifier.notify(mount, &audience, keys, PeerOperation::Changed).await;",
    ),
    Mutant(
        "a store's notification expires nothing",
        "write/change.rs",
        "self.apply_change_locally(mount, key, NewFileState::AttributesChanged);",
    ),
    Mutant(
        "a missed notification is not sent again",
        "write/notifier.rs",
        "self.log.lock().record_missed(&current, time);",
    ),
    Mutant(
        "a node that was frozen does not catch up",
        "write/catch_up.rs",
        "this.catch_up(ticked_ms).await;",
    ),
    Mutant(
        "a change does not outdate requests in flight",
        "invalidation/change.rs",
        "mount.history.timeline.record_change(&path.key, self.clock.timestamp());",
    ),
    Mutant(
        "concurrent writes are ordered by their responses",
        "invalidation/change.rs",
        "history.timeline.last_change(key) > sent",
    ),
    Mutant(
        "a listing from before a change is cached",
        "invalidation/answers.rs",
        "timeline.last_change_below(&key.request.prefix) > sent",
    ),
    Mutant(
        "a new answer leaves the listings that it contradicts",
        "invalidation/answers.rs",
        "self.listings.expire_contradicted(path, &state, sent))",
    ),
    Mutant(
        "a listing leaves the files that it no longer has",
        "invalidation/unlisted.rs",
        "self.expire_entry(&path, known);",
    ),
    Mutant(
        "an open accepts a request from before a change",
        "open/opener.rs",
        "!self.is_still_cached(mount, path, &opened)",
    ),
    Mutant(
        "an absence outlives a newer file",
        "mount/verdict.rs",
        "checked < evidence.watermark",
    ),
    Mutant(
        "an answer is cached without a lease",
        "invalidation/answers.rs",
        "!self.interests.covers(Need::file(mount, &path.key), sent)",
    ),
    Mutant(
        "a registrar forgets when a topic has changed",
        "interest/registry.rs",
        "record_change(&mut self.changes, *topic, now.saturating_sub(age));",
    ),
    Mutant(
        "a writer does not tell the holders",
        "interest/audience.rs",
        "nodes.extend(holders);",
    ),
    Mutant(
        "a released lease is still used",
        "interest/holding.rs",
        "state.leases.release((topic, sequence), now);",
    ),
]


def mutate(text: str, number: int, code: str) -> str:
    if text.count(code) != 1:
        sys.exit(f"expected one place with `{code}`; update {__file__}")
    is_off = f'std::env::var("LARDER_MUTANT").as_deref() != Ok("{number}")'
    mutated = f"if {is_off} {{ {code} }}" if code.endswith(";") else f"{is_off} && {code}"
    return text.replace(code, mutated)


def build(program: Path) -> None:
    originals = {SOURCES / it.file: (SOURCES / it.file).read_text() for it in MUTANTS}
    try:
        for number, mutant in enumerate(MUTANTS):
            path = SOURCES / mutant.file
            path.write_text(mutate(path.read_text(), number, mutant.code))
        command = ["cargo", "build", "--quiet", "--workspace", "--bin", "simulate", *sys.argv[1:]]
        subprocess.run(command, cwd=ROOT, check=True)
        shutil.move(ROOT / "target/debug/simulate", program)
    finally:
        for path, text in originals.items():
            path.write_text(text)


def find_violation(program: Path, mutant: int) -> str | None:
    """Returns the first history that fails, and why."""
    command = [str(program), "--count", str(HISTORIES_MAX)]
    environment = {**os.environ, "LARDER_MUTANT": str(mutant)}
    output = subprocess.run(command, env=environment, capture_output=True, text=True).stdout
    found = re.search(r"--(seed \d+: .*?): request", output)
    return found[1] if found else None


def main() -> int:
    with tempfile.TemporaryDirectory() as directory:
        build(program := Path(directory) / "simulate")
        survivors = 0
        for number, mutant in enumerate(MUTANTS):
            violation = find_violation(program, number)
            print(f"{mutant.description}: {violation or 'NOT NOTICED'}", flush=True)
            survivors += violation is None
    return min(survivors, 1)


if __name__ == "__main__":
    sys.exit(main())
