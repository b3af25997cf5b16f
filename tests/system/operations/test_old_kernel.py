# SPDX-License-Identifier: Apache-2.0
"""Restarts where the kernel cannot resend requests, as on most managed clusters."""

import concurrent.futures
import os
import subprocess
import threading
import time

import pytest
from support.harness import BINARIES, FULL, ROOT, WAIT_S
from support.relay import Relay

SCRIPT = """
cd /tmp; mkdir store mnt; seq 200000 >store/file; sum=$(md5sum <store/file)
export LARDER_STATE=/tmp/state
up() {
    larder up --mount lake=file:///tmp/store --writable lake --fuse /tmp/mnt --cache /tmp/cache:256MiB >>log 2>&1 &
    server=$!
    until larder status >/dev/null 2>&1; do sleep 1; done
}
work() {
    set -e; cd mnt/lake; exec 4>journal-$1; round=0
    until [ -e /tmp/stop ]; do
        [ "$(md5sum <file)" = "$sum" ]
        mkdir $1-$round; echo $round >$1-$round/a; mv $1-$round/a $1-$round/b; [ "$(cat $1-$round/b)" = $round ]
        echo $round >&4; round=$((round + 1))
    done
    exec 4>&-; sync journal-$1; [ "$(wc -l </tmp/store/journal-$1)" = $round ]; echo "worker $1 saw no error"
}
up; larder doctor | grep 'crash breaks'
(work a) & a=$!; (work b) & b=$!
for _ in 1 2 3 4 5; do sleep 2; larder restart; done
touch stop; wait $a $b
echo "adopted $(grep -c 'adopted the mount' log) times"

(cd mnt/lake; while ls >/dev/null; do :; done; echo "the reader got an error") & reader=$!
sleep 2; kill -STOP $server; sleep 1; kill -KILL $server; wait $server; up; wait $reader
[ "$(md5sum <mnt/lake/file)" = "$sum" ] && echo "mounted afresh"
grep 'WARN\\|ERROR' log
"""


@FULL
@pytest.mark.timeout(1000)
@pytest.mark.skipif(not (ROOT / ".tools/old-kernel/boot").exists(), reason="Linux 6.1 is not installed")
def test_on_linux_6_1_restarts_keep_the_mount_and_a_crash_hangs_nobody(tmp_path):
    (tmp_path / "script").write_text(SCRIPT)
    command = [ROOT / "tests/testbed/old_kernel.sh", tmp_path, BINARIES / "larder", tmp_path / "script"]
    output = subprocess.run(command, capture_output=True, text=True, errors="replace").stdout
    for line in ["6.1.0", "a crash breaks", "worker a saw no error", "worker b saw no error", "adopted 5 times",
                 "the reader got an error", "mounted afresh"]:
        assert line in output, output


def test_a_restart_answers_a_slow_request_itself(minio, larder_on, tmp_path):
    """`setarch` makes the kernel report an old version."""
    bucket, arrived, requests = minio.bucket(), threading.Event(), []
    minio.s3.put_object(Bucket=bucket, Key="file", Body=bytes(16 << 20) + b"slow")

    def delay(request):
        if request.command == "GET" and request.key == "file":
            requests.append(request)
            arrived.set()
            time.sleep(4)

    with Relay(minio) as relay, concurrent.futures.ThreadPoolExecutor() as pool:
        larder = larder_on(relay, {"lake": f"s3://{bucket}"}, fuse=tmp_path / "mnt", prefix=["setarch", "--uname-2.6"])
        larder.start()
        with open(os.open(larder.fuse / "lake/file", os.O_DIRECT), "rb", 0) as file:
            relay.intercept = delay
            read = pool.submit(os.pread, file.fileno(), 4, 16 << 20)
            assert arrived.wait(WAIT_S)
            larder.cli("restart")
            assert read.result(WAIT_S) == b"slow" and len(requests) == 1
    assert "adopted the mount" in larder.log.read_text() and "resend" not in larder.log.read_text()
