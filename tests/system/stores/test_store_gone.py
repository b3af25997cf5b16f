# SPDX-License-Identifier: Apache-2.0
"""A store that is gone, or fails a listing, never looks empty, and its files never look deleted."""

import concurrent.futures
import contextlib
import errno
import importlib
import os
import pathlib
import shutil
from collections.abc import Callable, Iterator
from types import ModuleType, SimpleNamespace
from typing import Any

import pytest
from botocore.exceptions import ClientError
from support.clouds import AZURE_KEY, DATE, Azure, Blob, Google, daemon, parse
from support.harness import Larder, until
from support.hub_mock import Hub, Repository, refused
from support.python_nodes import keys_of
from support.stores import mount, serving

Reply = tuple[int, dict[str, Any], Any]
NOT_FOUND = 3
S3_KEYS = {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b", "AWS_REGION": "us-east-1"}


def s3_error(status: int, code: str) -> Reply:
    return status, {}, f"<Error><Code>{code}</Code></Error>".encode()


def s3_page(key: str, etag: str = "1", token: str = "") -> Reply:
    entry = f"<Contents><Key>{key}</Key><Size>1</Size><ETag>{etag}</ETag></Contents>" if key else ""
    more = f"<IsTruncated>true</IsTruncated><NextContinuationToken>{token}</NextContinuationToken>" if token else ""
    return 200, {}, f"<ListBucketResult>{entry}{more}</ListBucketResult>".encode()


def s3(request: Any) -> Reply:
    path, query = parse(request)
    if "list-type" in query:
        return s3_page("a" if "a".startswith(query.get("prefix", "")) else "")
    return (200, {"etag": '"1"', "last-modified": DATE}, b"a") if path == "/bucket/a" else s3_error(404, "NoSuchKey")


def webhdfs(request: Any) -> Reply:
    path, query = parse(request)
    file = {"pathSuffix": "a", "type": "FILE", "length": 1, "modificationTime": 1, "permission": "644"}
    listing = {"partialListing": {"FileStatuses": {"FileStatus": [file]}}, "remainingEntries": 0}
    answers = {
        ("root", "LISTSTATUS_BATCH"): {"DirectoryListing": listing},
        ("root", "GETFILESTATUS"): {"FileStatus": {**file, "type": "DIRECTORY"}},
    }
    found = answers.get((path.removeprefix("/webhdfs/v1/"), query["op"]))
    return (200, {}, found) if found else HDFS_MISSING


HDFS_MISSING: Reply = 404, {}, {"RemoteException": {"exception": "FileNotFoundException", "message": "File does not exist"}}


def mock_stores() -> dict[str, tuple[str, Callable[[Any], Reply], Reply]]:
    """The URI of each kind of store, its answers while it has the file `a`, and its answer once it is gone."""
    azure, google, hub = Azure(), Google(), Hub()
    azure.blobs["a"] = Blob(b"a")
    google.store("a", b"a")
    hub.repositories["models/org/model"] = Repository({"a": b"a"})
    return {
        "bucket": ("s3://bucket", s3, s3_error(404, "NoSuchBucket")),
        "gateway": ("s3://bucket", s3, (404, {}, b"<html>no such route")),
        "azure": ("az://box", azure, Azure.error(404, "ContainerNotFound")),
        "google": ("gs://bucket", google, s3_error(404, "NoSuchBucket")),
        "hdfs": ("webhdfs://cluster/root", webhdfs, HDFS_MISSING),
        "hub": ("hf://models/org/model", hub.answer, refused(404, "Repository not found", "RepoNotFound")),
    }


def wrong_answers(larder: Larder, name: str, backup: pathlib.Path) -> list[str]:
    """The requests that succeed, or say that something does not exist."""
    top, s3 = larder.fuse / name, larder.s3
    fs = importlib.import_module("larder.fsspec").LarderFileSystem(endpoint=larder.url, timeout=2, **keys_of(larder))

    def command(*arguments: Any) -> None:
        if (code := larder.cli(*arguments, check=False).returncode) not in (0, NOT_FOUND):
            raise OSError(errno.EIO, f"exit code {code}")

    def is_wrong(call: Callable[[], Any]) -> bool:
        try:
            call()
        except OSError as error:
            return error.errno == errno.ENOENT
        except ClientError as error:
            return bool(error.response["ResponseMetadata"]["HTTPStatusCode"] == 404)
        return True

    # A listing comes first: a 404 without a body needs it to outdate the last sign of the bucket.
    wrong = ["readdir"] * is_wrong(lambda: os.listdir(top))
    calls: dict[str, Callable[[], Any]] = {
        "stat": lambda: os.stat(top / "a"),
        "stat below": lambda: os.stat(top / "d/b"),
        "ListObjects": lambda: s3.list_objects_v2(Bucket=name),
        "ListObjects below": lambda: s3.list_objects_v2(Bucket=name, Prefix="d/", Delimiter="/"),
        "HeadObject": lambda: s3.head_object(Bucket=name, Key="b"),
        "GetObject": lambda: s3.get_object(Bucket=name, Key="c"),
        "larder ls": lambda: command("ls", f"/{name}"),
        "larder stat": lambda: command("stat", f"/{name}/e"),
        "larder sync": lambda: command("sync", "--delete", "--max-delete", "100%", f"/{name}", f"file://{backup}"),
        "fsspec find": lambda: fs.find(name),
        "fsspec exists": lambda: fs.exists(f"{name}/f"),
    }
    with concurrent.futures.ThreadPoolExecutor(len(calls)) as pool:
        return wrong + [it for it, verdict in zip(calls, pool.map(is_wrong, calls.values()), strict=True) if verdict]


def test_no_front_end_takes_a_lost_store_for_an_empty_one(package: ModuleType, tmp_path: pathlib.Path) -> None:
    state, stores = SimpleNamespace(is_gone=False), mock_stores()
    for directory in ("directory", "backup"):
        (tmp_path / directory).mkdir()
        (tmp_path / directory / "a").write_text("a")
    config = mount(f"file://{tmp_path}/directory", "directory", freshness="always")
    with contextlib.ExitStack() as stack:
        for name, (uri, answer, gone) in stores.items():
            url = stack.enter_context(serving(lambda it, answer=answer, gone=gone: gone if state.is_gone else answer(it)))
            config += mount(uri, name, endpoint=url, freshness="always", **({"anonymous": True} if name == "google" else {}))
        larder = stack.enter_context(daemon(tmp_path, config, S3_KEYS | AZURE_KEY, fuse=True))
        larder.start()
        names = ["directory", *stores]
        for name in names:
            assert os.listdir(larder.fuse / name) == ["a"] and not (larder.fuse / name / "b").exists()
            assert larder.cli("stat", f"/{name}/b", check=False).returncode == NOT_FOUND
        state.is_gone = True
        shutil.rmtree(tmp_path / "directory")
        with concurrent.futures.ThreadPoolExecutor(len(names)) as pool:
            found = pool.map(lambda name: wrong_answers(larder, name, tmp_path / "backup"), names)
            assert dict(zip(names, found, strict=True)) == {name: [] for name in names}
    assert (tmp_path / "backup/a").exists()


@pytest.fixture(scope="module")
def scripted(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    """A node over a bucket whose answers come from `answer`."""
    store = SimpleNamespace(answer=s3)
    with serving(lambda request: store.answer(request)) as url:
        config = mount("s3://bucket", endpoint=url, freshness="always")
        with daemon(tmp_path_factory.mktemp("scripted"), config, S3_KEYS, fuse=True) as store.larder:
            store.larder.start()
            yield store


@pytest.mark.parametrize("failure", [
    s3_error(404, "NoSuchKey"), s3_error(403, "AccessDenied"), s3_error(400, "InvalidArgument"), (200, {}, b"<ListBucketResult>"),
], ids=["404", "403", "400", "cut"])
def test_a_later_page_that_fails_does_not_end_the_listing(scripted: Any, failure: Reply) -> None:
    scripted.answer = lambda request: failure if "continuation-token" in request.path else s3_page("z", token="t")
    with pytest.raises(OSError) as caught:
        os.listdir(scripted.larder.fuse / "lake")
    assert caught.value.errno != errno.ENOENT
    assert scripted.larder.cli("ls", "/lake", check=False).returncode not in (0, NOT_FOUND)


def test_a_file_is_not_left_out_because_its_version_cannot_be_fetched(scripted: Any) -> None:
    scripted.answer = lambda request: s3_page("a", etag="") if "list-type" in request.path else s3_error(403, "AccessDenied")
    with pytest.raises(PermissionError):
        os.listdir(scripted.larder.fuse / "lake")


def test_an_open_directory_of_a_removed_mount_is_not_empty(scripted: Any, tmp_path: pathlib.Path) -> None:
    (tmp_path / "a").write_text("a")
    larder = scripted.larder
    larder.cli("mount", "add", "brief", f"file://{tmp_path}")
    until((larder.fuse / "brief").exists)
    with os.scandir(larder.fuse / "brief") as entries:
        larder.cli("mount", "remove", "brief")
        with pytest.raises(OSError):
            list(entries)
