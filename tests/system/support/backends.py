# SPDX-License-Identifier: Apache-2.0
"""An empty store of each kind, reached by its own API and not through Larder.

A store has `uri`, `settings` and `environment` for a mount; `put(key, content)`; `stored(prefix)`,
which returns the files below a prefix without directory markers; and `empty()`.
"""

import base64
import getpass
import itertools
import json
import shutil
import string
import urllib.parse
import urllib.request

import pytest
from azure.storage.blob import ContainerClient, generate_container_sas

from support.harness import FULL, WAIT_S, Larder, stop_all
from support.hdfs import hdfs
from support.servers import Lake
from support.stores import started
from support.trees import read_tree, write_tree

S3_SERVERS = ("minio", "seaweedfs", "garage", "radosgw")
NUMBERS = itertools.count()


def request(url, method="GET", body=None, content_type="application/octet-stream"):
    sent = urllib.request.Request(url, body, {"content-type": content_type}, method=method)
    with urllib.request.urlopen(sent, timeout=4 * WAIT_S) as reply:
        return reply.read()


class Directory:
    def __init__(self, top):
        top.mkdir()
        self.top, self.uri, self.settings, self.environment = top, f"file://{top}", {}, {}

    def put(self, key, content):
        write_tree(self.top, {key: content})

    def stored(self, prefix=""):
        return read_tree(self.top / prefix)

    def empty(self):
        shutil.rmtree(self.top)


class S3(Lake):
    def __init__(self, server):
        super().__init__(server, None)
        self.uri, self.settings = f"s3://{self.bucket}", {}
        self.environment = {"AWS_ENDPOINT_URL": server.url, **server.environment()}


class Google:
    def __init__(self, url):
        bucket = f"bucket-{next(NUMBERS)}"
        request(f"{url}/storage/v1/b", "POST", json.dumps({"name": bucket}).encode(), "application/json")
        self.objects = f"{url}/storage/v1/b/{bucket}/o"
        self.uploads = f"{url}/upload/storage/v1/b/{bucket}/o"
        self.uri, self.environment = f"gs://{bucket}/p", {}
        self.settings = {"endpoint": url, "anonymous": True}

    def put(self, key, content):
        request(f"{self.uploads}?uploadType=media&name={urllib.parse.quote(f'p/{key}')}", "POST", content)

    def urls(self, prefix):
        listing = json.loads(request(f"{self.objects}?prefix={urllib.parse.quote(prefix)}"))
        assert "nextPageToken" not in listing
        names = [it["name"] for it in listing.get("items", []) if not it["name"].endswith("/")]
        return {it[len(prefix):]: f"{self.objects}/{urllib.parse.quote(it, safe='')}" for it in names}

    def stored(self, prefix=""):
        return {name: request(f"{url}?alt=media") for name, url in self.urls(f"p/{prefix}").items()}

    def empty(self):
        for url in self.urls("").values():
            request(url, "DELETE")


class Azure:
    def __init__(self, url):
        key, name = base64.b64encode(b"larder-secret").decode(), f"box-{next(NUMBERS)}"
        connection = f"AccountName=larder;AccountKey={key};BlobEndpoint={url}/larder"
        self.container = ContainerClient.from_connection_string(connection, name)
        self.container.create_container()
        self.uri, self.settings = f"az://{name}/p", {"endpoint": f"{url}/larder"}
        sas = generate_container_sas("larder", name, key, permission="racwdl", expiry="2100-01-01T00:00:00Z")
        self.environment = {"AZURE_STORAGE_SAS_TOKEN": f"?{sas}"}

    def put(self, key, content):
        self.container.upload_blob(f"p/{key}", content, overwrite=True)

    def stored(self, prefix=""):
        blobs = self.container.list_blobs(f"p/{prefix}", include=["metadata"])
        names = [it.name for it in blobs if it.name[-1] != "/" and "hdi_isfolder" not in (it.metadata or {})]
        return {it.removeprefix(f"p/{prefix}"): self.container.download_blob(it).readall() for it in names}

    def empty(self):
        self.container.delete_container()


class Hdfs:
    """Larder speaks `scheme`; the test always speaks WebHDFS to the active NameNode."""

    def __init__(self, scheme, environment, web):
        top = f"scenario-{next(NUMBERS)}"
        self.top, self.uri, self.environment = f"{web[0]}/webhdfs/v1/{top}", f"{scheme}://both/{top}", environment
        self.settings = {"endpoint": ",".join(web[::-1])} if scheme == "webhdfs" else {}
        request(self.url("", "MKDIRS"), "PUT")

    def url(self, key, operation):
        return f"{self.top}/{urllib.parse.quote(key)}?user.name={getpass.getuser()}&op={operation}"

    def at_datanode(self, key, operation, method="GET", body=None):
        """The NameNode's redirect leaves letters beyond ASCII unescaped."""
        location = json.loads(request(self.url(key, f"{operation}&noredirect=true"), method))["Location"]
        return request(urllib.parse.quote(location, safe=string.punctuation), method, body)

    def put(self, key, content):
        self.at_datanode(key, "CREATE&overwrite=true", "PUT", content)

    def files(self, directory=""):
        for status in json.loads(request(self.url(directory, "LISTSTATUS")))["FileStatuses"]["FileStatus"]:
            key = directory + status["pathSuffix"]
            yield from [key] if status["type"] == "FILE" else self.files(f"{key}/")

    def stored(self, prefix=""):
        keys = [key for key in self.files() if key.startswith(prefix)]
        return {key[len(prefix):]: self.at_datanode(key, "OPEN") for key in keys}

    def empty(self):
        request(self.url("", "DELETE&recursive=true"), "DELETE")


@pytest.fixture(scope="module")
def fake_gcs(tmp_path_factory):
    with started("fake-gcs.sh", tmp_path_factory.mktemp("fake-gcs")) as url:
        yield url


@pytest.fixture(scope="module")
def azurite(tmp_path_factory):
    with started("azurite.sh", tmp_path_factory.mktemp("azurite")) as url:
        yield url


@pytest.fixture(scope="module")
def minicluster(tmp_path_factory):
    with hdfs(tmp_path_factory.mktemp("hdfs")) as (environment, web, _):
        yield environment, web


@pytest.fixture(params=["directory", "minio", *(
    pytest.param(kind, marks=[FULL, pytest.mark.timeout(900)])
    for kind in ("seaweedfs", "garage", "radosgw", "google", "azure", "hdfs", "webhdfs")
)])
def store(request, tmp_path):
    kind, fixture = request.param, request.getfixturevalue
    if kind == "directory":
        made = Directory(tmp_path / "store")
    elif kind == "google":
        made = Google(fixture("fake_gcs"))
    elif kind == "azure":
        made = Azure(fixture("azurite"))
    elif kind in S3_SERVERS:
        made = S3(fixture(kind))
    else:
        made = Hdfs(kind, *fixture("minicluster"))
    yield made
    made.empty()


@pytest.fixture
def new_larder(tmp_path):
    """Like `make_larder`, without any S3 server."""
    made = []

    def make(mounts, environment=None, **options):
        (directory := tmp_path / f"larder-{len(made)}").mkdir()
        made.append(Larder(directory, mounts, environment or {}, **options))
        return made[-1]

    yield make
    stop_all(made)
