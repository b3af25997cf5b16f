# SPDX-License-Identifier: Apache-2.0
"""`larder check`, on files as their own libraries write them."""

import gzip
import json
import os
import shutil

import numpy
import polars
import pyarrow
import pyarrow.orc
import pyarrow.parquet
import pytest
from support.harness import call, until


@pytest.fixture
def files(tmp_path):
    (tmp_path / "files/good").mkdir(parents=True)
    return tmp_path / "files"


def check(larder, path):
    done = larder.cli("--json", "check", path, check=False)
    return done.returncode, {it["path"].removeprefix(path): it["why"] for it in map(json.loads, done.stdout.splitlines())}


def test_each_format_is_whole_until_it_is_cut(make_larder, files):
    good, numbers = files / "good", numpy.random.default_rng(1).random(40_000)
    table = pyarrow.table({"n": numbers})
    pyarrow.parquet.write_table(table, good / "f.parquet")
    pyarrow.orc.write_table(table, good / "f.orc")
    polars.from_arrow(table).write_avro(good / "f.avro", name="row")
    numpy.save(good / "f.npy", numbers)
    numpy.savez_compressed(good / "f.npz", numbers)
    (good / "f.GZ").write_bytes(gzip.compress(b"first") + gzip.compress(numbers.tobytes()))
    (good / "f.zst").write_bytes(pyarrow.compress(numbers.tobytes(), "zstd"))
    header = json.dumps({"n": {"dtype": "F64", "shape": [40_000], "data_offsets": [0, 320_000]}}).encode()
    (good / "f.safetensors").write_bytes(len(header).to_bytes(8, "little") + header + numbers.tobytes())
    for kind in ["tar", "gztar", "zip"]:
        shutil.make_archive(good / "f", kind, good, "f.npy")
    (bad := files / "bad").mkdir()
    for file in good.iterdir():
        for end in [0, 3, 102_400, -12_000 if file.suffix == ".tar" else -3]:
            (bad / f"{end}{file.name}").write_bytes(file.read_bytes()[:end])
    (bad / "flipped.zip").write_bytes((body := (good / "f.zip").read_bytes())[:999] + b"xx" + body[1001:])
    (good / "_SUCCESS").touch()
    config = '[[check]]\npath = "/lake/bad"\nevery = "1h"'
    (larder := make_larder({"lake": f"file://{files}"}, config=config)).start()
    until(lambda: f'"failed_files":{len(os.listdir(bad))}' in larder.cli("--json", "jobs").stdout)
    assert check(larder, "/lake/good/") == (0, {})
    exit_code, found = check(larder, "/lake/bad/")
    assert (exit_code, sorted(found)) == (1, sorted(os.listdir(bad)))
    assert all("file is empty" in why or "truncated or corrupt" in why for why in found.values())


def test_what_stands_out_gets_a_remark(make_larder, files):
    for at in range(12):
        (files / f"{at}.bin").write_bytes(os.urandom(10_000 if at else 50))
    os.utime(files / "1.bin", (0, 0))
    shutil.copy(files / "2.bin", files / "good/twin")
    (larder := make_larder({"lake": f"file://{files}"})).start()
    exit_code, found = check(larder, "/lake/")
    assert exit_code == 0 and "unusual size 50 B" in found.pop("0.bin") and "days older" in found.pop("1.bin")
    assert found in ({"2.bin": "duplicate of /lake/good/twin"}, {"good/twin": "duplicate of /lake/2.bin"})


def test_who_reads_a_broken_table_has_it_named(mounted, lake, origin, bucket):
    for key in ["s3.parquet", "mount.parquet", "loaded.parquet", "unread.parquet"]:
        origin.s3.put_object(Bucket=bucket, Key=key, Body=(body := b"PAR1" + bytes(99_999)))
    assert mounted.s3.get_object(Bucket="lake", Key="s3.parquet", Range="bytes=-8")["Body"].read() == bytes(8)
    mounted.cli("load", "/lake/loaded.parquet")
    assert (lake / "mount.parquet").read_bytes() == (lake / "loaded.parquet").read_bytes() == body
    assert "/lake/s3.parquet: missing PAR1 magic at end of file" in mounted.cli("status", "--verbose").stdout
    public = call(f"{mounted.http}/api/v1/status")
    assert json.loads(public)["broken_files"] == 3 and ".parquet" not in public
