# SPDX-License-Identifier: Apache-2.0
"""A slow call on the mount harms nobody else."""

import concurrent.futures
import errno
import os
import pathlib
import signal
import subprocess
import threading

import pytest
from support.harness import FULL, WAIT_S, until
from support.relay import Relay, error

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


@pytest.mark.parametrize(("pages", "refusal"), [(21, errno.EACCES), pytest.param(101, errno.EFBIG, marks=FULL)])
def test_a_huge_directory_is_not_left_to_mv(site, pages, refusal):
    """After `EXDEV`, `mv` would copy the files without their tags. The store denies the rename's own copies."""
    relay, start = site
    larder = start()
    larder.s3.put_object(Bucket="lake", Key="huge/000000", Body=b"x")
    is_copying = threading.Event()

    def many_files(request):
        if request.command == "PUT" and request.key.startswith("moved/"):
            is_copying.set()
            return error(403, "AccessDenied")
        is_listing = request.query.get("prefix") == "huge/" and request.query.get("max-keys") == "1000" and "delimiter" not in request.query
        if is_listing and not is_copying.is_set():
            page = int(request.query.get("continuation-token", 0))
            rows = "".join(f"<Contents><Key>huge/{page:03}{it:03}</Key><Size>1</Size><ETag>a</ETag>"
                           "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>" for it in range(1000))
            more = f"<IsTruncated>true</IsTruncated><NextContinuationToken>{page + 1}</NextContinuationToken>" * (page + 1 < pages)
            return 200, {}, f"<ListBucketResult>{rows}{more}</ListBucketResult>".encode()
        return None

    relay.intercept = many_files
    with pytest.raises(OSError) as refused:
        (larder.fuse / "lake/huge").rename(larder.fuse / "lake/moved")
    assert (refused.value.errno, is_copying.is_set()) == (refusal, refusal == errno.EACCES)


def keys(larder):
    return [it["Key"] for it in larder.s3.list_objects_v2(Bucket="lake")["Contents"]]


def test_an_interrupted_rename_of_a_directory_ends_at_the_old_name(site):
    relay, start = site
    larder = start()
    lake = larder.fuse / "lake"
    (lake / "old/sub").mkdir(parents=True), (lake / "old/file").write_text("first"), (lake / "old/sub/other").touch()
    before = keys(larder)
    with subprocess.Popen(["mv", lake / "old", lake / "slow"]) as mover:
        assert relay.arrived.wait(WAIT_S)
        until(lambda: any(it.command == "PUT" and it.key == "slow/sub/other" for it in relay.answered))
        mover.send_signal(signal.SIGINT)
    # A second `mv` that found the partial copy would move the directory into it.
    with concurrent.futures.ThreadPoolExecutor() as pool:
        lookup = pool.submit((lake / "slow").exists)
        concurrent.futures.wait([lookup], timeout=0.5)
        relay.release.set()
        assert not lookup.result()
    assert keys(larder) == before and os.listdir(lake) == ["old"]
    (lake / "old/file").write_text("second")
    subprocess.run(["mv", lake / "old", lake / "slow"], check=True)
    assert keys(larder) == [it.replace("old", "slow") for it in before] and (lake / "slow/file").read_text() == "second"


@pytest.mark.parametrize(("stage", "end"), [("copies", "old"), ("removals", "new")])
def test_a_rename_that_an_outage_interrupts_ends_when_the_store_is_back(site, stage, end):
    relay, start = site
    larder = start()
    lake = larder.fuse / "lake"
    (lake / "old").mkdir(), (lake / "old/a").write_text("a"), (lake / "old/b").write_text("b")

    def fail(request):
        if stage == "copies" and (request.command, request.key) == ("PUT", "new/b"):
            return error(403, "AccessDenied")
        return error(500, "InternalError") if request.command == "DELETE" else None

    relay.intercept = fail
    with pytest.raises(OSError):
        (lake / "old").rename(lake / "new")
    relay.intercept = lambda _: None
    until(lambda: keys(larder) == [f"{end}/", f"{end}/a", f"{end}/b"])
    until(lambda: os.listdir(lake) == [end] and (lake / end / "b").read_text() == "b")
