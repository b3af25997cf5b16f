#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Shows that the tests can fail: plants the faults of mutants.toml, one at a time.

All mutants are compiled into one build, and an environment variable selects one. The sources
are changed only during that build.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[1]
CRATES = ROOT / "crates"
# A test that takes longer has noticed its mutant by hanging.
SECONDS_MAX = 600

# The tests that are nearest to each area, the quickest first: a program and its arguments.
TESTS = {
    "cache": ["simulate --count 5000"],
    "drafts": [
        "larder-staging-units",
        "simulate-mount --no-shrink --scripts",
        "simulate-mount --failure-points --count 3",
        "simulate-mount --no-shrink --count 120",
        "simulate-mount --no-shrink --edits --count 40",
        "simulate-mount --no-shrink --races --count 40",
        "simulate-mount --no-shrink --write-back --count 40",
        "simulate-mount --no-shrink --sharing --count 120",
    ],
    "queue": [
        "larder-staging-units",
        "simulate-mount --no-shrink --scripts",
        "simulate-mount --no-shrink --write-back --count 40",
    ],
    "crashes": ["simulate-mount --failure-points --count 3"],
    "claims": ["larder-coordination-units", "names"],
    "locks": ["larder-coordination-units", "simulation"],
}
BINARIES = ["simulate", "simulate-mount"]
UNITS = "-units"


class Mutant(NamedTuple):
    """An entry of mutants.toml, which explains the fields."""

    area: str
    fault: str
    file: str
    code: str
    becomes: str = "false"
    after: str = ""

    def find(self, text: str) -> tuple[int, int]:
        """Returns where the code is in `text`, however its lines are broken."""
        after, code = (r"\s*".join(map(re.escape, it.split())) for it in (self.after, self.code))
        places = [it.span(1) for it in re.finditer(rf"{after}\s*({code})", text)]
        if len(places) != 1:
            sys.exit(
                f"crates/{self.file} has `{self.code}` {len(places)} times instead of once; "
                f'update "{self.fault}" in simulation/mutants.toml'
            )
        return places[0]

    def switch(self, code: str) -> str:
        """Returns code that has the fault if this mutant is selected."""
        is_on = f'std::env::var("LARDER_MUTANT").as_deref() == Ok({json.dumps(self.fault)})'
        if code.endswith(";"):
            return f"if !({is_on}) {{ {code} }}"
        return f"(if {is_on} {{ {self.becomes} }} else {{ {code} }})"


def read_mutants() -> list[Mutant]:
    areas = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())
    return [Mutant(area, **fields) for area, entries in areas.items() for fields in entries]


def mutated_sources(mutants: list[Mutant]) -> dict[Path, str]:
    sources = {}
    for file in {it.file for it in mutants}:
        if not (CRATES / file).exists():
            sys.exit(f"crates/{file} does not exist; update simulation/mutants.toml")
        text = (CRATES / file).read_text()
        places = [(it.find(text), it) for it in mutants if it.file == file]
        for (start, end), mutant in sorted(places, reverse=True):
            text = text[:start] + mutant.switch(text[start:end]) + text[end:]
        sources[CRATES / file] = text
    return sources


def build(mutants: list[Mutant], directory: Path) -> None:
    """Puts the test programs of these mutants into `directory`."""
    programs = {test.split()[0] for it in mutants for test in TESTS[it.area]}
    changed = mutated_sources(mutants)
    command = ["cargo", "build", "--workspace", "--message-format", "json-render-diagnostics"]
    for name in programs:
        command += ["--bin" if name in BINARIES else "--test", name]
        # `--lib` would build the unit tests of all crates, and `-p` all dependencies again.
        if name.endswith(UNITS):
            manifest = CRATES / name.removesuffix(UNITS) / "Cargo.toml"
            target = f'\n[[test]]\nname = "{name}"\npath = "src/lib.rs"\n'
            changed[manifest] = manifest.read_text() + target
    originals = {path: path.read_text() for path in changed}
    try:
        for path, text in changed.items():
            path.write_text(text)
        built = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    finally:
        for path, text in originals.items():
            path.write_text(text)
    if built.returncode != 0:
        sys.exit(built.stderr)
    for message in map(json.loads, built.stdout.splitlines()):
        if message.get("executable") and message["target"]["name"] in programs:
            shutil.move(message["executable"], directory / message["target"]["name"])


def first_failure(directory: Path, area: str, fault: str) -> str | None:
    """Returns the first test of `area` that fails with the mutant that has this `fault`."""
    environment = {**os.environ, "LARDER_MUTANT": fault}
    for test in TESTS[area]:
        program, *arguments = test.split()
        try:
            subprocess.run(
                [directory / program, *arguments],
                env=environment,
                capture_output=True,
                timeout=SECONDS_MAX,
                check=True,
            )
        except (subprocess.CalledProcessError, subprocess.TimeoutExpired):
            return test
    return None


def count_survivors(directory: Path, area: str, mutants: list[Mutant]) -> int:
    if test := first_failure(directory, area, ""):
        sys.exit(f"`{test}` fails without a mutant")
    survivors = 0
    for mutant in mutants:
        test = first_failure(directory, area, mutant.fault)
        print(f"{area}: {mutant.fault}: {test or 'NOT NOTICED'}", flush=True)
        survivors += test is None
    print(f"{area}: {len(mutants) - survivors} of {len(mutants)} noticed", flush=True)
    return survivors


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--area", action="append", choices=TESTS, help="the default is all")
    parser.add_argument(
        "--check", action="store_true", help="only check that each mutant's code occurs once"
    )
    arguments = parser.parse_args()
    areas = arguments.area or list(TESTS)
    mutants = [it for it in read_mutants() if it.area in areas]
    if arguments.check:
        mutated_sources(mutants)
        return 0
    with tempfile.TemporaryDirectory() as name:
        build(mutants, directory := Path(name))
        survivors = [
            count_survivors(directory, area, [it for it in mutants if it.area == area])
            for area in areas
        ]
    return int(any(survivors))


if __name__ == "__main__":
    sys.exit(main())
