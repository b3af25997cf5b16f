# SPDX-License-Identifier: Apache-2.0
"""Random operations, sent to a store and to its twin through Larder, get the same answers."""

import os
import random

import pytest
from botocore.exceptions import ClientError

OPERATIONS = 10_000 if os.environ.get("LARDER_TEST_FULL") else 250
SEED = int(os.environ.get("LARDER_TEST_SEED", "7"))
MIB = 1 << 20
# The store gives the room of what was replaced back hours later.
UPLOADS_MAX = 30
KEYS = [
    *("a", "a/b", "a/b/c", "a//b", "b/", "b/x y", "b/ü+%25&", "c/1", "c/2", "c/3", "d", "d.txt"),
    *(f"many/{number:02}" for number in range(20)),
]
# What may differ: when it was, who answered, and what only Larder says.
SAME = ["ETag", "ContentLength", "ContentType", "Metadata", "ContentRange", "CacheControl"]
SAME += ["KeyCount", "IsTruncated", "Prefix", "Delimiter", "TagSet", "Errors"]


def answer(client, operation, **arguments):
    """What a client sees of an answer."""
    try:
        reply = getattr(client, operation)(**arguments)
    except ClientError as error:
        told = error.response
        return told["ResponseMetadata"]["HTTPStatusCode"], told["Error"]["Code"]
    seen = {name: reply[name] for name in SAME if name in reply}
    if "Body" in reply:
        seen["Body"] = reply["Body"].read()
    seen["Keys"] = [(e["Key"], e["Size"], e["ETag"]) for e in reply.get("Contents", [])]
    seen["Prefixes"] = [e["Prefix"] for e in reply.get("CommonPrefixes", [])]
    seen["Deleted"] = sorted(e["Key"] for e in reply.get("Deleted", []))
    seen["Copied"] = reply.get("CopyObjectResult", {}).get("ETag")
    return reply["ResponseMetadata"]["HTTPStatusCode"], seen


class Twins:
    def __init__(self, origin, twin, nodes):
        self.direct, self.twin, self.nodes = origin.s3, twin, nodes
        self.uploads = 0
        self.random, self.done, self.tags = random.Random(SEED), [], ['"0"']

    def both(self, operation, **arguments):
        """Sends it to the store, and to the twin through some node; both must say the same."""
        node = self.random.randrange(len(self.nodes))
        self.done.append((node, operation, {k: v for k, v in arguments.items() if k != "Body"}))
        named = lambda bucket: {
            name: {**value, "Bucket": bucket} if name == "CopySource" else value
            for name, value in arguments.items()
        }
        expected = answer(self.direct, operation, Bucket=self.twin, **named(self.twin))
        found = answer(self.nodes[node].s3, operation, Bucket="lake", **named("lake"))
        if operation == "put_object":
            self.tags = [*self.tags[-20:], expected[1]["ETag"]]
        assert found == expected, f"seed {SEED}, after {self.done[-6:]}"

    def body(self):
        length = self.random.choice([0, 1, 1_000, 32_768, 70_000, 200_000])
        return self.random.randbytes(length)

    def upload(self, key):
        self.uploads += 1
        parts = [self.random.randbytes(5 * MIB), self.body() + b"."]
        for s3, bucket in (self.direct, self.twin), (self.random.choice(self.nodes).s3, "lake"):
            upload = s3.create_multipart_upload(Bucket=bucket, Key=key)["UploadId"]
            names = {"Bucket": bucket, "Key": key, "UploadId": upload}
            tags = [
                s3.upload_part(**names, PartNumber=number, Body=part)["ETag"]
                for number, part in enumerate(parts, 1)
            ]
            done = [{"PartNumber": number, "ETag": tag} for number, tag in enumerate(tags, 1)]
            s3.complete_multipart_upload(**names, MultipartUpload={"Parts": done})
        self.done.append(("upload", key))

    def step(self):
        key, other = self.random.choice(KEYS), self.random.choice(KEYS)
        first = self.random.randrange(100_000)
        condition = self.random.choice(["IfMatch", "IfNoneMatch"])
        match self.random.randrange(100):
            case n if n < 24:
                metadata = {"colour": self.random.choice(["blue", "red"])}
                kind = self.random.choice(["text/plain", "a/b"])
                more = {"Metadata": metadata, "ContentType": kind, "CacheControl": "no-cache"}
                self.both("put_object", Key=key, Body=self.body(), **more)
            case n if n < 44:
                self.both("get_object", Key=key)
            case n if n < 52:
                self.both("get_object", Key=key, Range=f"bytes={first}-{first + 5_000}")
            case n if n < 58:
                self.both("head_object", Key=key)
            case n if n < 64:
                self.both("get_object", Key=key, **{condition: self.random.choice(self.tags)})
            case n if n < 72:
                self.both("list_objects_v2", Prefix=key[: first % 4], MaxKeys=first % 30 + 1)
            case n if n < 78:
                self.both("list_objects_v2", Prefix=key[:2], Delimiter="/")
            case n if n < 85:
                self.both("delete_object", Key=key)
            case n if n < 88:
                self.both("delete_objects", Delete={"Objects": [{"Key": key}, {"Key": other}]})
            case n if n < 93:
                self.both("copy_object", Key=other, CopySource={"Key": key})
            case n if n < 96:
                self.both("copy_object", Key=other, CopySource={"Key": key})
                self.both("delete_object", Key=key)
            case n if n < 98:
                self.both("put_object_tagging", Key=key, Tagging={"TagSet": [{"Key": "k", "Value": "v"}]})
                self.both("get_object_tagging", Key=key)
            case _ if self.uploads < UPLOADS_MAX:
                self.upload(key)
            case _:
                self.both("head_object", Key=key)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("count", [1, 3])
def test_a_store_and_its_twin_through_larder_say_the_same(origin, make_cluster, count):
    twin = origin.bucket()
    twins = Twins(origin, twin, make_cluster(count, writable=["lake"]).nodes)
    for _ in range(OPERATIONS):
        twins.step()
