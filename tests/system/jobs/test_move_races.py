# SPDX-License-Identifier: Apache-2.0
"""Every route that copies or moves, on every kind of store, with another writer before each of its requests."""

import ctypes
import itertools
import os
import threading
import types

import pytest
from support.harness import FULL
from support.preconditions import with_all_conditions
from support.relay import Relay, error
from support.servers import Lake

MINE, THEIRS = b"mine", b"the other writer's"


def rename_without_replacing(source, target):
    at_cwd, no_replace = -100, 1
    if ctypes.CDLL(None, use_errno=True).renameat2(at_cwd, bytes(source), at_cwd, bytes(target), no_replace):
        raise OSError(ctypes.get_errno(), "renameat2")


def rename_after_close(run):
    for content in b"another version", MINE:
        (run.top / "from/f").write_bytes(content)
    yield
    os.rename(run.top / "from/f", run.top / "f")


def rename_of_a_stored_file(run):
    yield
    os.rename(run.top / "from/f", run.top / "f")


def rename_of_a_file_being_written(run):
    with open(run.top / "from/f", "wb", buffering=0) as file:
        file.write(MINE)
        yield
        os.rename(run.top / "from/f", run.top / "f")


def rename_to_an_unused_name(run):
    yield
    rename_without_replacing(run.top / "from/f", run.top / "f")


def rename_of_a_directory(run):
    yield
    os.rename(run.top / "from", run.top / "to")


def command(*words, file=""):
    def route(run):
        yield
        top = f"/lake/{run.name}"
        run.larder.cli(*words, f"{top}/from{file}", f"{top}{file or '/to'}", check=False).check_returncode()

    return route


def conditional_copy_object(run):
    yield
    headers = {"If-None-Match": "*"}
    events = run.larder.s3.meta.events
    events.register("before-call.s3", lambda params, **_: params["headers"].update(headers), unique_id="if")
    try:
        run.larder.s3.copy_object(Bucket="lake", Key=f"{run.name}/f", CopySource=f"lake/{run.name}/from/f")
    finally:
        events.unregister("before-call.s3", unique_id="if")


# Each route's function, its destination, whether it removes its source, and whether it must spare a new destination.
ROUTES = {
    "rename after close": (rename_after_close, "f", True, False),
    "rename of a stored file": (rename_of_a_stored_file, "f", True, False),
    "rename of a file being written": (rename_of_a_file_being_written, "f", True, False),
    "rename to an unused name": (rename_to_an_unused_name, "f", True, True),
    "rename of a directory": (rename_of_a_directory, "to/f", True, True),
    "mv": (command("mv", file="/f"), "f", True, False),
    "mv -r": (command("mv", "-r"), "to/f", True, True),
    "cp -r --no-overwrite": (command("cp", "-r", "--no-overwrite"), "to/f", False, True),
    "conditional CopyObject": (conditional_copy_object, "f", False, True),
}


def as_it_is(*_):
    return None


def without_copies(_, request):
    return error(501, "NotImplemented") if request.is_copy else None


# Each store's server, what the relay adds, and the methods on which it ignores preconditions.
STORES = {
    "minio": ("minio", as_it_is, {"DELETE"}),
    "all conditions": ("minio", with_all_conditions, set()),
    "no copies": ("minio", without_copies, {"DELETE"}),
    "radosgw": ("radosgw", as_it_is, {"DELETE"}),
    "seaweedfs": ("seaweedfs", as_it_is, set()),
    "garage": ("garage", as_it_is, {"DELETE", "PUT"}),
}


class Races:
    """Runs routes below new prefixes, and records the requests for each."""

    def __init__(self, lake, larder, relay, behaviour):
        self.lake, self.larder, self.behaviour = lake, larder, behaviour
        self.names, self.lock, self.current = itertools.count(), threading.Lock(), None
        relay.intercept = self.intercept

    def run(self, route, contested=None, turn=None):
        """Another writer writes `contested` before the request number `turn`."""
        name = f"run-{next(self.names):04}"
        run = types.SimpleNamespace(name=name, top=self.larder.fuse / "lake" / name, larder=self.larder, route=route)
        run.contested, run.turn, run.requests, run.has_raced, run.error = contested, turn, [], False, None
        self.lake.put(f"{name}/from/f", MINE)
        # A cached listing would hide a directory that only the store has heard of.
        self.larder.s3.put_object(Bucket="lake", Key=f"{name}/keep", Body=b"")
        steps = route(run)
        next(steps)
        self.current = run
        try:
            next(steps, None)
        except Exception as failure:
            run.error = failure
        with self.lock:
            self.current = None
        run.stored = self.lake.stored(f"{name}/")
        return run

    def intercept(self, request):
        with self.lock:
            run, key = self.current, request.key or request.query.get("prefix", "")
            # The listings of lookups come and go with the cache, and would shift the turns.
            # So would the marker that is saved a second after a write, unless the route moves it.
            is_upkeep = run and run.route in (rename_after_close, rename_of_a_file_being_written) and key.endswith("/")
            if run and key.startswith(run.name) and "delimiter" not in request.query and not is_upkeep:
                is_due = len(run.requests) == run.turn
                if is_due and (run.contested == "from/f" or run.contested not in self.lake.keys(f"{run.name}/")):
                    self.lake.put(f"{run.name}/{run.contested}", THEIRS)
                    run.has_raced = True
                run.requests.append((request.command, key.removeprefix(f"{run.name}/")))
        return self.behaviour(self.lake, request)


@pytest.fixture
def races(request, larder_on, tmp_path):
    server, behaviour, ignored = request.param
    lake = Lake(request.getfixturevalue(server), larder_on)
    with Relay(lake.server) as relay:
        relay.intercept = lambda it: behaviour(lake, it)
        larder = lake.start(fuse=tmp_path / "mnt", environment={"AWS_ENDPOINT_URL": relay.url})
        races = Races(lake, larder, relay, behaviour)
        races.ignored = ignored
        yield races
        larder.stop()


def is_beyond_the_store(run, ignored):
    """Whether the write came between a last check of the file and a request whose precondition is ignored."""
    method, key = run.requests[run.turn]
    return method in ignored and key == run.contested and run.requests[run.turn - 1] == ("HEAD", key)


def cells():
    for (store, it), name in itertools.product(STORES.items(), ROUTES):
        is_quick = store == "minio" or (store == "all conditions" and name in ("rename after close", "mv -r"))
        yield pytest.param(it, name, id=f"{store}, {name}", marks=() if is_quick else FULL)


@pytest.mark.parametrize(("races", "name"), list(cells()), indirect=["races"])
def test_no_route_loses_what_another_writer_has_written(races, name):
    route, target, moves, is_exclusive = ROUTES[name]
    alone = races.run(route)
    assert (alone.error, alone.stored) == (None, {target: MINE, "keep": b""} | ({} if moves else {"from/f": MINE}))
    for contested in ["from/f"] * moves + [target] * is_exclusive:
        raced = 0
        for turn in itertools.count():
            run = races.run(route, contested, turn)
            if len(run.requests) <= turn:
                assert run.error is None, "the route has ended early"
                break
            if not run.has_raced or is_beyond_the_store(run, races.ignored):
                continue
            raced += 1
            if contested == target and name == "mv -r" and turn <= run.requests.index(("GET", "to/")):
                continue  # A job replaces what it has listed.
            if contested == target:
                assert (run.stored.get(target), run.stored.get("from/f")) == (THEIRS, MINE), f"{turn} {run.requests}"
            else:
                assert THEIRS in run.stored.values(), f"{turn} {run.requests}"
                assert run.error or target in run.stored or name == "mv -r", f"{turn} {run.requests}"
        assert raced, alone.requests
