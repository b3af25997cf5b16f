# SPDX-License-Identifier: Apache-2.0
"""What mapped files and model files on the mount cost at the store, counted at the proxy."""

import contextlib
import json
import os
import pathlib
import random
import struct
import subprocess
import sys
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from typing import Self

import pytest
from support.harness import FULL, ROOT, clean_environment, until
from support.idle import until_idle

KIB, MIB = 1 << 10, 1 << 20
TENSORS, TENSOR_SIZE = 12, 8 * MIB
DATA = random.Random(1).randbytes(MIB + 1) * (TENSORS * TENSOR_SIZE // MIB)
DATA = DATA[:TENSORS * TENSOR_SIZE]
NAMES = sorted(f"layers.{number}.weight" for number in range(TENSORS))
# Maps a file, and answers each line `START END` with the checksum of that range. With a third
# number, it first announces that many bytes from START with MADV_WILLNEED.
READER = """
import mmap, sys, zlib
with open(sys.argv[1], "rb") as file:
    mapped = memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))
for line in sys.stdin:
    start, end, *announced = map(int, line.split())
    if announced:
        mapped.obj.madvise(mmap.MADV_WILLNEED, start, *announced)
    print(zlib.crc32(mapped[start:end]), flush=True)
"""
TORCH_LOADER = """
import sys, zlib, safetensors.torch
for name, tensor in sorted(safetensors.torch.load_file(sys.argv[1]).items()):
    print(name, zlib.crc32(tensor.numpy()))
"""


def safetensors(offsets: list[int]) -> bytes:
    tensors = {name: {"dtype": "U8", "shape": [TENSOR_SIZE], "data_offsets": [at, at + TENSOR_SIZE]}
               for name, at in zip(NAMES, offsets)}
    header = json.dumps(tensors).encode().ljust(20_000)
    return struct.pack("<Q", len(header)) + header + DATA


def gguf() -> bytes:
    def string(text: str) -> bytes:
        return struct.pack("<Q", len(text)) + text.encode()

    header = b"GGUF" + struct.pack("<IQQ", 3, TENSORS, 1)
    header += string("tokens") + struct.pack("<IIQ", 9, 8, 20_000) + string("token") * 20_000
    for number, name in enumerate(NAMES):
        header += string(name) + struct.pack("<IQIQ", 1, TENSOR_SIZE, 24, number * TENSOR_SIZE)
    return header + bytes(-len(header) % 32) + DATA


def model() -> bytes:
    return safetensors(list(range(0, len(DATA), TENSOR_SIZE)))


def tensor(body: bytes, number: int) -> tuple[int, int]:
    start = len(body) - len(DATA) + number * TENSOR_SIZE
    return start, start + TENSOR_SIZE


class Mapping:
    """A file that another process has mapped."""

    def __init__(self, path: pathlib.Path, body: bytes) -> None:
        self.body = memoryview(body)
        self.process = subprocess.Popen([sys.executable, "-c", READER, path], text=True,
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.communicate(timeout=60)

    def check(self, start: int, end: int, *announced: int) -> None:
        print(start, end, *announced, file=self.process.stdin, flush=True)
        assert self.process.stdout.readline() == f"{zlib.crc32(self.body[start:end])}\n"


def settled_bytes(larder, proxy) -> int:
    """The bytes that the store has sent, once the node and the store are idle."""
    until_idle(larder)
    until(lambda: proxy.stats()["in_flight"] == 0)
    return proxy.bytes()


def fuse_reads(larder, **labels: str) -> float:
    return larder.metric("larder_face_requests_total", face="fuse", operation="read", **labels)


@pytest.fixture
def serve(origin, bucket, proxy, make_larder, tmp_path):
    """Stores a file, and returns its path on a mount with the given kernel read-ahead.
    The daemon is then `serve.larder`."""

    def start(name, body, read_ahead_kb=4096, **options):
        origin.s3.put_object(Bucket=bucket, Key=name, Body=body)
        start.larder = make_larder({"lake": f"s3://{bucket}"}, fuse=tmp_path / "mnt", **options)
        start.larder.start()
        path = tmp_path / "mnt/lake" / name
        device = path.stat().st_dev
        if os.geteuid() == 0:
            setting = f"/sys/class/bdi/{os.major(device)}:{os.minor(device)}/read_ahead_kb"
            pathlib.Path(setting).write_text(str(read_ahead_kb))
        proxy.reset()
        return path

    return start


# Without root, the kernel's read-ahead stays at 128 KiB.
with_and_without_root = pytest.mark.parametrize("read_ahead_kb", [4096, 128])
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="nothing is declined without root")


@with_and_without_root
def test_random_rows_of_a_mapped_file(serve, proxy, tmp_path, read_ahead_kb):
    log = tmp_path / "access.log"
    path = serve("tokens.bin", DATA, read_ahead_kb, config=f'[access_log]\nfile = "{log}"\n')
    places = random.Random(2).sample(range(4 * MIB, len(DATA), 2048), 30)
    with Mapping(path, DATA) as mapping:
        for place in places:
            mapping.check(place, place + 2048)
        assert proxy.bytes() <= len(places) * 256 * KIB
        proxy.reset()
        mapping.check(41 * MIB + 5000, 65 * MIB)
        assert proxy.requests() <= 200, "a long run is not fetched page by page"
    assert path.read_bytes() == DATA, "pages whose read-ahead was declined are readable"
    assert fuse_reads(serve.larder) == fuse_reads(serve.larder, code="ok") > 0
    until(lambda: log.exists() and log.read_text().count("tokens.bin") >= 2)
    assert not [line for line in log.read_text().splitlines() if json.loads(line).get("error")]
    assert "FUSE operation failed" not in serve.larder.log.read_text()


@FULL
@needs_root
def test_a_scan_keeps_its_read_ahead_if_the_kernel_has_reclaimed_some_declined_pages(serve, proxy):
    path = serve("tokens.bin", DATA)
    scanned = range(8 * MIB, 72 * MIB)
    with Mapping(path, DATA) as mapping, path.open("rb") as file:
        for place in random.Random(2).sample(range(4 * MIB, len(DATA), 2048), 30):
            mapping.check(place, place + 2048)
        # The kernel reads these holes ahead of the scan, which then skips them.
        for hole in scanned[::3 * MIB]:
            os.posix_fadvise(file.fileno(), hole, 128 * KIB, os.POSIX_FADV_DONTNEED)
        proxy.reset()
        mapping.check(scanned.start, scanned.stop)
        assert proxy.requests() <= len(scanned) // (256 * KIB), "the scan is not fetched page by page"


@FULL
@needs_root
@pytest.mark.parametrize("rows_per_open", [1, 10])
def test_a_scan_after_a_loader_that_reopens_its_file_is_not_split_into_pages(serve, rows_per_open):
    path = serve("tokens.bin", DATA)
    places = random.Random(3).sample(range(6 * MIB + 8192, len(DATA), 4 * MIB + 8192), 20)
    for at in range(0, len(places), rows_per_open):
        with Mapping(path, DATA) as mapping:
            for place in places[at:at + rows_per_open]:
                mapping.check(place, place + 2048)
    time.sleep(5.5)  # An open drops the declined pages once none was added for 5 seconds.
    before = fuse_reads(serve.larder)
    assert path.read_bytes() == DATA
    assert fuse_reads(serve.larder) - before <= len(DATA) / (128 * KIB)


@needs_root
def test_a_long_announced_range_is_not_split_into_pages(serve):
    with Mapping(serve("table.arrow", DATA), DATA) as mapping:
        start, length = 8 * MIB + 4096, 48 * MIB
        mapping.check(start, start + length, length)
    assert fuse_reads(serve.larder) <= 10 * MIB / 4096, "only its first 8 MiB may be declined"


def test_long_reads_at_random_offsets_are_not_split_into_pages(serve, proxy):
    path = serve("table.bin", DATA)
    with open(path, "rb", buffering=0) as file:
        for place in range(80 * MIB + 4096, 0, -19 * MIB):
            assert os.pread(file.fileno(), MIB, place) == DATA[place:place + MIB]
    assert proxy.requests() <= 2 * 5


@with_and_without_root
@pytest.mark.parametrize("name, make", [("blobs/sha256-" + "5f" * 32, gguf),
                                        pytest.param("model.safetensors", model, marks=FULL),
                                        pytest.param("weights", model, marks=FULL)])
def test_a_model_is_fetched_ahead_of_its_loader(serve, proxy, name, make, read_ahead_kb):
    body = make()
    with Mapping(serve(name, body, read_ahead_kb), body) as mapping:
        mapping.check(0, 100)
        for number in range(5):
            mapping.check(*tensor(body, number))
        until(lambda: proxy.bytes() >= len(body))
        for number in reversed(range(5, TENSORS)):
            mapping.check(*tensor(body, number))
    assert proxy.bytes() <= 1.05 * len(body)


@with_and_without_root
def test_a_model_is_fetched_once_its_tensors_are_being_created(serve, proxy, read_ahead_kb):
    """`load_file` touches the first byte of every tensor before the program uses any."""
    body = model()
    with Mapping(serve("model.safetensors", body, read_ahead_kb), body) as mapping:
        for number in range(TENSORS - 3):
            start, _ = tensor(body, number)
            mapping.check(start, start + 1)
        until(lambda: proxy.bytes() >= len(body) - 4 * MIB)


def test_parts_of_a_model_do_not_fetch_all_of_it(serve, proxy):
    body = model()
    path = serve("model.safetensors", body)
    with Mapping(path, body) as mapping:
        mapping.check(0, 2000)
        assert settled_bytes(serve.larder, proxy) <= 4 * MIB, "the header"
    with Mapping(path, body) as mapping:
        for number in range(1, TENSORS):
            start, _ = tensor(body, number)
            mapping.check(start, start + 1)
            mapping.check(start + 3 * MIB + 8192, start + (7 if number == 1 else 4) * MIB)
        assert settled_bytes(serve.larder, proxy) <= len(body) / 3, "a slice of each tensor"


@FULL
@with_and_without_root
def test_one_tensor_does_not_fetch_the_model(serve, proxy, read_ahead_kb):
    body = model()
    with Mapping(serve("model.safetensors", body, read_ahead_kb), body) as mapping:
        mapping.check(0, 2000)
        mapping.check(*tensor(body, 6))
        assert settled_bytes(serve.larder, proxy) <= TENSOR_SIZE + 16 * MIB


@FULL
def test_closing_a_model_ends_its_prefetch(serve, proxy):
    body = model()
    with open(serve("model.safetensors", body), "rb", buffering=0) as file:
        # The kernel's own read-ahead would keep the file open.
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
        assert file.read(16 * MIB) == body[:16 * MIB]
        until(lambda: proxy.bytes() >= 36 * MIB and proxy.stats()["in_flight"] == 0)
        # At this rate the chunks are longer than a page, and do not end at page boundaries.
        proxy.faults({"match": {}, "action": {"slow": {"bytes_per_s": 340_000}}})
        assert file.read(16 * MIB) == body[16 * MIB:32 * MIB]
        until(lambda: proxy.stats()["in_flight"] >= 16)
    closed = proxy.bytes()
    # Each stream finishes its page, and the proxy has a chunk under way. The 16 parts have more
    # than 16 MiB.
    assert settled_bytes(serve.larder, proxy) - closed <= 8 * MIB


@FULL
def test_the_prefetch_of_a_model_continues_after_an_outage(serve, proxy):
    body = model()
    with open(serve("model.safetensors", body), "rb", buffering=0) as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
        assert file.read(16 * MIB) == body[:16 * MIB]
        settled_bytes(serve.larder, proxy)
        # These reads are served from the cache, and the loads that they start fail.
        proxy.faults({"match": {}, "action": {"status": {"code": 500, "body": ""}}})
        before = proxy.requests()
        assert file.read(16 * MIB) == body[16 * MIB:32 * MIB]
        until(lambda: proxy.requests() >= before + 16)
        until_idle(serve.larder)
        proxy.faults()
        assert file.read(16 * MIB) == body[32 * MIB:48 * MIB]
        until(lambda: proxy.bytes() >= len(body))


@FULL
def test_shards_that_are_loaded_together_share_the_cache(serve, origin, bucket, proxy):
    """Each shard alone fits in half of the cache, and would be prefetched to its end."""
    body, names = model(), [f"model-{number}.safetensors" for number in range(4)]
    for name in names[1:]:
        origin.s3.put_object(Bucket=bucket, Key=name, Body=body)
    directory = serve(names[0], body, capacity="256MiB").parent
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(len(names)) as pool:
        files = [stack.enter_context(open(directory / name, "rb", buffering=0)) for name in names]
        for file in files:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
        for at in range(0, len(body), 4 * MIB):
            for part in pool.map(lambda file: file.read(4 * MIB), files):
                assert part == body[at:at + 4 * MIB]
            if at == 28 * MIB:
                unread = settled_bytes(serve.larder, proxy) - len(names) * 32 * MIB
                assert 0 < unread <= 256 * MIB / 2
    assert proxy.bytes() <= 1.1 * len(names) * len(body)


@FULL
@pytest.mark.parametrize("options", [{"capacity": "32MiB"}, {"config": 'memory_budget = "64MiB"'}])
def test_a_model_larger_than_the_cache_or_the_memory_is_fetched_once(serve, proxy, options):
    body = model()
    with Mapping(serve("model.safetensors", body, **options), body) as mapping:
        mapping.check(0, len(body))
    assert proxy.bytes() <= 1.25 * len(body)


@FULL
@pytest.mark.parametrize("make", [
    lambda: safetensors([0, 5, 5, 2**63, *range(8)]),
    lambda: safetensors([random.Random(at).randrange(len(DATA)) for at in range(TENSORS)]),
    lambda: model()[:60 * MIB],
    lambda: struct.pack("<Q", 90_000_000) + b"{" + DATA,
    lambda: b"GGUF" + struct.pack("<IQQ", 3, 1, 2**63) + bytes(len(DATA)),
], ids=["past the end", "overlapping", "truncated", "long header", "endless header"])
def test_a_damaged_model_is_read_like_any_file(serve, proxy, make):
    body = make()
    with Mapping(serve("model.safetensors", body), body) as mapping:
        mapping.check(0, len(body))
    assert proxy.bytes() <= 1.05 * len(body)


@FULL
def test_a_real_model_is_loaded_by_pytorch(serve, proxy):
    def load(path):
        command = [ROOT / ".tools/torch/bin/python", "-c", TORCH_LOADER, path]
        return subprocess.check_output(command, env=clean_environment(), timeout=300)

    local = ROOT / ".tools/models/all-MiniLM-L6-v2/model.safetensors"
    body = local.read_bytes()
    assert load(serve("blobs/" + "53" * 32, body)) == load(local)
    assert proxy.requests() <= 100
    assert proxy.bytes() <= 1.05 * len(body)
