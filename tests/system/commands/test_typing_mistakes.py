# SPDX-License-Identifier: Apache-2.0
"""What people type in a hurry."""

import json
import os
import pty
import signal
import socket
import subprocess

import pytest
from support.harness import BINARIES, clean_environment, s3_client, until
from support.named_keys import code, get
from support.python_nodes import node_over_directory
from support.stores import mount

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


DOUBTS = """memory_budget = 512
[cluster]
listen = "0.0.0.0:9712"
[[mount]]
name = "data"
uri = "file:///no/such/directory"
[[rules]]
path = "/data"
quota = 50
"""


@pytest.mark.parametrize(("text", "told"), [
    (SLIPS, (2, [3, 9, 21, 23], [8, 12, 15, 17])),
    (DOUBTS, (0, [], [1, 3, 6, 9])),
    ('[[cache]]\npath = "a"\nsize = 200GiB\n[[mount]]\nname = lake\n', (2, [3, 5], [])),
    ('[s3]\ncredentials_files = ["a.toml"]\n', (2, [2], [])),
], ids=["slips", "doubts", "quotes", "keys"])
def test_one_check_names_all_mistakes_with_their_lines(tmp_path, text, told):
    (tmp_path / "a.toml").write_text(text)
    command = [BINARIES / "larder", "--json", "config", "check", tmp_path / "a.toml"]
    done = subprocess.run(command, capture_output=True, env=clean_environment())
    lines = lambda kind: sorted(int(it.split(":")[1]) for it in json.loads(done.stdout).get(kind, []))
    assert (done.returncode, lines("problems"), lines("warnings")) == told, done


def test_directories_are_known_as_such_and_a_whole_mount_is_not_removed_unasked(writable, stored, tmp_path):
    (tmp_path / "a.csv").write_text("a")
    for target in ["/lake/2026/x", "/lake/2026"]:
        writable.cli("put", tmp_path / "a.csv", target)
    assert "2 files" in writable.cli("explain", "/lake/2026").stdout
    assert "would remove /lake/2026/x" in writable.cli("rm", "--dry-run", "/lake/2026/x").stdout
    writable.cli("mv", "--dry-run", "/lake/2026/x", "/lake/y")
    ours, theirs = pty.openpty()
    for answer, exit_code, left in [(b"\n", 1, ["2026/a.csv", "2026/x"]), (b"yes\n", 0, [])]:
        os.write(ours, answer)
        command = [BINARIES / "larder", "--state", writable.state, "rm", "-r", "/lake"]
        assert subprocess.run(command, stdin=theirs, stderr=theirs).returncode == exit_code and list(stored()) == left


def test_one_file_is_copied_and_moved_into_a_directory(writable, stored, tmp_path):
    (tmp_path / "a").write_text("a")
    writable.cli("put", tmp_path / "a", "/lake")
    for target in ["/lake/d/x", "/lake/e/x", "/lake/e"]:
        writable.cli("cp", "/lake/a", target)
    writable.cli("cp", f"file://{tmp_path}/a", "/lake/d")
    writable.cli("mv", "/lake/d/x", "/lake")
    assert list(stored()) == ["a", "d/a", "e/a", "e/x", "x"]
    assert json.loads(writable.cli("--json", "explain", "/lake/d").stdout)["is_directory"]


def test_systemd_is_told_once_the_mount_and_the_keys_are_there(make_larder, bucket, tmp_path):
    name = f"larder-test-{os.getpid()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"\0{name}")
        systemd.settimeout(30)
        larder = make_larder({"lake": f"s3://{bucket}"}, fuse=tmp_path / "mnt", environment={"NOTIFY_SOCKET": f"@{name}"}).spawn()
        assert systemd.recv(100) == b"READY=1"
    assert os.listdir(larder.fuse) == ["lake"] and (larder.state / "credentials").exists()


def test_keys_in_quotes_are_read_and_read_again(make_larder, origin, bucket, tmp_path):
    origin.s3.put_object(Bucket=bucket, Key="a", Body=b"a")
    profile = "[default]\naws_access_key_id = \"{}\"\naws_secret_access_key = '{}'\n".format
    (tmp_path / "store").write_text(profile(origin.access, origin.secret))
    (tmp_path / "clients").write_text(profile("OLD", "secret"))
    (tmp_path / "clients").chmod(0o600)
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


@pytest.mark.parametrize(("setting", "is_refused"), [("", False), ('max_delete = "100%"', False), ("max_delete = 100", True)])
def test_a_scheduled_limit_of_removals_needs_a_unit(tmp_path, setting, is_refused):
    with node_over_directory(tmp_path) as node:
        config = f'[[sync]]\nfrom = "/lake/a"\nto = "/lake/b"\nevery = "1h"\ndelete = true\n{setting}\n'
        (tmp_path / "checked.toml").write_text(config + mount(f"file://{node.store}", writable=True))
        checked = node.cli("config", "check", tmp_path / "checked.toml", check=False)
    assert (checked.returncode != 0, "100files" in checked.stdout + checked.stderr) == (is_refused, is_refused)
