# SPDX-License-Identifier: Apache-2.0
"""Directories that the store renames itself: those of Azure and Google with a hierarchical namespace."""

import errno
import fcntl
import os
import subprocess
import urllib.parse
from io import FileIO

import pytest
from support.clouds import AZURE_KEY, FOLDER, Blob, Google, Hierarchy, daemon, parse
from support.harness import WAIT_S, free_port, until
from support.nodes import others
from support.stores import mount, serving

FILES = {"d/f": b"file", "d/e/g": b"below"}


def moved(entries, old, new):
    return {new + name[len(old):] if f"{name}/".startswith(f"{old}/") else name: it for name, it in entries.items()}


class RenamingAzure(Hierarchy):
    uri = "az://box"
    settings = ()

    def __init__(self):
        super().__init__()
        self.blobs = {name: Blob(metadata=dict(FOLDER)) for name in ["d", "d/e"]} | {name: Blob(it) for name, it in FILES.items()}
        self.is_denied, self.sources, self.after_rename = False, [], lambda: None

    def files(self):
        return {name: it.body for name, it in self.blobs.items() if it.body}

    def rename(self, source, name, request):
        self.sources.append(source)
        old = urllib.parse.unquote(source.partition("?")[0]).removeprefix("/box/")
        if self.is_denied:
            return self.error(403, "AuthorizationFailure")
        if name in self.blobs:
            return self.error(409, "PathAlreadyExists")
        if "continuation" not in parse(request)[1]:
            return 201, {"x-ms-continuation": "a+b/c="}, b""
        self.blobs = moved(self.blobs, old, name)
        return self.after_rename() or (201, {}, b"")


class RenamingGoogle(Google):
    uri = "gs://bucket"
    settings = (("anonymous", True),)

    def __init__(self):
        super().__init__()
        for name, body in FILES.items():
            self.store(name, body)
        self.is_denied, self.after_rename, self.empty_folders, self.polls = False, lambda: None, set(), 0

    def files(self):
        return {name: body for name, (body, _) in self.objects.items() if body and not name.startswith(".")}

    def __call__(self, request):
        path, query = parse(request)
        call = path.removeprefix("/storage/v1/b/bucket/")
        if call == "storageLayout":
            return 200, {}, {"hierarchicalNamespace": {"enabled": True}}
        if call.startswith("operations/"):
            self.polls += 1
            return 200, {}, {"name": call, "done": self.polls % 2 == 0}
        if call.startswith("folders/"):
            return self.folder(request.command, *(it.strip("/") for it in call.removeprefix("folders/").split("/renameTo/folders/")))
        status, headers, body = super().__call__(request)
        if call == "o" and "delimiter" in query:
            start = len(query.get("prefix", ""))
            prefixes = {it["name"][:it["name"].index("/", start) + 1] for it in body["items"] if "/" in it["name"][start:]}
            body = {"items": [it for it in body["items"] if "/" not in it["name"][start:]], "prefixes": sorted(prefixes)}
        return status, headers, body

    def folder(self, method, old, new=None):
        if self.is_denied:
            return 403, {}, {}
        if method == "DELETE" and old in self.empty_folders:
            self.empty_folders.remove(old)
            return 204, {}, b""
        if method == "DELETE" or new in self.empty_folders or any(it.startswith(f"{new}/") for it in self.objects):
            return 409, {}, {"error": {"message": "The folder exists.", "errors": [{"reason": "conflict"}]}}
        self.objects = {name: (body, it | {"name": name}) for name, (body, it) in moved(self.objects, old, new).items()}
        return self.after_rename() or (200, {}, {"name": "projects/_/buckets/bucket/operations/1"})


@pytest.fixture(params=[RenamingAzure, RenamingGoogle], ids=["azure", "google"])
def store(request):
    with serving(store := request.param()) as url:
        store.config = mount(store.uri, endpoint=url, writable=True, shared=True, **dict(store.settings))
        yield store


@pytest.fixture
def larder(store, tmp_path):
    with daemon(tmp_path, store.config, AZURE_KEY, fuse=True) as larder:
        larder.start()
        yield larder


def test_a_directory_is_renamed_without_a_copy(store, larder):
    lake = larder.fuse / "lake"
    store.empty_folders = {"new ü"}
    with FileIO(lake / "d/e/g") as reader, FileIO(lake / "d/f", "a") as log:
        log.write(b" and"), (lake / "d").rename(lake / "new ü")
        assert store.files() == moved(FILES, "d", "new ü") and store.writes == []
        assert reader.readall() == b"below" and os.listdir(lake) == ["new ü"]
        log.write(b" more")
    assert store.files() == {"new ü/f": b"file and more", "new ü/e/g": b"below"}


def test_a_refused_rename_is_made_by_copies(store, larder):
    store.is_denied = True
    (larder.fuse / "lake/d").rename(larder.fuse / "lake/new")
    assert store.files() == moved(FILES, "d", "new")
    larder.wait_for_log("cannot rename a directory atomically")


@pytest.mark.parametrize("lost", ["reply", "process"])
def test_a_rename_succeeds_if_it_has_taken_effect(store, larder, lost):
    store.after_rename = lambda: (lost == "process" and larder.crash()) or (500, {}, b"")
    with subprocess.Popen(["mv", "-T", "d", "new"], cwd=larder.fuse / "lake") as mover:
        if lost == "process":
            until(lambda: larder.process.poll() is not None), larder.start()
        assert mover.wait(WAIT_S) == 0
    assert store.files() == moved(FILES, "d", "new") and store.writes == []
    assert (larder.fuse / "lake/new/e/g").read_bytes() == b"below"


def test_the_source_of_a_rename_has_the_shared_access_signature(tmp_path):
    environment = {"AZURE_STORAGE_ACCOUNT": "larder", "AZURE_STORAGE_SAS_TOKEN": "sv=1&sig=a%2Fb"}
    with serving(store := RenamingAzure()) as url, daemon(tmp_path, mount(store.uri, endpoint=url, writable=True), environment, fuse=True) as larder:
        larder.start()
        (larder.fuse / "lake/d").rename(larder.fuse / "lake/new")
    assert set(store.sources) == {"/box/d?sv=1&sig=a%2Fb"}


def test_another_node_follows_the_rename_and_prevents_it_with_a_lock(tmp_path):
    (key := tmp_path / "key").write_text("a secret of the cluster that is long enough\n")
    ports = free_port(), free_port()
    with serving(store := RenamingAzure()) as url:
        configs = [f'[cluster]\nlisten = "127.0.0.1:{it}"\njoin = ["127.0.0.1:{ports[0]}"]\nkey_file = "{key}"\n'
                   + mount(store.uri, endpoint=url, writable=True, shared=True) for it in ports]
        with daemon(tmp_path, configs[0], AZURE_KEY, fuse=True) as one, daemon(tmp_path, configs[1], AZURE_KEY, fuse=True) as two:
            one.start(), two.start(), until(lambda: others(one) == others(two) == ["ok"])
            with FileIO(two.fuse / "lake/d/e/g") as reader, FileIO(two.fuse / "lake/d/f", "a") as log:
                fcntl.flock(reader, fcntl.LOCK_SH), log.write(b" and")
                with pytest.raises(OSError, match=os.strerror(errno.EBUSY)):
                    (one.fuse / "lake/d").rename(one.fuse / "lake/new")
                fcntl.flock(reader, fcntl.LOCK_UN), (one.fuse / "lake/d").rename(one.fuse / "lake/new")
                assert reader.readall() == b"below" and os.listdir(two.fuse / "lake") == ["new"]
                log.write(b" more")
    assert (store.files()["new/f"], "d" in store.blobs) == (b"file and more", False)
