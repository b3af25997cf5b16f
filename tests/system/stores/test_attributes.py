# SPDX-License-Identifier: Apache-2.0
"""What a file carries survives each operation on each store, as the table in `docs/stores.md` says."""

import contextlib
import itertools
import os
import re
import shutil
import stat
import subprocess

import pytest
from support import attribute_stores as stores
from support.clouds import daemon
from support.harness import FULL, ROOT, until
from support.stores import serving
from support.trees import MIB

NEEDS_ROOT = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")
NUMBERS = itertools.count()


def read_table():
    """Maps attribute and source to the outcome in each column."""
    section = (ROOT / "docs/stores.md").read_text().partition("## Attributes")[2].partition("\n## ")[0]
    head, _, *rows = ([it.strip() for it in line.split("|")[1:-1]] for line in section.splitlines() if line[:1] == "|")
    return {(row[0], source): dict(zip(head[2:], row[2:], strict=True)) for row in rows for source in row[1].split(", ")}


TABLE = read_table()


class Site:
    """A store and a Larder. Each operation takes the directory of the files and their names, and
    returns the mount and the directory that have the results."""

    def __init__(self, store, larder):
        self.store, self.larder, self.said = store, larder, ""

    def cli(self, *words, code=None):
        done = self.larder.cli(*words, check=False)
        self.said += done.stderr
        assert code in (None, done.returncode), done.stderr
        return done.stderr

    def on_mount(self, script, top, names, result="from"):
        for name in names:
            # With `cwd`, Python would wait for the mount while it blocks the mock behind it.
            subprocess.run(["sh", "-ec", f"cd $2; {script}", "-", name, self.larder.fuse / "own" / top], check=True)
        return "own", f"{top}/{result}"

    def rename_directory(self, top, _names):
        os.rename(self.larder.fuse / "own" / top / "from", self.larder.fuse / "own" / top / "to")
        return "own", f"{top}/to"

    def each(self, command, to, top, names):
        for name in names:
            self.cli(command, f"/own/{top}/from/{name}", f"/{to}/{top}/to/{name}")
        return to, f"{top}/to"

    def job(self, command, to, top, _names):
        self.cli(*command.split(), f"/own/{top}/from", f"/{to}/{top}/to")
        return to, f"{top}/to"

    def restore(self, top, names):
        self.cli("snapshot", "create", "own", top, f"{top}/from", "--keep", code=0)
        for name in names:
            self.store.remove(f"{top}/from/{name}")
        self.cli("snapshot", "restore", f"own@{top}", "--yes", code=0)
        return "own", f"{top}/from"

    def exists(self, path):
        return self.larder.cli("stat", path, check=False).returncode == 0


def on_mount(script, result="from"):
    return lambda site, top, names: site.on_mount(script, top, names, result)


def commands(to):
    single = {it: lambda site, *files, it=it: site.each(it, to, *files) for it in ("cp", "mv")}
    return single | {it: lambda site, *files, it=it: site.job(it, to, *files) for it in ("sync", "mv -r")}


OPERATIONS = {
    "on the mount": {
        "chmod": on_mount("chmod u+x from/$1; chmod u-x from/$1"),
        "touch": on_mount("touch -d @1000000000 from/$1"),
        "append": on_mount("echo more >>from/$1"),
        "append, then touch": on_mount("echo more >>from/$1; touch -d @1000000000 from/$1; mv from/$1 from/new; mv from/new from/$1"),
        "truncate": on_mount("echo other >from/$1"),
        "rename": on_mount("mkdir -p to; mv from/$1 to/$1", "to"),
        "link": on_mount("mkdir -p to; ln from/$1 to/$1", "to"),
        "rename a directory": Site.rename_directory,
    },
    "within a mount": commands("own"),
    "to another mount": commands("twin"),
    "to another kind of store": commands("foreign"),
    "restore": {"restore": Site.restore},
}


@pytest.fixture(scope="module")
def sites(request, tmp_path_factory):
    """Starts the site of a kind of store when a test first needs it."""
    started = {}
    with contextlib.ExitStack() as stack:
        def site(kind):
            if kind not in started:
                directory = tmp_path_factory.mktemp("files")
                if kind in (stores.Azure, stores.Google):
                    store = kind(directory)
                    store.serve_at(stack.enter_context(serving(store.service)))
                else:
                    store = kind(request.getfixturevalue("radosgw" if kind is stores.CephBucket else "minio"), directory)
                larder = stack.enter_context(daemon(tmp_path_factory.mktemp("larder"), store.config, store.environment, fuse=True))
                larder.start()
                started[kind] = Site(store, larder)
            started[kind].said = ""
            return started[kind], f"case-{next(NUMBERS)}"

        yield site


def cases():
    for kind in stores.Bucket, stores.CephBucket, stores.Directory, stores.Azure, stores.Google:
        for column, operations in OPERATIONS.items():
            if any(row[column] for (_, source), row in TABLE.items() if source == kind.source):
                marks = [NEEDS_ROOT] * (kind is stores.Directory)
                yield from (pytest.param(kind, column, it, id=f"{kind.__name__}-{column}-{it}", marks=marks) for it in operations)


@pytest.mark.parametrize(("kind", "column", "operation"), list(cases()))
def test_each_cell_of_the_table(sites, kind, column, operation):
    site, top = sites(kind)
    store = site.store
    rows = [(attribute, sample) for attribute, samples in store.samples.items() for sample in samples]
    files = {f"file-{at}": row for at, row in enumerate(rows) if TABLE[row[0], kind.source][column]}
    store.put(f"{top}/plain", {})
    before = {}
    for name, (attribute, sample) in files.items():
        store.put(f"{top}/from/{name}", sample)
        before[name] = store.read("own", f"{top}/from/{name}", sample)
        assert before[name] != store.read("own", f"{top}/plain", sample), f"the store has no {attribute}"
    mount, to = OPERATIONS[column][operation](site, top, list(files))
    outcomes = {}
    for name, (attribute, sample) in files.items():
        if mount != "foreign" and site.exists(f"/{mount}/{to}/{name}") and store.read(mount, f"{to}/{name}", sample) == before[name]:
            outcome = "kept"
        elif re.search(f"cannot keep the file's [^;]*{attribute}", site.said) and site.exists(f"/own/{top}/from/{name}") and (
            operation == "mv -r" or not site.exists(f"/{mount}/{to}/{name}")
        ):
            # A job looks up an object's ACL only after the copy, before it removes the source.
            outcome = "refused"
        elif not site.exists(f"/{mount}/{to}/{name}"):
            outcome = "lost"
        elif any("not kept" in line and attribute in line for line in site.said.splitlines()):
            outcome = "reported"
        elif mount == "foreign":
            # What the other kind of store holds shows when the file comes back.
            site.cli("cp", f"/foreign/{to}/{name}", f"/own/{top}/back/{name}", code=0)
            outcome = "kept" if store.read("own", f"{top}/back/{name}", sample) == before[name] else "dropped silently"
        else:
            outcome = "dropped silently"
        outcomes[name, attribute] = outcome
    of_moves = {"reported": "refused"} if operation.startswith("mv") else {}
    cells = {(name, it): TABLE[it, kind.source][column] for name, it in outcomes}
    assert outcomes == {file: of_moves.get(cell, cell) for file, cell in cells.items()}, site.said


def test_the_table_has_no_row_without_a_sample(minio, tmp_path):
    named = {"S3": [*stores.Bucket.make_samples(minio), *stores.CephBucket.make_samples(None)]}
    named |= {it.source: it.samples for it in (stores.Directory(minio, tmp_path), stores.Azure(tmp_path), stores.Google(tmp_path))}
    assert set(TABLE) == {(attribute, source) for source, attributes in named.items() for attribute in attributes}


@pytest.mark.parametrize(("attribute", "old", "new"), [
    ("content headers", {"ContentType": "text/plain"}, {"ContentType": "text/html"}),
    ("content headers", {"CacheControl": "max-age=9999"}, {}),
    ("user metadata", {"Metadata": {"colour": "red"}}, {"Metadata": {"colour": "blue"}}),
    ("tags", {"Tagging": "team=red"}, {"Tagging": "team=blue"}),
    ("encryption", {}, {"ServerSideEncryption": "AES256"}),
])
def test_a_change_of_attributes_alone_is_found(sites, attribute, old, new):
    site, top = sites(stores.Bucket)
    store, key, both = site.store, f"{top}/page", (f"/own/{top}", f"/twin/{top}")
    for command in ["sync", "--checksum"], ["mv", "-r"]:
        store.s3.put_object(Bucket=store.buckets["twin"], Key=key, Body=stores.CONTENT, **old)
        store.put(key, new)
        wanted = store.read("own", key, old | new)
        assert attribute in site.cli("verify", "--read", *both, code=1)
        site.cli(*command, *both, code=0)
        assert store.read("twin", key, old | new) == wanted
        if command[0] == "sync":
            site.cli("verify", "--read", *both, code=0)


def test_protection_is_dropped_only_on_request_or_by_a_download(sites, tmp_path):
    site, top = sites(stores.Bucket)
    site.store.put(f"{top}/a", site.store.samples["encryption"][1])
    assert "not kept at the destination: encryption" in site.cli("cp", f"/own/{top}/a", f"file://{tmp_path}/read", code=0)
    assert "--drop-protection" in site.cli("mv", f"/own/{top}/a", f"file://{tmp_path}/moved")
    assert not (tmp_path / "moved").exists()
    assert "encryption" in site.cli("mv", "--drop-protection", f"/own/{top}/a", f"/foreign/{top}/a", code=0)
    assert not site.exists(f"/own/{top}/a") and site.exists(f"/foreign/{top}/a")


@pytest.mark.parametrize(("flags", "name"), [([], "/a"), (["-r"], "")])
def test_a_move_drops_tags_only_on_request(sites, flags, name):
    site, top = sites(stores.Bucket)
    site.store.put(f"{top}/a", site.store.samples["tags"][0])
    words = ["mv", *flags, f"/own/{top}{name}", f"/foreign/{top}{name}"]
    assert "--drop-protection" in site.cli(*words)
    assert site.exists(f"/own/{top}/a") and not site.exists(f"/foreign/{top}/a")
    assert "tags" in site.cli(*words, "--drop-protection", code=0)
    assert not site.exists(f"/own/{top}/a") and site.exists(f"/foreign/{top}/a")


def test_a_private_directory_is_moved_into_a_bucket_with_a_marker(sites):
    site, top = sites(stores.Directory)
    site.store.put(f"{top}/private/a", {})
    (site.store.top / "own" / top / "private").chmod(0o700)
    site.cli("mv", "-r", f"/own/{top}", f"/foreign/{top}", code=0)
    assert site.exists(f"/foreign/{top}/private/") and site.exists(f"/foreign/{top}/private/a")


def test_what_stands_in_for_an_encrypted_file_is_encrypted(sites):
    site, top = sites(stores.Bucket)
    store, sample = site.store, site.store.samples["encryption"][1]
    store.put(f"{top}/from/a", sample)
    wanted = store.read("own", f"{top}/from/a", sample)
    kept = lambda: {it["Key"] for it in store.s3.list_objects_v2(Bucket=store.buckets["own"], Prefix=".snapshots-of-larder/kept/").get("Contents", [])}
    before = kept()
    site.cli("snapshot", "create", "own", top, f"{top}/from", "--keep", code=0)
    assert [store.read("own", key, sample) for key in kept() - before] == [wanted]
    site.on_mount("sed -i s/conf/Conf/ from/$1", top, ["a"])
    until(lambda: store.s3.get_object(Bucket=store.buckets["own"], Key=f"{top}/from/a")["Body"].read() == b"Confidential")
    assert store.read("own", f"{top}/from/a", sample) == wanted


@FULL
def test_a_file_that_is_sent_in_parts_keeps_its_attributes(sites):
    site, top = sites(stores.Bucket)
    store = site.store
    samples = [store.samples[it][-1] for it in ("encryption", "object lock", "tags")]
    store.put(f"{top}/from/a", samples[0] | samples[1] | samples[2], bytes(70 * MIB))
    read = lambda: [store.read("own", f"{top}/from/a", it) for it in samples]
    wanted = read()
    site.on_mount("echo more >>from/$1", top, ["a"])
    assert read() == wanted
    site.restore(top, ["a"])
    assert read() == wanted


def access(path):
    found = path.stat()
    return found.st_uid, found.st_gid, stat.S_IMODE(found.st_mode), {it: os.getxattr(path, it) for it in os.listxattr(path) if "larder" not in it}


@NEEDS_ROOT
@pytest.mark.parametrize("command", ["sync", "mv -r", "restore"])
def test_directories_keep_owner_and_permissions(sites, command):
    site, top = sites(stores.Directory)
    source = site.store.top / "own" / top / "from"
    site.store.put(f"{top}/from/ana/letters/first", {"owner": (1001, 1001)})
    (source / "empty").mkdir()
    for name, mode in {"": 0o750, "ana": 0o700, "ana/letters": 0o3770, "empty": 0o1777}.items():
        os.chown(source / name, 1001, 1002)
        (source / name).chmod(mode)
    os.setxattr(source / "ana/letters", "system.posix_acl_default", stores.Directory.ACL)
    look = lambda root: {str(it.relative_to(root)): access(it) for it in [root, *root.rglob("*")]}
    wanted = look(source)
    if command == "restore":
        before = set((site.store.top / "own").glob(".snapshots-of-larder/kept/*/*"))
        site.cli("snapshot", "create", "own", top, f"{top}/from", "--keep", code=0)
        kept = set((site.store.top / "own").glob(".snapshots-of-larder/kept/*/*")) - before
        assert [access(it)[2] for it in kept] == [0o600], "the copy is not behind the private directory"
        shutil.rmtree(source)
        site.cli("snapshot", "restore", f"own@{top}", "--yes", code=0)
        assert look(source) == wanted
        return
    site.cli(*command.split(), f"/own/{top}/from", f"/twin/{top}/to", code=0)
    assert look(site.store.top / "twin" / top / "to") == wanted
    if command == "sync":
        os.chown(source / "ana/letters/first", 1003, 1003)
        (source / "ana/letters").chmod(0o700)
        site.cli("sync", f"/own/{top}/from", f"/twin/{top}/to", code=0)
        assert look(site.store.top / "twin" / top / "to") == look(source)
