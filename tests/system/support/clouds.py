# SPDX-License-Identifier: Apache-2.0
"""Mocks of Azure and Google with the documented behaviour that their emulators lack."""

import base64
import contextlib
import itertools
import json
import re
import tempfile
import urllib.parse
from dataclasses import dataclass, field
from pathlib import PurePath

from support.harness import Larder, stop_all
from support.stores import mount, serving

DATE = "Thu, 01 Jan 2026 00:00:00 GMT"
AZURE_KEY = {"AZURE_STORAGE_ACCOUNT": "larder", "AZURE_STORAGE_KEY": base64.b64encode(b"secret").decode()}
MUTATIONS = "The object bucket/{} exceeded the rate limit for object mutation operations (create, update, and delete)."
VERSIONS = itertools.count(1)
FOLDER = {"hdi_isfolder": "true"}


@contextlib.contextmanager
def daemon(directory, config, environment, fuse=False):
    """A Larder that has not been started. Unlike `make_larder`, it needs no S3 server."""
    directory = tempfile.mkdtemp(dir=directory)
    larder = Larder(directory, {}, environment, config=config)
    larder.fuse = larder.directory / "mnt" if fuse else None
    try:
        yield larder
    finally:
        stop_all([larder])


@contextlib.contextmanager
def mounted(directory, store, uri, environment, fuse=False, **settings):
    with serving(store) as url:
        config = mount(uri, endpoint=url, writable=True, freshness="always", **settings)
        with daemon(directory, config, environment, fuse) as larder:
            larder.start()
            yield larder


def parse(request):
    path, _, query = request.path.partition("?")
    return urllib.parse.unquote(path), dict(urllib.parse.parse_qsl(query))


def content(request, body, headers):
    if not (span := re.fullmatch(r"bytes=(\d+)-(\d*)", request.headers["range"] or "")):
        return 200, headers, body
    first, last = int(span[1]), min(int(span[2] or len(body)), len(body) - 1)
    if first > last:
        return 416, {}, b""
    return 206, {**headers, "content-range": f"bytes {first}-{last}/{len(body)}"}, body[first:last + 1]


@dataclass
class Blob:
    body: bytes = b""
    metadata: dict = field(default_factory=dict)
    tier: str | None = None
    # Written through the Data Lake API, so it takes no blocks.
    by_dfs: bool = False
    scope: str | None = None
    version: int = field(default_factory=lambda: next(VERSIONS))


class Azure:
    """The container `box` of an account without a hierarchical namespace."""

    def __init__(self):
        self.blobs, self.blocks, self.refusals, self.writes = {}, {}, {}, []
        self.page_max = 5000

    def __call__(self, request):
        path, query = parse(request)
        name, headers = path[len("/box/"):], request.headers
        if query.get("restype") == "account":
            return 200, {"x-ms-is-hns-enabled": "false"}, b""
        if query.get("comp") == "list":
            return 200, {}, self.listing(query).encode()
        if source := headers["x-ms-rename-source"]:
            return self.rename(source, name, request)
        if request.command == "PUT":
            self.writes.append(name)
            return self.error(*self.refusals[name]) if name in self.refusals else self.put(name, query, request)
        if query.get("comp") == "blocklist":
            blocks = "".join(f"<Block><Name>{it}</Name></Block>" for it in self.blocks.get(name, {}))
            return 200, {}, f"<BlockList><UncommittedBlocks>{blocks}</UncommittedBlocks></BlockList>".encode()
        if not (blob := self.blobs.get(name)):
            return self.error(404, "BlobNotFound")
        if request.command == "DELETE" and name in self.refusals:
            return self.error(*self.refusals[name])
        if headers["if-match"] not in (None, f'"{blob.version}"'):
            return self.error(412, "ConditionNotMet")
        if request.command == "DELETE":
            del self.blobs[name]
            return 202, {}, b""
        about = {f"x-ms-meta-{key}": value for key, value in blob.metadata.items()}
        about |= {"x-ms-access-tier": blob.tier or "Hot"} | ({} if blob.tier else {"x-ms-access-tier-inferred": "true"})
        about |= {"x-ms-encryption-scope": blob.scope} if blob.scope else {}
        return content(request, blob.body, {"etag": f'"{blob.version}"', "last-modified": DATE, **about})

    @staticmethod
    def error(status, code):
        return status, {"x-ms-error-code": code}, f"<Error><Code>{code}</Code></Error>".encode()

    def rename(self, _source, _name, _request):
        """As the blob endpoint answers a request that is meant for the dfs endpoint."""
        return self.error(400, "MissingRequiredHeader")

    def put(self, name, query, request):
        headers, body, old, part = request.headers, request.body, self.blobs.get(name), query.get("comp")
        if part in ("block", "blocklist") and old and old.by_dfs:
            return self.error(409, "BlobOperationNotSupported")
        if part == "block":
            if any(len(it) != len(query["blockid"]) for it in self.blocks.get(name, {})):
                return self.error(400, "InvalidBlobOrBlock")
            self.blocks.setdefault(name, {})[query["blockid"]] = body
            return 201, {}, b""
        if old and headers["if-none-match"] == "*":
            return self.error(409, "BlobAlreadyExists")
        metadata = {key[10:]: value for key, value in headers.items() if key.startswith("x-ms-meta-")}
        tier, scope = headers["x-ms-access-tier"], headers["x-ms-encryption-scope"]
        if part == "blocklist":
            ids = re.findall(r"<Uncommitted>(.*?)<", body.decode())
            if any(it not in self.blocks.get(name, {}) for it in ids):
                return self.error(400, "InvalidBlockList")
            body = b"".join(self.blocks[name][it] for it in ids)
        elif part == "metadata":
            if scope != old.scope:
                return self.error(409, "BlobUsesCustomerSpecifiedEncryption")
            body, tier = old.body, old.tier
        elif source := headers["x-ms-copy-source"]:
            source = self.blobs[urllib.parse.unquote(source.partition("/box/")[2])]
            body, metadata, scope = source.body, metadata or source.metadata, None
        self.blocks.pop(name, None)
        self.blobs[name] = Blob(body, metadata, tier, scope=scope)
        return 201, {"etag": f'"{self.blobs[name].version}"', "last-modified": DATE}, b""

    def listing(self, query):
        prefix, delimiter, entries = query.get("prefix", ""), query.get("delimiter"), {}
        for name, blob in sorted(self.blobs.items()):
            if not name.startswith(prefix) or name < query.get("marker", query.get("startFrom", "")):
                continue
            if delimiter and (end := name.find(delimiter, len(prefix))) >= 0:
                entries[name[:end + 1]] = f"<BlobPrefix><Name>{name[:end + 1]}</Name></BlobPrefix>"
                continue
            metadata = "".join(f"<{key}>{value}</{key}>" for key, value in blob.metadata.items())
            metadata = f"<Metadata>{metadata}</Metadata>" if query.get("include") == "metadata" else ""
            entries[name] = f"""<Blob><Name>{name}</Name><Properties><Last-Modified>{DATE}</Last-Modified>
                <Etag>{blob.version}</Etag><AccessTier>{blob.tier or "Hot"}</AccessTier>
                <Content-Length>{len(blob.body)}</Content-Length></Properties>{metadata}</Blob>"""
        count = min(int(query["maxresults"]), self.page_max)
        page, marker = "".join(list(entries.values())[:count]), "".join(list(entries)[count:count + 1])
        return f"<EnumerationResults><Blobs>{page}</Blobs><NextMarker>{marker}</NextMarker></EnumerationResults>"


class DataLake(Azure):
    """With a hierarchical namespace: each new file and directory gets the default ACL."""

    DEFAULT = "user::rw-,group::r--,other::r--"

    def __init__(self):
        super().__init__()
        self.acls, self.may_set = {}, True

    def __call__(self, request):
        path, query = parse(request)
        name = path[len("/box/"):]
        if query.get("restype") == "account":
            return 200, {"x-ms-is-hns-enabled": "true"}, b""
        if query.get("action") == "setAccessControl":
            if not self.may_set:
                return self.error(403, "AuthorizationPermissionMismatch")
            self.acls[name] = request.headers["x-ms-acl"]
            return 200, {}, b""
        status, headers, body = super().__call__(request)
        if request.command == "PUT" and status == 201 and query.get("comp") != "block":
            self.acls.pop(name, None)
        if request.command == "HEAD" and any(it.startswith(f"{name}/") for it in self.blobs):
            status, headers, body = 200, {"x-ms-resource-type": "directory", "etag": '"0"', "last-modified": DATE}, b""
        body = body.replace(b"<Properties>", b"<Properties><ResourceType>file</ResourceType>")
        return status, headers | {"x-ms-acl": self.acls.get(name, self.DEFAULT)}, body


class Hierarchy(Azure):
    """Directories are entries of their own, which come with their first file and can't be replaced."""

    def __init__(self):
        super().__init__()
        self.blobs = {"home": Blob(metadata=FOLDER | {"team": "hr"}), "home/pay": Blob(b"x")}

    def is_directory(self, name):
        return name in self.blobs and "hdi_isfolder" in self.blobs[name].metadata

    def __call__(self, request):
        if parse(request)[1].get("restype") == "account":
            return 200, {"x-ms-is-hns-enabled": "true"}, b""
        status, headers, body = super().__call__(request)
        return status, headers | {"x-ms-acl": DataLake.DEFAULT}, body

    def put(self, name, query, request):
        for parent in PurePath(name).parents[:-1]:
            self.blobs.setdefault(str(parent), Blob(metadata=dict(FOLDER)))
        if not self.is_directory(name):
            return super().put(name, query, request)
        if query.get("comp") != "metadata":
            return self.error(409, "BlobAlreadyExists")
        if request.headers["x-ms-meta-hdi_isfolder"]:
            return self.error(400, "InvalidMetadata")
        reply = super().put(name, query, request)
        self.blobs[name].metadata |= FOLDER
        return reply

    def listing(self, query):
        def entry(blob):
            if self.is_directory(blob[1]):
                return f"<BlobPrefix><Name>{blob[1]}/</Name><Properties><ResourceType>directory</ResourceType>{blob[2]}</BlobPrefix>"
            return blob[0].replace("<Properties>", "<Properties><ResourceType>file</ResourceType>")

        blobs = re.sub("<BlobPrefix>.*?</BlobPrefix>", "", super().listing(query))
        return re.sub("(?s)<Blob><Name>(.*?)</Name><Properties>(.*?)</Blob>", entry, blobs)


class Google:
    """The public bucket `bucket`. Its cache keeps each reply by URL and ignores the request's headers."""

    def __init__(self):
        self.objects, self.cache, self.refusals, self.writes = {}, {}, {}, []
        # How many more writes of a name get the 429 of an object that is changed too often.
        self.throttled = {}
        self.default_class = "STANDARD"

    def store(self, name, body, **resource):
        resource |= {"name": name, "size": str(len(body)), "generation": str(next(VERSIONS)), "updated": "2026-01-01T00:00:00Z"}
        self.objects[name] = body, {"storageClass": self.default_class, **resource}
        return self.objects[name][1]

    def __call__(self, request):
        path, query = parse(request)
        if path.startswith("/upload"):
            boundary = request.headers["content-type"].partition("boundary=")[2].encode()
            resource, media = (it.partition(b"\r\n\r\n")[2] for it in request.body.split(b"\r\n--" + boundary)[:2])
            self.writes.append(name := json.loads(resource)["name"])
            if self.throttled.get(name):
                self.throttled[name] -= 1
                return 429, {}, {"error": {"message": MUTATIONS.format(name), "errors": [{"reason": "rateLimitExceeded"}]}}
            if name not in self.refusals:
                chosen = {key: it for key, it in json.loads(resource).items() if key in ("metadata", "storageClass", "acl", "temporaryHold", "eventBasedHold")}
                return 200, {}, self.store(name, media, kmsKeyName=query.get("kmsKeyName"), **chosen)
            status, reason, text = self.refusals[name]
            return status, {}, {"error": {"message": text, "errors": [{"reason": reason}]}}
        if path.endswith("/o"):
            names = [it for it in sorted(self.objects) if it.startswith(query.get("prefix", "")) and it >= query.get("startOffset", "")]
            return 200, {}, {"items": [self.objects[it][1] for it in names]}
        if path.endswith("/compose"):
            return self.compose(json.loads(request.body), query)
        if path.startswith("/storage"):
            name, _, to = path.partition("/o/")[2].partition("/rewriteTo/b/bucket/o/")
            if name not in self.objects:
                return 404, {}, {}
            body, resource = self.objects.pop(name) if request.command == "DELETE" else self.objects[name]
            if not to:
                return 200, {}, resource
            resource = json.loads(request.body) if request.body else {**resource, "storageClass": self.default_class}
            resource["kmsKeyName"] = query.get("destinationKmsKeyName")
            return 200, {}, {"resource": self.store(to, body, **{key: it for key, it in resource.items() if key != "name"})}
        if not (found := self.cache.get(request.path) or self.objects.get(path[len("/bucket/"):])):
            return 404, {}, b""
        body, resource = self.cache[request.path] = found
        if request.headers["x-goog-if-generation-match"] not in (None, resource["generation"]):
            return 412, {}, b""
        about = {"x-goog-generation": resource["generation"], "x-goog-storage-class": resource["storageClass"]}
        about |= {f"x-goog-meta-{key}": value for key, value in resource.get("metadata", {}).items()}
        if key_name := resource.get("kmsKeyName"):
            about["x-goog-encryption-kms-key-name"] = f"{key_name}/cryptoKeyVersions/1"
        return content(request, body, {"last-modified": DATE, **about})

    def compose(self, request, query):
        resource = request["destination"]
        name = resource.pop("name")
        sources = [it["name"] for it in request["sourceObjects"]]
        if len(sources) > 32:
            return 400, {}, {}
        generation = self.objects[name][1]["generation"] if name in self.objects else "0"
        if query.get("ifGenerationMatch", generation) != generation:
            return 412, {}, {}
        if any(it not in self.objects for it in sources):
            return 404, {}, {}
        take = self.objects.pop if request.get("deleteSourceObjects") else self.objects.get
        body = b"".join(take(it)[0] for it in sources)
        return 200, {}, self.store(name, body, kmsKeyName=query.get("kmsKeyName"), **resource)
