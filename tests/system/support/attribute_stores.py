# SPDX-License-Identifier: Apache-2.0
"""For each kind of store: how a file gets each attribute of the manual's table, and how it is read
back without Larder. Each store is mounted as `own`, another of its kind as `twin`, and one of
another kind as `foreign`."""

import datetime
import os
import stat
import struct
import uuid

from support import clouds
from support.harness import WORKER
from support.stores import mount

CONTENT = b"confidential"
UNTIL = datetime.datetime(2099, 1, 1, tzinfo=datetime.UTC)
HEADERS = {
    "ContentType": "text/csv", "ContentLanguage": "de", "CacheControl": "max-age=5",
    "ContentDisposition": "attachment", "Expires": UNTIL,
}
LOCK = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": UNTIL, "ObjectLockLegalHoldStatus": "ON"}


def mounts(own, twin, foreign):
    """Each argument is a URI and the mount's settings."""
    named = {"own": own, "twin": twin, "foreign": foreign}
    return "".join(mount(it[0], name, writable=True, freshness="always", **it[1]) for name, it in named.items() if it)


class Bucket:
    """MinIO, which has all attributes but ACLs."""

    source, bucket_options = "S3", {"ObjectLockEnabledForBucket": True}

    def __init__(self, server, directory):
        self.s3, self.environment = server.s3, server.environment()
        self.buckets = {name: f"attributes-{WORKER}-{uuid.uuid4().hex[:8]}-{name}" for name in ("own", "twin")}
        for bucket in self.buckets.values():
            self.s3.create_bucket(Bucket=bucket, **self.bucket_options)
        own, twin = ((f"s3://{it}", {"endpoint": server.url}) for it in self.buckets.values())
        self.config = mounts(own, twin, (f"file://{directory}", {}))
        self.samples = self.make_samples(server)

    @staticmethod
    def make_samples(server):
        return {
            "content headers": [HEADERS],
            "user metadata": [{"Metadata": {"colour": "blue"}}],
            "storage class": [{"StorageClass": "REDUCED_REDUNDANCY"}],
            "tags": [{"Tagging": "team=hr"}],
            "encryption": [
                {"ServerSideEncryption": "AES256"},
                {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": server.kms_key},
            ],
            "object lock": [LOCK],
        }

    def put(self, key, sample, content=CONTENT):
        self.s3.put_object(Bucket=self.buckets["own"], Key=key, Body=content, **sample)

    def remove(self, key):
        self.s3.delete_object(Bucket=self.buckets["own"], Key=key)

    def read(self, name, key, sample):
        where = {"Bucket": self.buckets[name], "Key": key}
        if "Tagging" in sample:
            return self.s3.get_object_tagging(**where)["TagSet"]
        if "ACL" in sample:
            return sorted(map(str, self.s3.get_object_acl(**where)["Grants"]))
        head = self.s3.head_object(**where)
        head["Metadata"] = head["Metadata"].get("colour")
        return [head.get(it) for it in sample]


class CephBucket(Bucket):
    bucket_options = {}  # noqa: RUF012

    @staticmethod
    def make_samples(server):
        return {
            "ACL": [{"ACL": "public-read"}],
            "website redirect": [{"WebsiteRedirectLocation": "/new"}],
            "tags": [{"Tagging": "team=hr"}],
        }


class Directory:
    source = "directory"
    # A POSIX ACL that lets user 1002 read: owner, that user, group, mask, others.
    ENTRIES = ((1, 6, -1), (2, 4, 1002), (4, 0, -1), (16, 4, -1), (32, 0, -1))
    ACL = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *it) for it in ENTRIES)

    def __init__(self, server, directory):
        self.top, self.environment = directory, server.environment()
        for name in "own", "twin":
            (directory / name).mkdir()
        own, twin = ((f"file://{directory / it}", {}) for it in ("own", "twin"))
        self.config = mounts(own, twin, (f"s3://{server.bucket()}", {"endpoint": server.url}))
        self.samples = {
            "owner": [{"owner": (1001, 1002)}],
            "ACL": [{"xattr": ("system.posix_acl_access", self.ACL)}],
            "extended attributes": [{"xattr": ("user.colour", b"\0blue")}],
            "setuid, setgid or capabilities": [{"mode": 0o4755}],
        }

    def put(self, key, sample):
        path = self.top / "own" / key
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(CONTENT)
        for kind, value in sample.items():
            if kind == "mode":
                path.chmod(value)
            else:
                {"owner": os.chown, "xattr": os.setxattr}[kind](path, *value)

    def remove(self, key):
        (self.top / "own" / key).unlink()

    def read(self, name, key, sample):
        path = self.top / name / key
        if "xattr" in sample:
            return sample["xattr"][0] in os.listxattr(path) and os.getxattr(path, sample["xattr"][0])
        found = path.stat()
        return (found.st_uid, found.st_gid) if "owner" in sample else found.st_mode & stat.S_ISUID


class Azure:
    source, environment = "Azure", clouds.AZURE_KEY

    def __init__(self, directory):
        self.service, self.directory = clouds.Azure(), directory
        self.samples = {"encryption": [{"scope": "payroll"}], "storage class": [{"tier": "Cool"}]}

    def serve_at(self, url):
        self.config = mounts(("az://box", {"endpoint": url}), None, (f"file://{self.directory}", {}))

    def put(self, key, sample):
        self.service.blobs[key] = clouds.Blob(CONTENT, **sample)

    def read(self, _name, key, sample):
        return [getattr(self.service.blobs[key], it) for it in sample]


class Google:
    source, environment = "Google", {}

    def __init__(self, directory):
        self.service, self.directory = clouds.Google(), directory
        key = "projects/p/locations/l/keyRings/r/cryptoKeys/payroll"
        self.samples = {"encryption": [{"kmsKeyName": key}], "storage class": [{"storageClass": "NEARLINE"}]}

    def serve_at(self, url):
        own = ("gs://bucket", {"endpoint": url, "anonymous": True})
        self.config = mounts(own, None, (f"file://{self.directory}", {}))

    def put(self, key, sample):
        self.service.store(key, CONTENT, **sample)

    def read(self, _name, key, sample):
        return [self.service.objects[key][1].get(it) for it in sample]
