# SPDX-License-Identifier: Apache-2.0
"""SIGKILL during fills, and bytes that rot on disk: never a wrong byte, capacity respected."""

import os
import pathlib
import random
import stat
import threading
import time

import pytest
from support.harness import until
from support.idle import until_idle

ROUNDS = int(os.environ.get("LARDER_TEST_KILLS", "50"))
CAPACITY = 24 << 20
# Process start to the answer of /readyz, in a debug build on two cores.
READY_S_MAX = 1.0


def allocated(directory):
    return sum(
        os.lstat(os.path.join(folder, name)).st_blocks * 512
        for folder, _, names in os.walk(directory) for name in names)


def test_sigkill_during_fills(origin, bucket, make_larder):
    bodies = {f"file-{at}": os.urandom(2_000_000 + at * 777_777) for at in range(12)}
    for key, body in bodies.items():
        origin.s3.put_object(Bucket=bucket, Key=key, Body=body)
    larder = make_larder({"lake": f"s3://{bucket}"}, capacity="24MiB")
    choice, starts, wrong = random.Random(7), [], []

    def read(s3, key):
        try:
            body = s3.get_object(Bucket="lake", Key=key)["Body"].read()
        except Exception:
            return  # it was killed under us
        if body != bodies[key]:
            wrong.append(key)

    for _ in range(ROUNDS):
        starts.append(larder.start())
        keys = choice.sample(sorted(bodies), 4)
        readers = [threading.Thread(target=read, args=(larder.s3, key)) for key in keys]
        for reader in readers:
            reader.start()
        readers[0].join(choice.uniform(0, 0.25))
        larder.kill()
        for reader in readers:
            reader.join(60)
        assert not wrong
        assert allocated(larder.cache / "pages") <= CAPACITY
    larder.start()
    for key, body in bodies.items():
        assert larder.s3.get_object(Bucket="lake", Key=key)["Body"].read() == body, key
    larder.kill()  # or the walk counts an evicted page, and then the one that replaced it
    assert allocated(larder.cache / "pages") <= CAPACITY
    assert sorted(starts)[len(starts) // 2] < READY_S_MAX, starts


def test_a_change_counts_after_a_sigkill(bucket, make_larder):
    """Of a mount whose files are never asked for again, so that nothing else can mend it."""
    mount = f'[[mount]]\nname = "lake"\nuri = "s3://{bucket}"\nwritable = true\n'
    larder = make_larder({}, config=mount + 'freshness = "immutable"\n')
    larder.start()
    former, newer = os.urandom(1_000_000), os.urandom(1_000_000)
    names = [f"file-{at}" for at in range(6)]
    for name in names:
        larder.s3.put_object(Bucket="lake", Key=name, Body=former)
        assert larder.s3.get_object(Bucket="lake", Key=name)["Body"].read() == former
    until_idle(larder)  # The disk now has the former versions.
    for name in names[:3]:
        larder.s3.put_object(Bucket="lake", Key=name, Body=newer)
    for name in names[3:]:
        larder.s3.delete_object(Bucket="lake", Key=name)
    larder.kill()
    larder.start()
    for name in names[:3]:
        assert larder.s3.get_object(Bucket="lake", Key=name)["Body"].read() == newer, name
    for name in names[3:]:
        with pytest.raises(larder.s3.exceptions.NoSuchKey):
            larder.s3.get_object(Bucket="lake", Key=name)


def test_a_verification_outlasts_the_descriptor_but_not_a_write(make_larder, tmp_path):
    (tree := tmp_path / "tree").mkdir()
    body, names = os.urandom(100 << 10), [str(it) for it in range(300)]
    for name in names:
        (tree / name).write_bytes(body)
    larder = make_larder({"lake": f"file://{tree}"}, prefix=["prlimit", "--nofile=256"], config='[scrub]\nrate = "0"\n')
    larder.start()
    larder.cli("load", "/lake/")

    def copies_read():
        """Returns how often a pass reads each file, counting `sendfile`."""
        io = pathlib.Path(f"/proc/{larder.process.pid}/io")
        before = int(io.read_text().split()[1])
        for name in names:
            assert larder.s3.get_object(Bucket="lake", Key=name)["Body"].read() == body
        return (int(io.read_text().split()[1]) - before) / len(body) / len(names)

    copies_read(), copies_read()
    cached = list((larder.cache / "pages").glob("*/*"))
    assert [it.stat().st_mode & stat.S_ISVTX for it in cached] == [stat.S_ISVTX] * len(names), "marked for sendfile"
    until(lambda: copies_read() < 1.1)
    for path in cached:
        with open(path, "r+b") as file:
            file.write(bytes([body[0] ^ 1]))
    copies_read()
    assert larder.metric("larder_pages_corrupt_total") == len(names)


@pytest.mark.parametrize("reads_before", [0, 6])
def test_rot_is_never_served(origin, bucket, proxy, larder, reads_before):
    body = os.urandom(1_000_000)
    origin.s3.put_object(Bucket=bucket, Key="rotten", Body=body)
    larder.cli("load", "/lake/rotten")
    for _ in range(reads_before):  # until it is sent by sendfile, and its check is believed
        time.sleep(0.5)
        assert larder.s3.get_object(Bucket="lake", Key="rotten")["Body"].read() == body
    for folder, _, names in os.walk(larder.cache / "pages"):
        for name in names:
            with open(os.path.join(folder, name), "r+b") as file:
                for at in (5, 300_000):
                    file.seek(at)
                    byte = file.read(1)
                    file.seek(at)
                    file.write(bytes([byte[0] ^ 0x10]))
    proxy.reset()
    assert larder.s3.get_object(Bucket="lake", Key="rotten")["Body"].read() == body
    if not reads_before:  # else the file can't be punched, and goes as a whole
        assert larder.metric("larder_pages_corrupt_total") == 2
        assert proxy.bytes() == 2 * 32_768, "only the rotten pages were fetched again"
