# SPDX-License-Identifier: Apache-2.0
"""What docs/mount.md promises to training jobs."""

import concurrent.futures
import hashlib
import io
import mmap
import os
import random
import subprocess

import numpy
import pytest
from support.harness import FULL, ROOT, clean_environment

DIRECTORIES, FILES, PROCESSES = 20, 30, 4


@pytest.fixture
def data(make_larder, bucket, tmp_path):
    config = f'[[mount]]\nname = "data"\nuri = "s3://{bucket}"\nfreshness = "immutable"\n'
    larder = make_larder({}, config=config, fuse=tmp_path / "mnt")
    larder.start()
    return larder


def digest(path):
    with open(path, "rb") as file:
        return hashlib.sha256(file.read()).digest()


def test_the_second_epoch_asks_the_store_for_no_file(origin, bucket, proxy, data, tmp_path):
    samples = {}
    for at in range(DIRECTORIES * FILES):
        key, body = f"class-{at % DIRECTORIES:02}/{at:04}.jpeg", os.urandom(3000 + at)
        origin.s3.put_object(Bucket=bucket, Key=key, Body=body)
        samples[tmp_path / "mnt/data" / key] = hashlib.sha256(body).digest()

    def epoch(seed):
        names = list(samples)
        random.Random(seed).shuffle(names)
        proxy.reset()
        with concurrent.futures.ProcessPoolExecutor(PROCESSES) as loaders:
            read = dict(zip(names, loaders.map(digest, names, chunksize=8)))
        assert read == samples
        return proxy.stats()["requests"]

    first = epoch(1)
    assert len(samples) <= first <= len(samples) + 3 * DIRECTORIES
    # Neither the kernel nor a listing remembers a name after this.
    data.stop()
    data.start()
    assert epoch(2) <= 5, "the way down to the directories"


def test_a_token_file_is_fetched_where_it_is_touched(origin, bucket, proxy, data, tmp_path):
    tokens = numpy.random.default_rng(1).integers(0, 50_000, 32 << 20, dtype=numpy.uint16)
    origin.s3.put_object(Bucket=bucket, Key="tokens.bin", Body=tokens.tobytes())
    mapped = numpy.memmap(tmp_path / "mnt/data/tokens.bin", dtype=numpy.uint16, mode="r")
    mapped._mmap.madvise(mmap.MADV_RANDOM)
    proxy.reset()
    places = random.Random(2).sample(range(len(tokens) - 1024), 40)
    for place in places:
        assert (mapped[place:place + 1024] == tokens[place:place + 1024]).all()
    assert proxy.bytes() <= len(places) * 2 * 32768, "the pages around each, of 64 MiB"


@FULL
def test_a_data_loader_of_pytorch_reads_the_mount(origin, bucket, proxy, data, tmp_path):
    total, numbers = 0, numpy.random.default_rng(4)
    for at in range(100):
        sample = numbers.integers(0, 1000, (64, 64), dtype=numpy.int64)
        total += int(sample.sum())
        body = io.BytesIO()
        numpy.save(body, sample)
        origin.s3.put_object(Bucket=bucket, Key=f"{at % 5}/{at}.npy", Body=body.getvalue())
    proxy.reset()
    command = [ROOT / ".tools/torch/bin/python", ROOT / "tests/system/programs/load_by_torch.py"]
    done = subprocess.run([*command, tmp_path / "mnt" / "data"], timeout=300, capture_output=True,
                          text=True, env=clean_environment())
    assert done.returncode == 0, done.stderr
    assert done.stdout.split() == [str(total)] * 2
    assert proxy.requests() < 150, "the second epoch asks for nothing"


@FULL
def test_checkpoints_of_pytorch(origin, bucket, make_larder, tmp_path):
    larder = make_larder({"lake": f"s3://{bucket}"}, writable=["lake"], fuse=tmp_path / "mnt")
    larder.start()
    lake = tmp_path / "mnt" / "lake"
    command = [ROOT / ".tools/torch/bin/python", ROOT / "tests/system/programs/save_by_torch.py", lake]
    done = subprocess.run(command, timeout=300, capture_output=True, text=True,
                          env=clean_environment())
    assert done.returncode == 0, done.stderr
    stored = origin.s3.get_object(Bucket=bucket, Key="last.pt")["Body"].read()
    assert stored == (lake / "last.pt").read_bytes() and len(stored) > 20_000_000


@FULL
def test_a_run_of_pytorch_is_repeated_over_a_changed_bucket(origin, bucket, mounted):
    origin.s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for name, value, count in [("may", 1, 20), ("june", 2, 10)]:
        for at in range(count):
            numpy.save(mounted.fuse / f"lake/{at}.npy", numpy.full(100, value))
        mounted.cli("snapshot", "create", "lake", name, "--no-keep")
    mounted.cli("rm", "--recursive", "--yes", "/lake")
    mounted.cli("free", "--recursive", "/lake/")
    command = [ROOT / ".tools/torch/bin/python", ROOT / "tests/system/programs/load_by_torch.py"]
    for name, total in [("may", b"2000"), ("june", b"3000")]:
        assert subprocess.check_output([*command, mounted.fuse / f"lake@{name}"]).split() == [total] * 2
