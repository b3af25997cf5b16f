# SPDX-License-Identifier: Apache-2.0
"""Clients that use a few small files at random, over S3 and on the mount, and record a history.

A file's value is its length, which a `stat` and a listing show too. Its bytes follow from that.
"""

import concurrent.futures
import contextlib
import dataclasses
import errno
import fcntl
import functools
import itertools
import operator
import os
import random
import time
from multiprocessing.synchronize import Event as Flag

from botocore.exceptions import (
    ClientError,
    ConnectionError,
    EndpointConnectionError,
    HTTPClientError,
    IncompleteReadError,
)

from support.histories import ABSENT, Event

FILES = ["lake/a", "lake/b", "quick/a"]
# This file is also written in place.
REWRITTEN = "lake/rewritten"
# So is this one, but nobody removes it or renames a file over it. No rewrite of it may fail.
NEVER_REMOVED = "lake/never-removed"
# This file is also written directly at the store.
OUTSIDE = "quick/outside"
KEYS = [*FILES, REWRITTEN, NEVER_REMOVED, OUTSIDE]
# All nodes append to this file under a lock, and keep it open.
LOG = "lake/log"
# The files of a renamed directory that other nodes save meanwhile.
RACING_FILES = 15


def content(value):
    return random.Random(value).randbytes(value)


def value_of(data):
    return len(data) if data == content(len(data)) else f"{len(data)} wrong bytes"


class Clients:
    """The clients of one history, whose files are in the directory `name` of each mount."""

    def __init__(self, history, nodes, store, name):
        self.history, self.nodes, self.store, self.name = history, nodes, store, name
        self.values = itertools.count(1024)
        # Programs on one mount share a file that is being written, and see it unfinished.
        self.last_rewrite = {}
        # The old and the new names of directories, and how long a rename takes.
        self.moves, self.move_seconds = [], 0.5
        for key in KEYS:
            nodes[0].s3.put_object(**self.named(key) | {"Key": f"{name}/keep"}, Body=b"")
            history.events.append(Event(None, "start", key, 0, 0, wrote=ABSENT))
        self.put(0, NEVER_REMOVED)
        nodes[0].s3.put_object(**self.named(LOG), Body=b"x")
        history.events.append(Event(None, "start", LOG, 0, 0, wrote=1))
        self.followers = [os.open(self.path(it, LOG), os.O_RDONLY) for it in range(len(nodes))]

    def named(self, key):
        mount, file = key.split("/", 1)
        return {"Bucket": mount, "Key": f"{self.name}/{file}"}

    def path(self, node, key):
        return self.nodes[node].fuse.joinpath(*self.named(key).values())

    @contextlib.contextmanager
    def record(self, node, name, key, wrote=None):
        event = Event(node, name, key, time.monotonic(), wrote=wrote)
        try:
            yield event
        except EndpointConnectionError:  # The request was never sent.
            event.error, event.wrote = "disconnected", None
        except (ConnectionError, HTTPClientError, IncompleteReadError):
            event.error = "disconnected"
        except ClientError as error:
            event.error = str(error.response["ResponseMetadata"]["HTTPStatusCode"])
        except OSError as error:
            event.error = errno.errorcode[error.errno]
        if event.error in ("404", "ENOENT") and wrote in (None, ABSENT):
            event.error, event.wrote, event.saw = None, None, ABSENT
        event.end = time.monotonic()
        self.history.events.append(event)

    def run(self, node, operations, pauses, seed, stop):
        choices = random.Random(seed)
        while not stop.is_set():
            time.sleep(choices.choice(pauses))
            operation, key = choices.choice(operations), choices.choice(KEYS)
            if key != NEVER_REMOVED or operation not in (self.delete, self.unlink, self.rename):
                operation(node, key)

    def put(self, node, key, name="PUT"):
        with self.record(node, name, key, next(self.values)) as event:
            self.nodes[node].s3.put_object(**self.named(key), Body=content(event.wrote))
        return event

    def delete(self, node, key):
        with self.record(node, "DELETE", key, ABSENT):
            self.nodes[node].s3.delete_object(**self.named(key))

    def replace(self, node, key):
        """Replaces the version that a HEAD shows, or creates the file if that shows none."""
        saw, etag = self.head(node, key)
        if saw is None:
            return
        with self.record(node, "conditional PUT", key, next(self.values)) as event:
            condition = {"IfMatch": etag} if etag else {"IfNoneMatch": "*"}
            try:
                self.nodes[node].s3.put_object(**self.named(key), Body=content(event.wrote), **condition)
                event.saw, event.is_precondition = saw, True
            except ClientError as error:
                if error.response["ResponseMetadata"]["HTTPStatusCode"] not in (404, 412):
                    raise
                event.wrote = None

    def get(self, node, key):
        with self.record(node, "GET", key) as event:
            event.saw = value_of(self.nodes[node].s3.get_object(**self.named(key))["Body"].read())

    def head(self, node, key):
        reply = {}
        with self.record(node, "HEAD", key) as event:
            reply = self.nodes[node].s3.head_object(**self.named(key))
            event.saw = reply["ContentLength"]
        return event.saw, reply.get("ETag")

    def list(self, node, key):
        bucket, name = self.named(key).values()
        with self.record(node, "LIST", key) as event:
            page = self.nodes[node].s3.list_objects_v2(Bucket=bucket, Prefix=f"{self.name}/", Delimiter="/")
            event.saw = {it["Key"]: it["Size"] for it in page["Contents"]}.get(name, ABSENT)

    def write_outside(self, _node, _key):
        with self.record(None, "PUT", OUTSIDE, next(self.values)) as event:
            self.store.put_object(**self.named(OUTSIDE), Body=content(event.wrote))
        time.sleep(0.3)

    def rewrite(self, node, key):
        key = REWRITTEN if key in FILES else NEVER_REMOVED
        with self.record(node, "rewrite", key, next(self.values)) as event:
            self.last_rewrite[node, key] = event
            self.path(node, key).write_bytes(content(event.wrote))

    def append(self, node, _key):
        with self.record(node, "append", LOG) as event, self.path(node, LOG).open("ab") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            event.begin, event.is_precondition = time.monotonic(), True
            event.saw = os.fstat(file.fileno()).st_size
            event.wrote = event.saw + file.write(b"x")

    def follow(self, node, _key):
        with self.record(node, "follow", LOG) as event:
            event.saw = os.pread(self.followers[node], 1 << 16, 0).count(b"x")

    def rename(self, node, key):
        path = self.path(node, key)
        with self.record(node, "rename", key, next(self.values)) as event:
            temporary = path.with_name(f"new-{event.wrote}")
            temporary.write_bytes(content(event.wrote))
            event.begin = time.monotonic()
            temporary.rename(path)

    def unlink(self, node, key):
        with self.record(node, "unlink", key, ABSENT):
            self.path(node, key).unlink()

    def move_directory(self, choices: random.Random) -> None:
        """Fills a new directory and renames it on one node's mount, while the others save its files."""
        old, new = f"lake/run-{len(self.moves)}", f"lake/done-{len(self.moves)}"
        self.moves.append((old, new))
        mover, *others = choices.sample(range(len(self.nodes)), len(self.nodes))
        files = [f"{old}/{it}" for it in range(RACING_FILES)]
        # Nobody saves this file, so the usual rules apply to both of its names.
        names = f"{old}/still", f"{new}/still"
        self.history.events += [Event(None, "start", it, 0, 0, wrote=ABSENT) for it in names]
        reads = [self.stat, self.read, self.head, self.get]
        looks = [functools.partial(choices.choice(reads), node, it) for node in range(len(self.nodes)) for it in names]
        with concurrent.futures.ThreadPoolExecutor(RACING_FILES) as pool:
            list(pool.map(self.put, itertools.cycle(others), files))
            if (still := self.put(mover, names[0])).error:
                return
            list(pool.map(operator.call, looks))
            # Each file is saved once, so that no later save hides a loss.
            saves = [pool.submit(self.save, choices.choice(others), it, choices.uniform(0, self.move_seconds), choices.random() < 0.5)
                     for it in files]
            with self.record(mover, "rename directory", names[1], still.wrote) as event:
                self.path(mover, old).rename(self.path(mover, new))
            self.history.events.append(dataclasses.replace(event, key=names[0], wrote=ABSENT, end=event.acknowledged, error=None))
            # One rename that meets a fault must not spread the next saves too thinly.
            self.move_seconds = min(time.monotonic() - event.begin, 2 * self.move_seconds)
            for save in saves:
                save.result()
            list(pool.map(operator.call, looks))

    def keep_moving(self, choices: random.Random, stop: Flag) -> None:
        while not stop.is_set():
            self.move_directory(choices)

    def save(self, node: int, key: str, delay: float, is_on_mount: bool) -> None:
        time.sleep(delay)
        if not is_on_mount:
            self.put(node, key, "PUT during a rename")
            return
        with self.record(node, "save during a rename", key, next(self.values)) as event:
            try:
                file = self.path(node, key).open("wb")
            except FileNotFoundError:  # The directory has moved.
                event.wrote = None
                return
            with file:
                file.write(content(event.wrote))

    def audit(self, old: str, new: str) -> None:
        """Records what the store has kept of the files of a renamed directory."""
        kept: dict[str, list[int]] = {str(it): [] for it in range(RACING_FILES)}
        # In the order in which files move, because a recovery may still be at work.
        for directory in old, new:
            bucket, prefix = self.named(f"{directory}/").values()
            for it in self.store.list_objects_v2(Bucket=bucket, Prefix=prefix).get("Contents", []):
                kept.get(it["Key"].removeprefix(prefix), []).append(it["Size"])
        now = time.monotonic()
        self.history.events += [Event(None, "audit", f"{old}/{name}", now, now, kept=it) for name, it in kept.items()]

    def stat(self, node, key):
        with self.observe(node, "stat", key) as event:
            event.saw = self.path(node, key).stat().st_size

    def read(self, node, key, pause=0):
        with self.observe(node, "read", key) as event, self.path(node, key).open("rb") as file:
            time.sleep(pause)
            event.saw = value_of(file.read())

    def hold(self, node, key):
        """Keeps the file open while others replace it."""
        self.read(node, key, pause=0.1)

    def list_directory(self, node, key):
        with self.observe(node, "listdir", key) as event:
            if self.path(node, key).name not in os.listdir(self.path(node, key).parent):
                event.saw = ABSENT

    @contextlib.contextmanager
    def observe(self, node, name, key):
        """Records a request on the mount, but no answer from a file that is being rewritten there."""
        with self.record(node, name, key) as event:
            yield event
            if (node, key) in self.last_rewrite and self.last_rewrite[node, key].latest_effect > event.begin:
                event.saw = None
