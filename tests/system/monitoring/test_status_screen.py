# SPDX-License-Identifier: Apache-2.0
"""`larder status` fits one screen, starts with the verdict, and uses colour only on terminals."""

import contextlib
import os
import pty
import re
import subprocess
import termios

import pytest
from support.harness import BINARIES, Larder, clean_environment, free_port, stop_all, until


@pytest.fixture
def start(tmp_path):
    """Starts a server with directory mounts, and with mounts of a store that nobody serves."""
    made = []

    def start(healthy, failing=0):
        mounts = {f"dir-{n}": f"file://{tmp_path}/stores/{n}" for n in range(healthy)}
        for n in range(healthy):
            (tmp_path / f"stores/{n}").mkdir(parents=True)
        mounts |= {f"down-{n}": f"s3://bucket-{n}" for n in range(failing)}
        environment = {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{free_port()}", "AWS_REGION": "us-east-1",
                       "AWS_ACCESS_KEY_ID": "access", "AWS_SECRET_ACCESS_KEY": "secret"}
        made.append(Larder(tmp_path, mounts, environment))
        made[0].start()
        return made[0]

    yield start
    stop_all(made)


def on_terminal(larder, columns, **environment):
    ours, theirs = pty.openpty()
    termios.tcsetwinsize(theirs, (24, columns))
    command = [BINARIES / "larder", "--state", larder.state, "status"]
    subprocess.run(command, stdout=theirs, env={**clean_environment(), **environment}, check=True,
                   timeout=60, start_new_session=True)
    os.close(theirs)
    shown = b""
    with contextlib.suppress(OSError):  # reading past the end fails with EIO
        while chunk := os.read(ours, 1 << 16):
            shown += chunk
    os.close(ours)
    return shown.decode().replace("\r\n", "\n")


def test_fifty_mounts_fit_and_every_problem_is_counted(start):
    larder = start(healthy=30, failing=20)
    until(lambda: larder.cli("status").stdout.startswith("20 problems need attention.\n"))
    text = on_terminal(larder, 80, TERM="dumb")
    lines = text.splitlines()
    assert len(lines) < 24 and max(map(len, lines)) <= 80, text
    hidden = int(re.search(r"and (\d+) more: mount \1\n", text)[1])
    assert hidden + text.count("error:   mount down-") == 20, text
    rows = [line for line in lines if line.startswith(("down-", "dir-"))]
    assert rows and all(row.endswith("failing") for row in rows), text
    assert f"and {50 - len(rows)} more, {20 - len(rows)} of them not ok" in text
    full = larder.cli("status", "--verbose").stdout
    assert full.startswith(lines[0]) and full.count("error:   mount down-") == 20
    assert all(f" {name} " in full for name in larder.mounts)


def test_colour_is_only_for_terminals_and_adds_no_information(start):
    larder = start(healthy=1)
    piped = larder.cli("status").stdout
    assert piped.startswith("All is well.\n") and "\x1b" not in piped
    assert larder.mounts["dir-0"] in piped and "…" not in piped
    coloured = on_terminal(larder, 80, TERM="xterm")
    assert "\x1b[" in coloured and re.sub("\x1b.*?m", "", coloured).startswith("All is well.\n")
    assert "\x1b" not in on_terminal(larder, 80, TERM="xterm", NO_COLOR="1") + on_terminal(larder, 80, TERM="dumb")
    assert 80 < max(map(len, on_terminal(larder, 200, TERM="dumb").splitlines())) <= 100


def test_jobs_are_listed_under_a_header(start, tmp_path):
    larder = start(healthy=1)
    assert larder.cli("jobs").stdout == ""
    (tmp_path / "stores/0/a").write_text("a")
    larder.cli("load", "/dir-0")
    header, row = larder.cli("jobs").stdout.splitlines()
    assert header.split() == ["ID", "STARTED", "STATE", "PROGRESS", "COMMAND"]
    assert row[header.index("STATE"):].startswith("done") and row[header.index("COMMAND"):].startswith("load")
