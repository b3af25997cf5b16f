# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""What was written through a node is read from its cache, however it was cut into parts or renamed,
and never instead of other bytes that the store has."""

import contextlib
import json
import os
import random
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from boto3.s3.transfer import TransferConfig
from botocore.exceptions import ClientError
from support.backends import azurite, fake_gcs, minicluster, new_larder, store  # noqa: F401
from support.harness import FULL, ROOT, Proxy, rounds, until
from support.servers import Lake
from support.stores import mount
from support.trees import KIB, MIB, noise, write_tree

PART_MIN = 5 * MIB
# Less than a page: the store's XML documents.
NO_DATA = 16 * KIB


class Node:
    """A Larder over a new bucket, behind a proxy that counts."""

    def __init__(self, server, larder_on, tmp_path):
        self.lake, self.proxy = Lake(server, larder_on), Proxy(server.url, tmp_path / "requests.log")
        self.store, self.fuse = server.s3, tmp_path / "mnt"

    def start(self, settings="", fuse=None):
        self.larder = self.lake.start(settings, fuse=fuse, environment={"AWS_ENDPOINT_URL": self.proxy.url})
        self.s3 = self.larder.s3
        return self

    def fetched(self, key):
        """Reads an object, compares it with the store's, and returns the bytes that the store sent."""
        before = self.proxy.bytes()
        read = self.s3.get_object(Bucket="lake", Key=key)["Body"].read()
        is_same = read == self.store.get_object(Bucket=self.lake.bucket, Key=key)["Body"].read()
        assert is_same, key
        return self.proxy.bytes() - before

    def resident(self, key):
        return json.loads(self.larder.cli("--json", "explain", f"/lake/{key}").stdout)["resident_bytes"]

    def backing_files(self):
        return {it.stat().st_ino for it in self.larder.cache.glob("pages/*/*")}

    def upload(self, key, sends, chosen=None, threads=1):
        """Sends `(number, bytes or the arguments of a copy)`, and completes the upload with the
        sends whose indexes are `chosen`."""
        at = {"Bucket": "lake", "Key": key}
        at["UploadId"] = self.s3.create_multipart_upload(**at)["UploadId"]

        def send(number, part):
            if isinstance(part, bytes):
                reply = self.s3.upload_part(**at, PartNumber=number, Body=part)
            else:
                reply = self.s3.upload_part_copy(**at, PartNumber=number, **part)["CopyPartResult"]
            return {"PartNumber": number, "ETag": reply["ETag"]}

        # A part that is sent again waits for the first round, so that it is the one that counts.
        first = len({number for number, _ in sends})
        with ThreadPoolExecutor(threads) as pool:
            sent = [it for batch in (sends[:first], sends[first:]) for it in list(pool.map(lambda it: send(*it), batch))]
        parts = sorted((sent[it] for it in chosen or range(len(sent))), key=lambda it: it["PartNumber"])
        self.s3.complete_multipart_upload(**at, MultipartUpload={"Parts": parts})

    def write_in_parts(self, key, seed=0):
        self.upload(key, [(1, noise(PART_MIN, seed)), (2, noise(100_001, seed))])

    def rename(self, old, new):
        self.s3.copy_object(Bucket="lake", Key=new, CopySource=f"lake/{old}")
        self.s3.delete_object(Bucket="lake", Key=old)


@pytest.fixture
def node(server, larder_on, tmp_path):
    made = Node(server, larder_on, tmp_path)
    yield made
    made.proxy.stop()
    made.lake.empty()


def random_layout(rng, omitted):
    """Parts in any order, of any length, with gaps in their numbers, sent twice or left out."""
    count = rng.randint(1, 4)
    numbers = sorted(rng.sample(range(1, count + 1 + rng.choice([0, 0, 5])), count))
    usual = PART_MIN + rng.choice([0, 1, 32 * KIB, rng.randrange(MIB)])

    def body(number):
        if number == numbers[-1]:
            return rng.randbytes(rng.choice([1, 32 * KIB, 64 * KIB, 64 * KIB + 1, rng.randrange(1, 2 * MIB)]))
        return rng.randbytes(rng.choice([usual, usual, PART_MIN + rng.randrange(100_000)]))

    order = rng.choice([numbers, numbers, rng.sample(numbers, count)])
    order = order + [it for it in numbers if rng.random() < 0.25]
    kept = [it for it in numbers if rng.random() >= omitted] or numbers
    latest = {number: index for index, number in enumerate(order)}
    return [(it, body(it)) for it in order], [latest[it] for it in kept], rng.choice([1, 4])


def test_random_layouts_of_parts(node):
    node.start()
    # radosgw refuses a completion that leaves a part out.
    omitted = 0 if node.lake.server.name == "radosgw" else 0.2
    for seed in range(rounds(6, 40)):
        node.upload("parts", *random_layout(random.Random(seed), omitted))
        assert node.fetched("parts") < NO_DATA, seed
        assert node.resident("parts") == node.lake.head("parts")["ContentLength"], seed


def complete_at_a_lax_store(node, at, named, stored):
    """Completes an upload with the ETags `named`, at a store that assembles the parts `stored`."""

    def manifest(etags):
        return {"Parts": [{"PartNumber": number, "ETag": it} for number, it in enumerate(etags, 1)]}

    direct = {**at, "Bucket": node.lake.bucket}
    etag = node.store.complete_multipart_upload(**direct, MultipartUpload=manifest(stored))["ETag"]
    body = f"<CompleteMultipartUploadResult><ETag>{etag}</ETag></CompleteMultipartUploadResult>"
    node.proxy.faults({"match": {"method": "POST"}, "action": {"status": {"code": 200, "body": body}}})
    node.s3.complete_multipart_upload(**at, MultipartUpload=manifest(named))
    node.proxy.faults()


def test_a_completion_that_names_a_replaced_part_is_fetched(node):
    node.start()
    at = {"Bucket": "lake", "Key": "a"}
    at["UploadId"] = node.s3.create_multipart_upload(**at)["UploadId"]
    first, second = (node.s3.upload_part(**at, PartNumber=1, Body=os.urandom(MIB))["ETag"] for _ in range(2))
    complete_at_a_lax_store(node, at, [first], [second])
    assert node.fetched("a") >= MIB


def test_a_copied_range_that_the_store_shortens_places_no_part(node):
    node.start()
    source = noise(PART_MIN)
    node.lake.put("source", source)
    at = {"Bucket": "lake", "Key": "a"}
    at["UploadId"] = node.s3.create_multipart_upload(**at)["UploadId"]
    first = node.store.upload_part(**{**at, "Bucket": node.lake.bucket}, PartNumber=1, Body=source)["ETag"]
    body = f"<CopyPartResult><ETag>{first}</ETag></CopyPartResult>"
    node.proxy.faults({"match": {"method": "PUT"}, "action": {"status": {"code": 200, "body": body}}})
    node.s3.upload_part_copy(**at, PartNumber=1, CopySource="lake/source", CopySourceRange=f"bytes=0-{6 * MIB - 1}")
    node.proxy.faults()
    second = node.s3.upload_part(**at, PartNumber=2, Body=noise(MIB, 1))["ETag"]
    complete_at_a_lax_store(node, at, [first, second], [first, second])
    assert node.s3.head_object(Bucket="lake", Key="a")["ContentLength"] == PART_MIN + MIB
    assert node.fetched("a") >= PART_MIN


def test_a_part_that_is_sent_again_after_a_failure_stays_cached(minio, larder_on, tmp_path):
    node = Node(minio, larder_on, tmp_path).start()
    with contextlib.ExitStack() as ending:
        ending.callback(node.proxy.stop)
        at = {"Bucket": "lake", "Key": "a"}
        at["UploadId"] = node.s3.create_multipart_upload(**at)["UploadId"]
        node.proxy.faults({"match": {"method": "PUT"}, "action": {"status": {"code": 403}}})
        with pytest.raises(ClientError):
            node.s3.upload_part(**at, PartNumber=1, Body=b"refused")
        node.proxy.faults()
        etag = node.s3.upload_part(**at, PartNumber=1, Body=noise(MIB))["ETag"]
        node.s3.complete_multipart_upload(**at, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
        assert node.fetched("a") < NO_DATA


def test_a_rename_moves_the_pages_and_they_outlive_a_restart(node):
    node.start()
    node.write_in_parts("a.tmp")
    until(lambda: len(node.backing_files()) == 1)
    written = node.backing_files()
    node.rename("a.tmp", "b.tmp")
    node.rename("b.tmp", "a.pt")
    until(lambda: node.resident("a.pt") > PART_MIN)
    assert node.backing_files() == written
    node.larder.stop()
    node.larder.start()
    node.s3 = node.larder.s3
    assert node.fetched("a.pt") < NO_DATA


def test_copies_of_every_kind(node):
    if node.lake.server.name == "garage":
        pytest.skip("Garage keeps no versions")
    node.lake.keep_versions()
    node.start()
    node.write_in_parts("a")
    version = node.lake.head("a")["VersionId"]
    node.s3.copy_object(Bucket="lake", Key="by-id", CopySource=f"lake/a?versionId={version}")
    in_parts = TransferConfig(multipart_threshold=1, multipart_chunksize=PART_MIN + 7)
    node.s3.copy({"Bucket": "lake", "Key": "a"}, "lake", "in-parts", Config=in_parts)
    shifted = {"CopySource": "lake/a", "CopySourceRange": f"bytes=3-{PART_MIN + 9}"}
    node.upload("appended", [(1, shifted), (2, b"more")])
    node.s3.copy_object(Bucket="lake", Key="a", CopySource="lake/a", MetadataDirective="REPLACE", Metadata={"k": "v"})
    # At SeaweedFS the ETag of a copied part is no digest, so nothing proves which bytes it has.
    unproven = ("in-parts", "appended") if node.lake.server.name == "seaweedfs" else ()
    for key in ("by-id", "in-parts", "appended", "a"):
        assert (node.fetched(key) < NO_DATA) == (key not in unproven), key


@pytest.mark.parametrize("in_parts", [False, True])
def test_a_copy_of_a_source_that_was_overwritten_is_fetched(node, in_parts):
    node.start()
    if in_parts:
        node.write_in_parts("a")
    else:
        node.s3.put_object(Bucket="lake", Key="a", Body=noise(200_000))
    other = os.urandom(node.lake.head("a")["ContentLength"])
    node.lake.put("a", other)
    node.upload("part", [(1, {"CopySource": "lake/a", "CopySourceRange": f"bytes=0-{len(other) - 1}"})])
    node.rename("a", "b")
    assert node.fetched("b") >= len(other) and node.fetched("part") >= len(other)


def test_a_corrupt_page_is_not_passed_on(node):
    node.start()
    node.s3.put_object(Bucket="lake", Key="a", Body=noise(MIB))
    node.s3.copy_object(Bucket="lake", Key="b", CopySource="lake/a")
    with next(node.larder.cache.glob("pages/*/*")).open("r+b") as file:
        file.seek(700_000)
        file.write(b"rotten")
    assert NO_DATA < node.fetched("b") < MIB


def test_the_rules_of_the_new_name_apply_and_a_purge_finds_it(node):
    node.start('[[rules]]\npath = "/lake/never"\ncache = false\n[[rules]]\npath = "/lake/small"\nquota = "2MiB"\n')
    for seed, key in enumerate(["never/a", "small/a", "purged"]):
        node.write_in_parts("tmp", seed)
        node.rename("tmp", key)
    until(lambda: node.resident("small/a") > 0 and node.resident("purged") > PART_MIN)
    assert node.resident("small/a") <= 2 * MIB and node.fetched("never/a") > PART_MIN
    node.larder.cli("purge", "/lake/purged")
    assert sum(it.stat().st_blocks * 512 for it in node.larder.cache.glob("pages/*/*")) <= 3 * MIB
    # A copy that was purged does not get the pages of its source later.
    node.write_in_parts("tmp")
    node.s3.copy_object(Bucket="lake", Key="purged", CopySource="lake/tmp")
    node.larder.cli("purge", "/lake/purged")
    node.s3.delete_object(Bucket="lake", Key="tmp")
    assert node.fetched("purged") > PART_MIN


def test_a_part_for_another_key_does_not_lend_its_rules_to_an_upload(node):
    node.start('[[rules]]\npath = "/lake/never"\ncache = false\n')
    at = {"Bucket": "lake", "Key": "never/a"}
    at["UploadId"] = node.s3.create_multipart_upload(**at)["UploadId"]
    with contextlib.suppress(ClientError):
        node.s3.upload_part(**{**at, "Key": "other"}, PartNumber=2, Body=b"stray")
    etag = node.s3.upload_part(**at, PartNumber=1, Body=noise(MIB))["ETag"]
    node.s3.complete_multipart_upload(**at, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
    until(lambda: not node.backing_files())


@FULL
def test_s3fs_writes_unequal_parts_and_renames(node):
    script = (
        "import os, s3fs\n"
        "fs = s3fs.S3FileSystem(endpoint_url=os.environ['AWS_ENDPOINT_URL'])\n"
        "with fs.open('lake/tmp/a', 'wb', block_size=5 << 20) as file:\n"
        "    for length in (6_000_001, 3_000_000, 4_000_003, 17):\n"
        "        file.write(os.urandom(length))\n"
        "fs.mv('lake/tmp/a', 'lake/done/a')"
    )
    environment = node.start().larder.aws_environment()
    subprocess.run([ROOT / ".tools/s3fs/bin/python", "-c", script], timeout=120, check=True, env=environment)
    assert node.fetched("done/a") < NO_DATA


@FULL
def test_a_checkpoint_in_parts_is_renamed_on_the_mount(node):
    lake = node.start(fuse=node.fuse).fuse / "lake"
    write_tree(lake, {"tmp/a.tmp": noise(70 * MIB + 1)})
    # Larder hashes the file while the store copies it, and an unoptimized build is far slower than the store.
    node.proxy.faults({"match": {"method": "PUT", "path_contains": "a.pt"}, "action": {"delay": {"ms": 8_000}}})
    (lake / "tmp/a.tmp").rename(lake / "tmp/a.pt")
    (lake / "tmp").rename(lake / "done")
    assert node.fetched("done/a.pt") < NO_DATA


def test_renames_and_attributes_in_every_kind_of_store(store, new_larder, tmp_path):
    config = mount(store.uri, writable=True, **store.settings)
    larder = new_larder({}, store.environment, config=config, fuse=tmp_path / "mnt")
    larder.start()
    lake, files = larder.fuse / "lake", {"small": noise(40_000), "large": noise(MIB + 1)}
    for directory in ("tmp-1", "old", "moved", "modes"):
        write_tree(lake / directory, files)
    write_tree(lake / "new", {"large": b"replaced"})
    (lake / "tmp-1").rename(lake / "step-1")
    for name in files:
        (lake / "old" / name).rename(lake / "new" / name)
        larder.cli("mv", f"/lake/moved/{name}", f"/lake/by-command/{name}")
        with pytest.raises(PermissionError) if "hdfs://" in store.uri else contextlib.nullcontext():
            (lake / "modes" / name).chmod(0o600)
    # Attributes are saved a moment later, unless the file is synced.
    for name in files:
        with (lake / "modes" / name).open("rb") as file:
            os.fsync(file.fileno())
    for directory in ("step-1", "new", "by-command", "modes"):
        assert store.stored(f"{directory}/") == files
        for name, content in files.items():
            reply = larder.s3.get_object(Bucket="lake", Key=f"{directory}/{name}")
            is_same = reply["Body"].read() == content
            assert is_same and larder.metric("larder_store_read_bytes_total") == 0, (directory, name)


def test_a_copy_of_an_overwritten_source_in_every_kind_of_store(store, new_larder):
    larder = new_larder({}, store.environment, config=mount(store.uri, writable=True, **store.settings))
    larder.start()
    for old, new, length in ("a", "a", 200_000), ("b", "b", 300_000), ("c", "d", 200_000):
        larder.s3.put_object(Bucket="lake", Key=old, Body=noise(200_000))
        store.put(old, other := os.urandom(length))
        replaced = {"MetadataDirective": "REPLACE", "Metadata": {"k": "v"}}
        larder.s3.copy_object(Bucket="lake", Key=new, CopySource=f"lake/{old}", **replaced)
        is_same = larder.s3.get_object(Bucket="lake", Key=new)["Body"].read() == other
        assert is_same, new
