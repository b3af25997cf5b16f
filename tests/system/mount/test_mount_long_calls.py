# SPDX-License-Identifier: Apache-2.0
"""A slow call on the mount harms nobody else."""

import concurrent.futures
import errno
import os
import pathlib
import subprocess
import threading

import pytest
from support.harness import WAIT_S, until
from support.relay import Relay

PANICKING = """mount -t tmpfs none /proc/sys/kernel; cd /proc/sys/kernel; mkdir random; echo "$0" >random/boot_id
echo 1 >hung_task_panic; echo 4 >hung_task_timeout_secs; cd /; exec "$@"
"""


@pytest.fixture
def site(minio, larder_on, tmp_path):
    """The upload of `slow` waits for `release`."""
    bucket = minio.bucket()
    with Relay(minio) as relay:
        relay.arrived, relay.release = threading.Event(), threading.Event()

        def hold(request):
            if request.command == "PUT" and request.key in ("slow", "slow/file"):
                relay.arrived.set()
                relay.release.wait(25)

        def start(*prefix):
            larder = larder_on(relay, {"lake": f"s3://{bucket}"}, writable=["lake"], fuse=tmp_path / "mnt", prefix=prefix)
            larder.start()
            return larder

        relay.intercept = hold
        yield relay, start
        relay.release.set()


def test_a_call_ends_before_the_kernel_would_panic(site):
    relay, start = site
    larder = start("unshare", "--mount", "sh", "-ec", PANICKING, pathlib.Path("/proc/sys/kernel/random/boot_id").read_text().strip())
    with pytest.raises(OSError, match="Input/output"):
        pathlib.Path(f"/proc/{larder.process.pid}/root{larder.fuse}/lake/slow").write_text("kept")
    larder.wait_for_log("hung_task_timeout_secs")
    relay.release.set()
    until(lambda: larder.cli("cat", "/lake/slow", check=False).stdout == "kept")


def test_a_restart_on_an_old_kernel_serves_others_while_it_waits_for_a_close(site):
    relay, start = site
    larder = start("setarch", "--uname-2.6")
    with concurrent.futures.ThreadPoolExecutor() as pool:
        closing = pool.submit(os.system, f"echo x | dd status=none of={larder.fuse}/lake/slow")
        assert relay.arrived.wait(WAIT_S)
        restart = pool.submit(larder.cli, "restart")
        larder.wait_for_log("waiting for changes")
        (larder.fuse / "lake/other").write_text("other")
        assert larder.s3.get_object(Bucket="lake", Key="other")["Body"].read() == b"other" and not closing.done()
        relay.release.set()
        assert closing.result() == 0 and "the mount was kept" in restart.result().stdout


def test_a_huge_directory_is_left_to_mv(site):
    relay, start = site
    larder = start()
    larder.s3.put_object(Bucket="lake", Key="huge/000000", Body=b"x")

    def many_files(request):
        if request.query.get("prefix") == "huge/" and request.query.get("max-keys") == "1000" and "delimiter" not in request.query:
            page = int(request.query.get("continuation-token", 0))
            rows = "".join(f"<Contents><Key>huge/{page:03}{it:03}</Key><Size>1</Size><ETag>a</ETag>"
                           "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>" for it in range(1000))
            more = f"<IsTruncated>true</IsTruncated><NextContinuationToken>{page + 1}</NextContinuationToken>" * (page < 30)
            return 200, {}, f"<ListBucketResult>{rows}{more}</ListBucketResult>".encode()
        return None

    relay.intercept = many_files
    with pytest.raises(OSError) as refused:
        (larder.fuse / "lake/huge").rename(larder.fuse / "lake/moved")
    assert refused.value.errno == errno.EXDEV
    assert not any(it.command == "PUT" and it.key.startswith("moved") for it in relay.answered)


def test_an_interrupted_rename_of_a_directory_removes_nothing(site):
    relay, start = site
    lake = start().fuse / "lake"
    (lake / "old").mkdir(), (lake / "old/file").write_text("first")
    with subprocess.Popen(["mv", lake / "old", lake / "slow"]) as mover:
        assert relay.arrived.wait(WAIT_S)
        mover.kill()
    relay.release.set()
    (lake / "old/file").write_text("second")
    assert [(lake / it / "file").read_text() for it in ("old", "slow")] == ["second", "first"]
