# SPDX-License-Identifier: Apache-2.0
"""Azure: Azurite, and a small server for the tokens and the hierarchical namespace that it lacks."""

import base64
import re
import time
import urllib.parse

import pytest
from azure.storage.blob import ContainerClient, generate_container_sas
from support.harness import FULL
from support.named_keys import code, get
from support.stores import conforms, mount, refusal, serving, started

KEY = base64.b64encode(b"larder-secret").decode()


@FULL
@pytest.mark.timeout(900)
def test_a_container_by_key_and_by_sas(make_larder, tmp_path):
    with started("azurite.sh", tmp_path / "server") as url:
        told = f"AccountName=larder;AccountKey={KEY};BlobEndpoint={url}/larder"
        (container := ContainerClient.from_connection_string(told, "box")).create_container()
        conforms("az://box/a prefix", {"AZURE_STORAGE_CONNECTION_STRING": told})
        sas = generate_container_sas("larder", "box", KEY, permission="racwdl", expiry="2100-01-01T00:00:00Z")
        config = mount("az://box/p", endpoint=f"{url}/larder", writable=True)
        larder = make_larder({}, config=config, environment={"AZURE_STORAGE_SAS_TOKEN": f"?{sas}"})
        larder.start()
        larder.s3.put_object(Bucket="lake", Key="a.csv", Body=b"x", Metadata={"a-b": "c"})
        about = container.get_blob_client("p/a.csv").get_blob_properties()
        assert (about.metadata, about.content_settings.content_type) == ({"a_b": "c"}, "text/csv")
        assert "sig=" not in larder.log.read_text() + larder.cli("--json", "status").stdout
        wrong = {"AZURE_STORAGE_ACCOUNT": "larder", "AZURE_STORAGE_KEY": "b3RoZXI="}
        assert "denied access" in refusal(make_larder({}, config=config, environment=wrong))


@pytest.mark.parametrize("identity", ["workload", "managed"])
def test_a_hierarchical_namespace_is_listed_in_the_order_of_keys(make_larder, tmp_path, identity):
    # In the order and the form that Azure documents for such an account, one entry a page.
    levels = {"": ["A/", "A-B", "empty/"], "A/": ["A/x", "A/y "], "empty/": []}
    date = "Thu, 01 Jan 2026 00:00:00 GMT"

    def answer(request):
        path, _, query = request.path.partition("?")
        if "token" in path:
            assert (b"of-the-pod" in request.body) == (identity == "workload")
            until = {"expires_on": str(int(time.time()) + 3600)} if identity == "managed" else {"expires_in": 3600}
            return 200, {}, {"access_token": "good", **until}
        assert request.headers["authorization"] == "Bearer good"
        if not (query := dict(urllib.parse.parse_qsl(query))):
            kind = "directory" if f"{path[5:]}/" in levels else "file"
            return 200, {"etag": '"0x1"', "last-modified": date, "x-ms-resource-type": kind}, b"x" * (kind == "file")
        names, at, entry = levels.get(query.get("prefix", ""), []), int(query.get("marker", 0)), ""
        for name in names[at:at + 1]:
            tag, kind = ("BlobPrefix", "directory") if name in levels else ("Blob", "file")
            entry = f"""<{tag}><Name>{name}</Name><Properties><Last-Modified>{date}</Last-Modified><Etag>0x1</Etag>
                <ResourceType>{kind}</ResourceType><Content-Length>1</Content-Length></Properties></{tag}>"""
        marker = f"<NextMarker>{at + 1 if names[at + 1:] else ''}</NextMarker>"
        return 200, {}, f"\ufeff<EnumerationResults><Blobs>{entry}</Blobs>{marker}</EnumerationResults>".encode()

    with serving(answer) as url:
        (tmp_path / "token").write_text("of-the-pod")
        environment = {"PATH": "/none", "AZURE_IMDS_ENDPOINT": f"{url}/token", "AZURE_AUTHORITY_HOST": url}
        if identity == "workload":
            environment.update(AZURE_TENANT_ID="t", AZURE_CLIENT_ID="c", AZURE_FEDERATED_TOKEN_FILE=tmp_path / "token")
        config = mount("abfss://box@account.dfs.core.windows.net", endpoint=url)
        (larder := make_larder({}, config=config, environment=environment)).start()
        pages = larder.s3.get_paginator("list_objects_v2").paginate(Bucket="lake", MaxKeys=2)
        assert list(pages.search("Contents[].Key")) == ["A-B", "A/x", "A/y ", "empty/"]
        assert get(larder.s3, "A") == "NoSuchKey"
        for _ in range(2):
            larder.cli("sync", "/lake", f"file://{tmp_path}/copy", "--delete")
            assert sorted(it.name for it in (tmp_path / "copy").rglob("*") if it.is_file()) == ["A-B", "x", "y "]


def test_no_name_reaches_the_blob_of_another(make_larder):
    """An empty container with a hierarchical namespace, which changes names as Azure does."""
    blobs = {}

    def answer(request):
        path, _, query = request.path.partition("?")
        name = re.sub(r"\.*[/\\]+", "/", urllib.parse.unquote(path[5:])).rstrip(".")
        if "restype=account" in query:
            return 200, {"x-ms-is-hns-enabled": "true"}, b""
        if "comp=list" in query:
            is_file = any(f"prefix={it}%2F" in query for it in ["a", "d%2Fa"])
            return 409 if is_file else 200, {}, b"<EnumerationResults><Blobs/></EnumerationResults>"
        if request.command == "PUT":
            blobs[name] = None if request.headers["x-ms-meta-hdi_isfolder"] else request.body
        if name not in blobs:
            return 404, {}, b""
        body = blobs.pop(name) if request.command == "DELETE" else blobs[name]
        return 200, {"etag": '"1"', "x-ms-resource-type": "directory" if body is None else "file"}, body or b""

    with serving(answer) as url:
        environment = {"AZURE_STORAGE_ACCOUNT": "larder", "AZURE_STORAGE_KEY": KEY}
        (larder := make_larder({}, config=mount("az://box", endpoint=url, writable=True), environment=environment)).start()
        put = lambda key, body, **more: code(larder.s3.put_object, Bucket="lake", Key=key, Body=body, **more)
        assert [put("d/", b""), put("d/a", b"kept")] == ["ok", "ok"]
        for key in ["d/a.", "d./a", "d\\a", "d//a"]:
            assert put(key, b"other") != "ok" and get(larder.s3, key) == "NoSuchKey"
            assert code(larder.s3.delete_object, Bucket="lake", Key=key) == "InvalidArgument"
        assert put("b", b"", ContentDisposition="attachment; filename=ü") not in ("ok", "InternalError")
        assert blobs == {"d": None, "d/a": b"kept"}
        assert larder.s3.list_objects_v2(Bucket="lake", Prefix="d/a/b/")["KeyCount"] == 0


def test_a_principal_that_is_refused_does_not_become_the_machine(make_larder):
    def answer(request):
        if "oauth2" in request.path:
            return 401, {}, {}
        if "machine" in request.path:
            return 200, {}, {"access_token": "machine", "expires_on": str(int(time.time()) + 3600)}
        return 200, {}, b"<EnumerationResults><Blobs/></EnumerationResults>"

    with serving(answer) as url:
        environment = {"PATH": "/none", "AZURE_IMDS_ENDPOINT": f"{url}/machine", "AZURE_AUTHORITY_HOST": url,
                       "AZURE_TENANT_ID": "t", "AZURE_CLIENT_ID": "c", "AZURE_CLIENT_SECRET": "expired"}
        larder = make_larder({}, config=mount("az://box", endpoint=url), environment=environment)
        assert "client secret token request failed" in refusal(larder)
