# SPDX-License-Identifier: Apache-2.0
"""What people type in a hurry."""

import json
import os
import pty
import signal
import subprocess

import pytest
from conftest import BINARIES, clean_environment, s3_client, until
from named_keys import code, get
from stores import mount

SLIPS = """[[mount]]
name = "lake"
uri = "ftp://bucket"
[[mount]]
name = "other"
uri = "s3://other"
endpoint = "http://127.0.0.1:1"
credentials_file = "none"
writeable = true
[[cache]]
path = "small"
size = 200
[[cache]]
path = "large"
size = "900TiB"
[[rules]]
path = "/other/*.csv"
[[rules]]
path = "/lake/fine"
[[rules]]
path = "/none"
[cluster]
advertise = "host"
"""


def test_one_check_names_all_mistakes_with_their_lines(tmp_path):
    (tmp_path / "a.toml").write_text(SLIPS)
    command = [BINARIES / "larder", "--json", "config", "check", tmp_path / "a.toml"]
    done = subprocess.run(command, capture_output=True, env=clean_environment())
    lines = lambda kind: sorted(int(it.split(":")[1]) for it in json.loads(done.stdout)[kind])
    assert (done.returncode, lines("problems"), lines("warnings")) == (2, [3, 9, 21, 23], [8, 12, 15, 17]), done


def test_directories_are_known_as_such_and_a_whole_mount_is_not_removed_unasked(writable, stored, tmp_path):
    (tmp_path / "a.csv").write_text("a")
    for target in ["/lake/2026/x", "/lake/2026"]:
        writable.cli("put", tmp_path / "a.csv", target)
    assert "is a directory" in writable.cli("explain", "/lake/2026").stdout
    assert "would remove /lake/2026/x" in writable.cli("rm", "--dry-run", "/lake/2026/x").stdout
    writable.cli("mv", "--dry-run", "/lake/2026/x", "/lake/y")
    ours, theirs = pty.openpty()
    for answer, exit_code, left in [(b"\n", 1, ["2026/a.csv", "2026/x"]), (b"yes\n", 0, [])]:
        os.write(ours, answer)
        command = [BINARIES / "larder", "--state", writable.state, "rm", "-r", "/lake"]
        assert subprocess.run(command, stdin=theirs, stderr=theirs).returncode == exit_code and list(stored()) == left


def test_keys_in_quotes_are_read_and_read_again(make_larder, origin, bucket, tmp_path):
    origin.s3.put_object(Bucket=bucket, Key="a", Body=b"a")
    profile = "[default]\naws_access_key_id = \"{}\"\naws_secret_access_key = '{}'\n".format
    (tmp_path / "store").write_text(profile(origin.access, origin.secret))
    (tmp_path / "clients").write_text(profile("OLD", "secret"))
    config = f'[s3]\ncredentials_files = ["{tmp_path}/clients"]\n' + mount(f"s3://{bucket}", credentials_file=tmp_path / "store")
    (larder := make_larder({}, config=config)).start()
    old, new = (s3_client(larder.url, it, "secret") for it in ("OLD", "NEW"))
    assert get(old, "a") == b"a"
    (tmp_path / "clients").write_text(profile("NEW", "secret"))
    larder.process.send_signal(signal.SIGHUP)
    until(lambda: get(new, "a") == b"a")
    assert get(old, "a") == "InvalidAccessKeyId" and code(larder.s3.list_buckets) == "ok"


def test_nobody_writes_below_a_mount_that_is_not_there(make_larder, bucket, disk):
    larder, point = make_larder({"lake": f"s3://{bucket}"}), disk.path / "new"
    larder.command = lambda usual=larder.command: [*usual(), "--fuse", point, "--mark-mountpoint"]
    for end in (larder.kill, larder.stop):
        larder.start()
        assert os.listdir(point) == ["lake"]
        end()
    assert os.listdir(point) == ["LARDER-IS-NOT-MOUNTED"]
    with pytest.raises(PermissionError):
        (point / "lake").mkdir()
