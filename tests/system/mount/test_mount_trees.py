# SPDX-License-Identifier: Apache-2.0
"""Whole trees on the mount: links, permissions, times and types, and what they cost."""

import errno
import json
import os
import re
import stat
import subprocess
import tempfile
import time

import pytest
from support.harness import FULL, clean_environment, is_mounted, until
from support.idle import until_idle


def sh(script, place):
    return subprocess.check_output(["bash", "-ec", script], cwd=place, text=True, timeout=580, env=clean_environment())


def test_trees_with_links_arrive_whole(either, tmp_path):
    sh("""mkdir -p tree/d/e; cd tree; echo a >d/a; echo s >secret; echo r >run; chmod 600 secret; chmod 755 run
        ln -s d/a file; ln -s d directory; ln -s nowhere dangling; ln -s /dev/null absolute; ln -s ../.. d/e/up
        find . -exec touch -hd @1000000000 {} +; cd ..
        cp -a tree mnt/lake/cp; rsync -a tree/ mnt/lake/before; mv mnt/lake/before mnt/lake/rsync
        mkdir mnt/lake/tar; tar -cC tree . | tar -xC mnt/lake/tar""", tmp_path)
    look = lambda place: sh("find . ! -type d -printf '%p %y %m %s %Ts %l\n' | sort; cat file directory/a", place)
    for is_new in [False, True]:
        if is_new:
            either.stop()
            either.state, either.cache = tmp_path / "state", tmp_path / "cache"
            either.start()
        for name in ["cp", "rsync", "tar"]:
            assert look(either.fuse / "lake" / name) == look(tmp_path / "tree"), (name, is_new)
    assert (tmp_path / "files/tar/dangling").is_symlink() == either.is_directory
    assert sh("rm directory; ln -sfn run file; mv file moved; cat moved; mv secret moved; cat moved run d/a",
              either.fuse / "lake/cp") == "r\ns\nr\na\n"
    assert sh("rm -r cp rsync tar; ls -A", either.fuse / "lake") == ""


def test_a_file_keeps_its_number_while_it_is_closed(either):
    for at in range(60):
        with open(either.fuse / "lake" / str(at), "x") as file:
            number = os.fstat(file.fileno()).st_ino
        assert os.lstat(file.name).st_ino == number, "tar relies on it"


def test_a_python_environment(either):
    script = "/usr/bin/python3 -m venv --without-pip env; env/bin/python -c 'import sys; print(sys.prefix)'"
    assert sh(script, either.fuse / "lake") == f"{either.fuse}/lake/env\n"


@FULL
@pytest.mark.timeout(600)
def test_pip_and_npm(either, tmp_path):
    assert "lake/env" in sh("/usr/bin/python3 -m venv env; env/bin/pip --version", either.fuse / "lake")
    (tmp_path / "package").mkdir()
    (tmp_path / "package/package.json").write_text(json.dumps({"name": "hi", "version": "1.0.0", "bin": "hi.js"}))
    (tmp_path / "package/hi.js").write_text("#!/usr/bin/env node\nconsole.log('hi')")
    script = """tar -czf hi.tgz package; cd mnt/lake; echo {} >package.json
        npm install -s --offline --no-audit --no-update-notifier --cache ../../npm ../../hi.tgz; node_modules/.bin/hi"""
    assert sh(script, tmp_path) == "hi\n"


def test_hard_links_are_those_of_the_store(either, tmp_path):
    lake = either.fuse / "lake"
    (lake / "a").write_text("a")
    os.link(lake / "a", lake / "b")
    if not either.is_directory:
        assert (lake / "b").read_text() == "a"
        return
    assert (tmp_path / "files/a").samefile(tmp_path / "files/b") and (lake / "b").read_text() == "a"
    import deltalake  # which commits by a link
    import pyarrow

    for _ in range(2):
        deltalake.write_deltalake(lake / "table", pyarrow.table({"n": [1]}), mode="append")
    assert deltalake.DeltaTable(tmp_path / "files/table").version() == 1


def test_s3fs_and_larder_read_the_links_of_each_other(origin, bucket, mounted, lake, tmp_path):
    theirs = tmp_path / "s3fs"
    theirs.mkdir()
    (lake / "ours").symlink_to("../a b")
    command = ["s3fs", bucket, theirs, "-f", "-o", f"url={origin.url},use_path_request_style"]
    with subprocess.Popen(command, env={**clean_environment(), **origin.environment()}) as s3fs:
        try:
            until(lambda: is_mounted(theirs))
            (theirs / "theirs").symlink_to("/ü")
            assert os.readlink(theirs / "ours") == "../a b"
        finally:
            s3fs.terminate()
    mounted.cli("free", "--recursive", "/lake/")  # its listing is fresh for a minute
    assert {it.name: it.is_symlink() for it in os.scandir(lake)} == {"ours": True, "theirs": True}
    assert os.readlink(lake / "theirs") == "/ü"


def test_the_usual_jobs_cost_few_requests(origin, bucket, mounted, lake, proxy, tmp_path):
    count = 100
    sh(f"mkdir tree; for n in $(seq {count}); do seq $n 300 >tree/$n; done; chmod 640 tree/*; touch -d @1000000000 tree/*", tmp_path)
    # Ceph ignores the precondition of a removal, so each rename checks its source with a HEAD.
    costs = {"rsync -a tree/ mnt/lake/a": 4, "mv mnt/lake/a mnt/lake/b": 4, "tar -c tree | tar -xC mnt/lake": 2,
             "cp -a tree mnt/lake/c": 2, "rm -r mnt/lake/c": 1}
    for script, most in costs.items():
        proxy.reset()
        started = time.monotonic()
        sh(script, tmp_path)
        # Each second, the directory's marker is updated and its listing renewed, whatever is written.
        upkeep = 6 * (time.monotonic() - started)
        until_idle(mounted)
        assert proxy.requests() <= (most + 0.2) * count + upkeep, (script, upkeep, proxy.stats())
    for key in ["b/7", "tree/7"]:
        metadata = origin.s3.head_object(Bucket=bucket, Key=key)["Metadata"]
        assert (int(metadata["mode"], 8), float(metadata["mtime"])) == (0o100640, 1e9)


def test_a_chmod_survives_a_crash(mounted, lake, stored):
    (lake / "a").write_text("closed")
    (lake / "a").chmod(0o600)
    mounted.kill()
    mounted.start()
    assert stored() == {"a": b"closed"} and (lake / "a").read_text() == "closed"
    assert stat.S_IMODE((lake / "a").stat().st_mode) == 0o600


def test_chmod_moves_the_change_time_alone(either):
    file = either.fuse / "lake/a"
    file.write_text("a")
    for mode, pause in [(0o600, 0.05), (0o640, 2.5)]:
        time.sleep(pause)
        before = file.stat()
        file.chmod(mode)
        after = file.stat()
        assert (stat.S_IMODE(after.st_mode), after.st_mtime_ns) == (mode, before.st_mtime_ns)
        assert after.st_ctime_ns > before.st_ctime_ns


def test_types_come_from_names_and_outlast_editors(origin, bucket, lake):
    for key in ["over.txt", "aside.txt", "into.txt"]:
        origin.s3.put_object(Bucket=bucket, Key=key, Body=b"a", ContentType="own/type")
    sh("""echo >new.html; echo >.x; mv .x moved.png
        sed -i s/a/b/ over.txt; mv aside.txt aside.txt~; echo b >aside.txt; rm aside.txt~; echo b >into.txt""", lake)
    types = {key: origin.s3.head_object(Bucket=bucket, Key=key)["ContentType"] for key in os.listdir(lake)}
    assert types == {"new.html": "text/html", "moved.png": "image/png",
                     **dict.fromkeys(["over.txt", "aside.txt", "into.txt"], "own/type")}


def test_metadata_in_utf8_outlasts_changes(origin, bucket, lake, stored):
    signed = f"curl -sf --aws-sigv4 aws:amz:us-east-1:s3 -u {origin.access}:{origin.secret}"
    curl = f"{signed} -H x-amz-content-sha256:UNSIGNED-PAYLOAD {origin.url}/{bucket}"
    sh(f"{curl}/a -X PUT -H content-type:a/b -H x-amz-meta-by:Jürgen -d a; echo b >>a; chmod 600 a; mv a b", lake)
    assert stored() == {"b": b"ab\n"} and "Jürgen" in sh(f"{curl}/b -I", lake)


def test_the_trash_at_the_mount_point_lies_in_the_mount(mounted, lake, stored):
    (lake / "a").write_text("a")
    trash = f".Trash-{os.getuid()}/files"
    os.makedirs(mounted.fuse / trash, 0o700)
    os.rename(lake / "a", mounted.fuse / trash / "a")
    assert stored()[f"{trash}/a"] == b"a" and "a" not in stored()


def test_a_directory_with_names_that_are_not_shown_says_why_it_stays(origin, bucket, mounted, lake):
    origin.s3.put_object(Bucket=bucket, Key="d//x")
    with pytest.raises(OSError) as refused:
        (lake / "d").rmdir()
    assert refused.value.errno == errno.ENOTEMPTY
    mounted.wait_for_log("contains a name the mount cannot show")


# What docs/mount.md declares, and the cases of pjdfstest that meet it.
DECLARED_FOR_DIRECTORIES = {
    "pipes, sockets, devices": "::(fifo|socket|block|char)|^mkfifo|^mknod",
    "access times": "utimensat::(subsecond|follow_symlink|changes_timestamps|y2038|utime_omit)",
}
DECLARED = {
    "counts of links, and what they share": "updates_link_parent|multiply_linked|preserve_metadata"
    "|^link::(remove_link|share_metadata)|unlink::update_ctime_success",
    "keys of 1,024 bytes": "enametoolong_path",
}


@FULL
@pytest.mark.timeout(600)
@pytest.mark.parametrize(("either", "setting"), [
    ("bucket", ""), ("directory", ""), ("bucket", 'fuse.write_back = ["lake"]'),
], indirect=["either"], ids=["bucket", "directory", "write-back"])
def test_pjdfstest_fails_only_in_what_the_manual_declares(either, setting, tmp_path):
    (tmp_path / "posix.toml").write_text("""features = { posix_fallocate = {}, utime_now = {}, utimensat = {} }
        settings = { naptime = 1.01, allow_remount = false, expected_failures = [] }
        dummy_auth.entries = [["nobody", "nogroup"], ["daemon", "daemon"]]""")
    either.stop()
    with tempfile.TemporaryDirectory() as either.fuse:  # which other users reach
        either.config = f"fuse.allow_other = true\n{setting}"
        either.start()
        try:
            told = sh(f"pjdfstest -c posix.toml -p {either.fuse}/lake || true", tmp_path)
        finally:
            either.stop()
    (tmp_path / "pjdfstest.log").write_text(told)
    declared = "|".join((DECLARED | DECLARED_FOR_DIRECTORIES if either.is_directory else DECLARED).values())
    failed = re.findall(r"^(\S+) +FAILED", told, re.MULTILINE)
    assert not [name for name in failed if not re.search(declared, name)]
    assert int(re.search(r"(\d+) passed", told)[1]) >= (175 if either.is_directory else 330)
