# SPDX-License-Identifier: Apache-2.0
"""Which files a job is about, how fast it goes, and what it says before and after."""

import json
import os
import time

import pytest
from support.jobs import jobs, stored, two  # noqa: F401
from support.nodes import until

FILES = {"a.png": 10, "b.txt": 20, "sub/c.png": 30, "sub/tmp/d.png": 40}

PRICES = """
price_per_million_requests = 1_000_000
price_per_million_lists = 3_000_000
price_per_gib = 1_073_741_824
"""


@pytest.fixture
def filled(two, origin):  # noqa: F811
    for key, length in FILES.items():
        body = os.urandom(length)
        origin.s3.put_object(Bucket=two.buckets["lake"], Key=f"d/{key}", Body=body)
    return two


def keys(larder, origin, mount):
    return set(stored(origin, larder.buckets[mount]))


def test_only_chosen_files_are_copied_and_removed(filled, origin, tmp_path):
    chosen = ["--include", "*.png", "--exclude", "*", "--exclude", "tmp/"]
    report = tmp_path / "report"
    copied = filled.cli("cp", "-r", *chosen, "--report", str(report), "/lake/d", "/pond/d")
    assert "2 files, 40 B (2 others skipped)" in copied.stderr
    assert keys(filled, origin, "pond") == {"d/a.png", "d/sub/c.png"}
    assert sorted(report.read_text().splitlines()) == ["+ /pond/d/a.png", "+ /pond/d/sub/c.png"]
    filled.cli("cp", "-r", "--min-size", "15", "--report", str(report), "/lake/d", "/pond/d")
    lines = ["+ /pond/d/b.txt", "+ /pond/d/sub/tmp/d.png", "= /pond/d/sub/c.png"]
    assert sorted(report.read_text().splitlines()) == lines
    removed = filled.cli("rm", "-r", "--min-age", "1d", "/lake/d")
    assert "0 files, 0 B (4 others skipped)" in removed.stderr
    filled.cli("rm", "-r", "--exclude", "/sub/*", "--max-size", "30", "/lake/d")
    assert keys(filled, origin, "lake") == {"d/sub/c.png", "d/sub/tmp/d.png"}


def test_what_is_wrong_is_refused_at_once(filled, origin):
    for wrong, sentence in [
        (["--include", "[a"], "invalid pattern '[a'"),
        (["--min-size", "2", "--max-size", "1"], "no file can be at least"),
        (["--bwlimit", "0"], "at least 1 byte per second"),
    ]:
        refused = filled.cli("rm", "-r", *wrong, "/lake/d", check=False)
        assert refused.returncode == 2 and sentence in refused.stderr
    one = filled.cli("rm", "--dry-run", "--min-age", "1d", "/lake/d/a.png", check=False)
    assert one.returncode == 2 and "--recursive" in one.stderr
    assert len(keys(filled, origin, "lake")) == 4 and not jobs(filled)


def test_a_dry_run_tells_files_requests_and_cost(origin, bucket, make_larder):
    other = origin.bucket()
    for key, length in FILES.items():
        origin.s3.put_object(Bucket=bucket, Key=f"d/{key}", Body=bytes(length))
    mounts = "".join(
        f'[[mount]]\nname = "{name}"\nuri = "s3://{place}"\nwritable = true\n{PRICES}'
        for name, place in [("lake", bucket), ("pond", other)]
    )
    larder = make_larder({}, config=f'{mounts}endpoint = "{origin.url}"')
    larder.start()
    would = larder.cli("mv", "-r", "-n", "--include", "*.png", "/lake/d", "/pond/d")
    assert sorted(would.stdout.splitlines()) == [
        "+ /pond/d/a.png",
        "+ /pond/d/sub/c.png",
        "+ /pond/d/sub/tmp/d.png",
    ]
    # Each file is read and written, both are looked at, and one is checked and removed; 80 bytes are read.
    assert "3 files, 80 B (1 other skipped), with about 18 requests" in would.stderr
    assert "at a cost of 104.00" in would.stderr
    lines = larder.cli("--json", "load", "--dry-run", "/lake/d").stdout.splitlines()
    assert len(lines) == 5 and json.loads(lines[0])["mark"] == "+"
    tally = json.loads(lines[-1])["tally"]
    assert (tally["fetched_bytes"], tally["requests"], tally["cost"]) == (100, 4, 104.0)
    larder.cli("rm", "-r", "-n", "/lake/d")
    assert len(stored(origin, bucket)) == 4 and not stored(origin, other)
    origin.empty(other)


def test_a_sync_removes_only_what_it_is_about(filled, origin):
    for key in ["old.png", "old.txt"]:
        origin.s3.put_object(Bucket=filled.buckets["pond"], Key=f"d/{key}", Body=b"1")
    sync = ["sync", "--delete", "--max-delete", "100%", "--include", "*.png", "/lake/d", "/pond/d"]
    filled.cli(*sync, "--dry-run")
    assert keys(filled, origin, "pond") == {"d/old.png", "d/old.txt"}
    filled.cli(*sync)
    copied = {"d/a.png", "d/sub/c.png", "d/sub/tmp/d.png"}
    assert keys(filled, origin, "pond") == {*copied, "d/old.txt"}


def test_a_job_keeps_its_limits_after_a_crash(two, origin):  # noqa: F811
    length = 6 << 20
    origin.s3.put_object(Bucket=two.buckets["lake"], Key="d/large.bin", Body=os.urandom(length))
    origin.s3.put_object(Bucket=two.buckets["lake"], Key="d/small.txt", Body=b"1")
    limits = ["--bwlimit", "1M", "--exclude", "*.txt"]
    two.cli("cp", "-r", "--detach", *limits, "/lake/d", "/pond/d")
    time.sleep(1.5)
    two.kill()
    two.start()
    started = time.monotonic()
    until(lambda: jobs(two)[0]["state"] == "done")
    assert 4 < time.monotonic() - started < 30
    assert keys(two, origin, "pond") == {"d/large.bin"}
    started = time.monotonic()
    loaded = two.cli("load", "--bwlimit", "2M", "/lake/d")
    assert 2 < time.monotonic() - started < 20 and "6.00 MiB from the store" in loaded.stderr
