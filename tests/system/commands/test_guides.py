# SPDX-License-Identifier: Apache-2.0
"""The commands of the manual print what it shows. Each page runs on machines of its own, with a fresh bucket."""

import concurrent.futures
import contextlib
import pathlib
import random
import tempfile
import time

import pytest
from support.harness import ROOT, WAIT_S
from support.machines import Machines
from support.servers import Minio
from support.terminals import Terminal
from support.transcripts import Step, steps_of

PAGES = [it for it in sorted([ROOT / "README.md", *ROOT.glob("docs/*.md"), *ROOT.glob("docs/recipes/*.md")]) if "```console" in it.read_text()]
STORE_URL = "http://minio:9000"
# The names and lengths of the objects in `my-bucket`. The bucket `my-backup` is empty.
SAMPLE = {
    **{f"train/{it:04}.jpg": 64 << 10 for it in range(100)},
    **{f"val/{it:04}.jpg": 64 << 10 for it in range(20)},
    **{f"logs/day-{it}.log": 10 << 10 for it in range(1, 4)},
    "models/small/model.bin": 4 << 20,
}


class Site:
    """A store with sample data, and a terminal on each of the named machines."""

    def __init__(self, names, cleanup):
        # The path of a control socket must be short.
        directory = pathlib.Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="guide", ignore_cleanup_errors=True)))
        machines = cleanup.enter_context(Machines(len(names)))
        (directory / "store").mkdir()
        store = Minio(directory / "store", machines.bridge_address)
        cleanup.callback(store.stop)
        fill(store)
        hosts = [f"{machines.address(number)} {name}\n" for number, name in enumerate(names)]
        (directory / "hosts").write_text("127.0.0.1 localhost\n" + "".join(hosts))
        # What the manual shows, and what it is here.
        self.addresses = {f"10.0.0.{number + 1}": machines.address(number) for number in range(len(names))}
        self.addresses[STORE_URL] = store.url
        environment = store.environment() | {"AWS_ENDPOINT_URL": store.url, "SHARED": str(directory)}
        self.terminals = {}
        for number, name in enumerate(names):
            self.terminals[name] = Terminal(name, machines.of(number), directory, environment)
            cleanup.callback(self.terminals[name].close)

    def run(self, step):
        command = step.command
        for shown, real in self.addresses.items():
            command = command.replace(shown, real)
        status, output = self.terminals[step.machine].run(command)
        for shown, real in self.addresses.items():
            output = output.replace(real, shown)
        return status, output

    def mismatch(self, step):
        """Runs a step, and describes how its result differs from the page, if it does."""
        deadline = time.monotonic() + (WAIT_S if "eventually" in step.options else 0)
        while not step.accepts(*(result := self.run(step))):
            if time.monotonic() >= deadline:
                status, output = result
                return f"{step.machine}$ {step.command}\n{output}(exit status {status})"
            time.sleep(0.3)
        return None


def fill(store):
    for bucket in ("my-bucket", "my-backup"):
        store.s3.create_bucket(Bucket=bucket)

    def put(key):
        store.s3.put_object(Bucket="my-bucket", Key=key, Body=random.Random(key).randbytes(SAMPLE[key]))

    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        list(pool.map(put, SAMPLE))


@pytest.mark.parametrize("page", PAGES, ids=lambda it: it.stem)
def test_a_page_shows_what_its_commands_print(page):
    steps = list(steps_of(page.read_text()))
    with contextlib.ExitStack() as cleanup:
        site = Site(sorted({it.machine for it in steps}), cleanup)
        mismatches = [found for step in steps if (found := site.mismatch(step))]
    if mismatches:
        pytest.fail(f"{page.name} does not show this output:\n\n" + "\n\n".join(mismatches), pytrace=False)


@pytest.mark.parametrize(("shown", "status", "output", "is_accepted"), [
    (["loaded 3 files in 1.2s"], 0, "loaded  3 files in 980ms\n", True),
    (["loaded 3 files in 1.2s"], 0, "loaded 4 files in 1.2s\n", False),
    (["loaded 3 files"], 1, "loaded 3 files\n", False),
    (["error: no such mount"], 1, "error: no such mount\n", True),
    ([], 0, "warning: the cache is full\n", False),
    (["ready", "..."], 0, "ready\nfirst\nsecond\n", True),
    (["ready ..."], 0, "ready now\nsecond\n", False),
    (["job 5d0c1f7a92be4e13"], 0, "job 0123456789abcdef\n", True),
])
def test_output_may_differ_only_where_runs_do(shown, status, output, is_accepted):
    assert Step("node-a", "command", shown).accepts(status, output) == is_accepted
