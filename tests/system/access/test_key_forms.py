# SPDX-License-Identifier: Apache-2.0
"""A key that a store or a proxy would resolve to another one is refused, whatever they call themselves."""

import contextlib
import posixpath
import re
import urllib.parse

import pytest
from support.forwarding import running
from support.named_keys import code
from support.stores import serving

ALIASES = {
    "in/../../outside/file": posixpath.normpath,
    "in/%2e%2e/%2e%2e/outside/file": lambda key: posixpath.normpath(urllib.parse.unquote(key)),
    "in/..;/..;/outside/file": lambda key: posixpath.normpath(key.replace("..;", "..")),
    "in//file": lambda key: re.sub("/+", "/", key),
    "in\\file": lambda key: re.sub(r"[\\/]+", "/", key),
}


@contextlib.contextmanager
def mounted(directory, objects, resolve):
    """A Larder whose store has no name, and passes each key through `resolve`."""
    received = []

    def answer(request):
        received.append(urllib.parse.unquote(f"{request.path} {request.headers.get('x-amz-copy-source')} ") + request.body.decode())
        path, _, query = request.path.partition("?")
        key, query = resolve(urllib.parse.unquote(path).removeprefix("/bucket/")), urllib.parse.parse_qs(query)
        if "list-type" in query:
            keys = [it for it in sorted(objects) if it.startswith(query["prefix"][0])]
            entries = "".join(f'<Contents><Key>{it}</Key><Size>1</Size><ETag>"1"</ETag></Contents>' for it in keys)
            return 200, {}, f"<ListBucketResult><IsTruncated>false</IsTruncated>{entries}</ListBucketResult>".encode()
        if request.command == "PUT":
            objects[key] = request.body
        elif key not in objects:
            return 404, {}, b"<Error><Code>NoSuchKey</Code></Error>"
        elif request.command == "DELETE":
            del objects[key]
        return 200, {"etag": '"1"'}, objects[key] if request.command in ("GET", "HEAD") else b""

    keys = {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b", "AWS_REGION": "us-east-1"}
    with serving(answer) as url, running(directory, {"lake": "s3://bucket/mount"}, {"AWS_ENDPOINT_URL": url, **keys}) as larder:
        yield larder.s3, received


@pytest.mark.parametrize("key", ALIASES)
def test_an_alias_never_reaches_a_store_that_resolves_it(tmp_path, key):
    place = {"Bucket": "lake", "Key": key}
    with mounted(tmp_path, {"mount/in/file": b"1", "outside/file": b"2"}, ALIASES[key]) as (s3, received):
        assert code(s3.get_object, **place) == "NoSuchKey"
        assert s3.list_objects_v2(Bucket="lake", Prefix=f"{key}/")["KeyCount"] == 0
        assert {
            code(s3.put_object, **place), code(s3.delete_object, **place), code(s3.create_multipart_upload, **place),
            code(s3.copy_object, Bucket="lake", Key="copy", CopySource=place),
            code(s3.delete_objects, Bucket="lake", Delete={"Objects": [{"Key": key}]}),
            code(s3.list_object_versions, Bucket="lake", Prefix=f"{key}/"),
            code(s3.list_multipart_uploads, Bucket="lake", Prefix=f"{key}/"),
        } == {"InvalidArgument"}
        assert [it for it in received if key in it] == []


def test_an_empty_mount_is_probed_with_an_object_that_is_removed(tmp_path):
    with mounted(tmp_path, objects := {"outside/file": b"2"}, posixpath.normpath) as (s3, _):
        place = {"Bucket": "lake", "Key": "../outside/file"}
        assert (code(s3.get_object, **place), code(s3.put_object, **place)) == ("NoSuchKey", "InvalidArgument")
        assert objects == {"outside/file": b"2"}


def test_a_store_that_keeps_keys_as_they_are_gets_all_of_them(tmp_path):
    with mounted(tmp_path, objects := {}, lambda key: key) as (s3, _):
        for key in ALIASES:
            s3.put_object(Bucket="lake", Key=key, Body=b"1")
        assert sorted(objects) == sorted(f"mount/{key}" for key in ALIASES)
