# SPDX-License-Identifier: Apache-2.0
"""Whatever way somebody asks for a file, and whoever asked before: no answer is older than an
earlier one, and what a listing by S3 shows is what reads give until the store changes.

Random steps with a seed: the store changes, or one of the names is listed, looked up or read, by
S3 or on the mount. `LARDER_TEST_SEED=N` repeats one."""

import os
import random

import botocore.exceptions
import pytest

STEPS = 250
NAMES = ["a", "b", "d/a", "d/b", "d/e/a", "f/a"]
DIRECTORIES = sorted({name.rpartition("/")[0] for name in NAMES})
SEEDS = [int(os.environ["LARDER_TEST_SEED"])] if "LARDER_TEST_SEED" in os.environ else [1, 2, 3]


class Bucket:
    """A store by its S3 face."""

    def __init__(self, origin):
        self.s3, self.name = origin.s3, origin.bucket()
        self.uri = f"s3://{self.name}"

    def put(self, name, content):
        self.s3.put_object(Bucket=self.name, Key=name, Body=content)

    def delete(self, name):
        self.s3.delete_object(Bucket=self.name, Key=name)


class Directory:
    """A store on this machine. Its directories stay."""

    def __init__(self, root):
        self.root, self.uri = root, f"file://{root}"
        for directory in DIRECTORIES:
            (root / directory).mkdir(parents=True, exist_ok=True)

    def put(self, name, content):
        new = self.root.parent / "new"
        new.write_bytes(content)
        new.rename(self.root / name)

    def delete(self, name):
        (self.root / name).unlink()


class History:
    """Each state that a file ever had at the store, and the oldest that may still be told."""

    def __init__(self):
        self.states = {name: [None] for name in NAMES}
        self.told = dict.fromkeys(NAMES, 0)

    def now(self, name):
        return self.states[name][-1]

    def saw(self, way, name, fits):
        """Somebody was told something of `name` that these states fit."""
        states, oldest = self.states[name], self.told[name]
        fitting = [at for at in range(oldest, len(states)) if fits(states[at])]
        assert fitting, (
            f"{way} tells of {name} what is older than told before, or never was: "
            f"state {oldest} of {[state and len(state) for state in states]} was known"
        )
        self.told[name] = fitting[0]


class Asker:
    """Asks one Larder in all ways."""

    def __init__(self, larder, history):
        self.larder, self.history = larder, history
        self.mount = larder.fuse / "data"
        self.ways = [
            self.get, self.head, self.list_by_s3, self.list_directory_by_s3,
            self.read, self.stat, self.list_directory,
        ]

    def saw_content(self, way, name, content):
        self.history.saw(way, name, lambda state: state == content)

    def saw_length(self, way, name, length):
        """`None`: no such file."""
        self.history.saw(way, name, lambda state: (None if state is None else len(state)) == length)

    def get(self, name):
        try:
            content = self.larder.s3.get_object(Bucket="data", Key=name)["Body"].read()
        except self.larder.s3.exceptions.NoSuchKey:
            content = None
        self.saw_content("GET", name, content)
        return content

    def head(self, name):
        try:
            length = self.larder.s3.head_object(Bucket="data", Key=name)["ContentLength"]
        except botocore.exceptions.ClientError as error:
            assert error.response["ResponseMetadata"]["HTTPStatusCode"] == 404, error
            length = None
        self.saw_length("HEAD", name, length)

    def list_by_s3(self, _name):
        """The listing is of now, and so is each read behind it."""
        reply = self.larder.s3.list_objects_v2(Bucket="data")
        shown = {entry["Key"]: entry["Size"] for entry in reply.get("Contents", [])}
        for name in NAMES:
            self.saw_length("a listing by S3", name, shown.get(name))
            now = self.history.now(name)
            assert shown.get(name) == (None if now is None else len(now)), f"{name} is listed wrong"
            assert self.get(name) == now, f"{name} is read otherwise than it is listed"

    def list_directory_by_s3(self, name):
        prefix = name[: name.rfind("/") + 1]
        reply = self.larder.s3.list_objects_v2(Bucket="data", Prefix=prefix, Delimiter="/")
        shown = {entry["Key"]: entry["Size"] for entry in reply.get("Contents", [])}
        self.saw_length("a listing of a directory by S3", name, shown.get(name))

    def read(self, name):
        try:
            content = (self.mount / name).read_bytes()
        except FileNotFoundError:
            content = None
        self.saw_content("a read on the mount", name, content)

    def stat(self, name):
        try:
            length = (self.mount / name).stat().st_size
        except FileNotFoundError:
            length = None
        self.saw_length("stat", name, length)

    def list_directory(self, name):
        directory = (self.mount / name).parent
        try:
            shown = {entry.name: entry.stat().st_size for entry in os.scandir(directory)}
        except FileNotFoundError:
            shown = {}
        self.saw_length("a listing on the mount", name, shown.get(name.rpartition("/")[2]))


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("kind", ["bucket", "directory"])
def test_no_answer_is_older_than_one_before(make_larder, origin, tmp_path, kind, seed):
    store = Bucket(origin) if kind == "bucket" else Directory(tmp_path / "data")
    chance, history = random.Random(seed), History()
    larder = make_larder({"data": store.uri}, fuse=tmp_path / "mnt")
    larder.start()
    asker = Asker(larder, history)
    for step in range(STEPS):
        name = chance.choice(NAMES)
        if chance.random() < 0.3:
            if history.now(name) is not None and chance.random() < 0.3:
                store.delete(name)
                history.states[name].append(None)
            else:
                # Often as long as the one before, so that only the bytes tell them apart.
                content = f"{step:05}".encode() * chance.choice([1, 1, 20, 20_000])
                store.put(name, content)
                history.states[name].append(content)
        else:
            chance.choice(asker.ways)(name)


def test_parts_are_of_the_version_that_was_listed_or_refused(origin, bucket, make_larder):
    """An engine plans by a listing of the past, and reads by its lengths."""
    old, new = b"line\n" * 1_000, b"LINE\n" * 2_000
    mount = f'[[mount]]\nname = "data"\nuri = "s3://{bucket}"\nfreshness = "60s"\n'
    larder = make_larder({}, config=mount)
    larder.start()

    def listed():
        return [entry["Size"] for entry in larder.s3.list_objects_v2(Bucket="data")["Contents"]]

    def read(name, length):
        span = f"bytes=0-{length - 1}"
        return larder.s3.get_object(Bucket="data", Key=name, Range=span)["Body"].read()

    for content in (old, new):
        for name in NAMES[:2]:
            origin.s3.put_object(Bucket=bucket, Key=name, Body=content)
        assert listed() == [len(old)] * 2
    for name in NAMES[:2]:
        with pytest.raises(botocore.exceptions.ClientError, match="list it again") as refused:
            read(name, len(old))
        # Which no client repeats by itself.
        assert refused.value.response["ResponseMetadata"]["HTTPStatusCode"] == 412
    assert listed() == [len(new)] * 2
    assert [read(name, len(new)) for name in NAMES[:2]] == [new] * 2
