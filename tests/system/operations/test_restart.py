# SPDX-License-Identifier: Apache-2.0
"""The keeper and `larder restart`: clients notice no restart, and nothing is left behind."""

import concurrent.futures
import contextlib
import errno
import itertools
import json
import os
import pathlib
import random
import shutil
import signal
import socket
import subprocess
import sys
import threading

import boto3
import pytest
from botocore.config import Config
from support.harness import (
    BINARIES,
    FULL,
    ROOT,
    WAIT_S,
    Larder,
    call,
    clean_environment,
    free_port,
    is_mounted,
    stop_all,
    until,
)
from support.nodes import Cluster, report
from support.stores import mount

# Too long to be cached by its lookup, after which the kernel would read it without the daemon.
BODY = random.Random(1).randbytes(1_100_000)


def install(path, source=BINARIES / "larder"):
    """Replaces the file as a package manager does: the new one has another inode."""
    shutil.copy(source, staged := path.with_suffix(".new"))
    staged.rename(path)


def point_at(link, target):
    link.unlink(missing_ok=True)
    link.symlink_to(target)


@pytest.fixture
def make_node(tmp_path):
    """Nodes over one directory, started through a symbolic link to the binary."""
    made = []
    (tmp_path / "store").mkdir()
    (tmp_path / "store/a").write_bytes(BODY)

    def make(mounted=True, config="", **options):
        (directory := tmp_path / f"node-{len(made)}").mkdir()
        point_at(directory / "larder", BINARIES / "larder")
        options = {"writable": ["lake"], "binary": directory / "larder", "fuse": directory / "mnt" if mounted else None, **options}
        made.append(Larder(directory, {"lake": f"file://{tmp_path}/store"}, {}, config=config, **options))
        return made[-1]

    yield make
    stop_all(made)


@pytest.fixture
def node(make_node):
    (node := make_node()).start()
    return node


@contextlib.contextmanager
def repeating(*steps):
    """Repeats each step in a thread, from before the block until after it. No step may fail."""
    counts, done = [0] * len(steps), threading.Event()

    def repeat(at):
        while not done.is_set():
            steps[at]()
            counts[at] += 1

    def progress():
        before = list(counts)
        until(lambda: any(it.done() for it in running) or all(now > then + 1 for now, then in zip(counts, before, strict=True)))

    with concurrent.futures.ThreadPoolExecutor(len(steps)) as pool:
        running = [pool.submit(repeat, at) for at in range(len(steps))]
        try:
            progress()
            yield
            progress()
        finally:
            done.set()
        for it in running:
            it.result()


def s3_steps(client, prefix, written):
    """A reader, a lister and a writer: each takes another path through the S3 front end."""
    numbers = itertools.count()

    def read():
        assert client.get_object(Bucket="lake", Key="a")["Body"].read() == BODY

    def look():
        assert client.list_objects_v2(Bucket="lake", Prefix="a")["Contents"][0]["Size"] == len(BODY)

    def write():
        key, body = f"{prefix}/{next(numbers)}", os.urandom(2_000)
        client.put_object(Bucket="lake", Key=key, Body=body)
        written[key] = body

    return read, look, write


def open_uncached(path):
    """A file whose reads all reach the server, if it is not cached yet."""
    return open(path, "rb", buffering=0, opener=lambda name, flags: os.open(name, flags | os.O_DIRECT))


def is_refused(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == errno.ECONNREFUSED


def descriptors(pid):
    found = []
    for it in pathlib.Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            found.append(os.readlink(it))
    return found


@pytest.mark.parametrize("mounted", [True, False])
def test_s3_clients_without_retries_notice_no_restart(make_node, tmp_path, mounted):
    (node := make_node(mounted)).start()
    written, databases = {}, lambda: [it for it in descriptors(node.process.pid) if it.endswith(".mdb")]
    before = sorted(databases())
    with repeating(*s3_steps(node.s3, "w", written), lambda: call(f"{node.http}/readyz")):
        runs = [json.loads(node.cli("restart", "--json").stdout) for _ in range(2)]
    assert {(it["pid"], it["mount"]) for it in runs} == {(node.process.pid, "adopted" if mounted else None)}
    assert runs[0]["id"] != runs[1]["id"]
    until(lambda: node.log.read_text().count("\nready\n") == 3)
    assert {key: (tmp_path / "store" / key).read_bytes() for key in written} == written
    assert before and sorted(databases()) == before, "no descriptor leaks through exec"
    assert (node.keeper() is not None) == mounted


def test_a_restart_runs_the_new_binary_and_configuration(make_node, tmp_path):
    (node := make_node(config=f'[access_log]\nfile = "{tmp_path}/old.log"\n')).start()
    with open_uncached(node.fuse / "lake/a") as reader, open(node.fuse / "lake/new", "wb", buffering=0) as writer:
        writer.write(b"before, ")
        install(node.binary)
        (node.directory / "larder.toml").write_text(f'[access_log]\nfile = "{tmp_path}/new.log"\n')
        assert "the mount was kept" in node.cli("restart").stdout
        assert reader.read() == BODY
        writer.write(b"after")
    assert (tmp_path / "store/new").read_bytes() == b"before, after"
    assert os.path.samefile(f"/proc/{node.process.pid}/exe", node.binary) and not node.binary.is_symlink()
    assert "CONTROL.POST.RESTART" in (tmp_path / "old.log").read_text() and (tmp_path / "new.log").exists()


def test_a_bad_binary_or_configuration_leaves_the_server_running(node, tmp_path):
    def refused(*expected):
        done = node.cli("restart", check=False)
        assert done.returncode == 2 and all(it in done.stderr for it in ("keeps running", *expected)), done.stderr

    (truncated := tmp_path / "truncated").write_bytes(b"\x7fELF")
    truncated.chmod(0o755)
    for binary in (tmp_path / "absent", truncated, shutil.which("true"), shutil.which("false")):
        point_at(node.binary, binary)
        refused(str(node.binary))
    point_at(node.binary, BINARIES / "larder")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        for text, expected in {
            "[fuse]\nalow_other = true": "alow_other",
            f'[[mount]]\nname = "b"\nuri = "file://{tmp_path}/absent"': "mount b",
            f'[access_log]\nfile = "{tmp_path}/absent/log"': "access log",
            f'[cluster]\nlisten = "127.0.0.1:{taken.getsockname()[1]}"': "already in use",
        }.items():
            (node.directory / "larder.toml").write_text(text)
            refused(expected)
    assert "handing over" not in node.log.read_text() and (node.fuse / "lake/a").read_bytes() == BODY


def test_reload_and_restart_refuse_the_same_files(make_node, tmp_path):
    (node := make_node(config="[scrub]\nrate = '0'\n")).start()
    (tmp_path / "empty").touch()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        for text, expected in {
            "\n": "file is empty",
            f'[access_log]\nfile = "{tmp_path}"': "access log",
            '[access_log]\nfile = "/dev/absent/log"': "access log",
            f'[cluster]\nlisten = "127.0.0.1:{taken.getsockname()[1]}"': "already in use",
            f'[cluster]\nlisten = "127.0.0.1:{node.s3_port}"': "both have port",
            f'[cluster]\nlisten = "127.0.0.1:0"\nkey_file = "{tmp_path}/empty"': f"{tmp_path}/empty",
        }.items():
            (node.directory / "larder.toml").write_text(text)
            for command in ("reload", "restart"):
                done = node.cli(command, check=False)
                assert done.returncode == 2 and expected in done.stderr, (command, text, done.stderr)
    assert "handing over" not in node.log.read_text()


def test_a_restart_is_refused_if_the_successor_could_not_start(make_node, tmp_path):
    node, other = make_node(mounted=False), make_node(mounted=False)
    node.mounts, node.writable, node.config = {}, [], mount(f"file://{tmp_path}/store")
    flags = node.command
    node.command = lambda: [it for it in flags() if it != "--cache" and not str(it).endswith(node.capacity)]
    node.start()
    other.start()

    def refused(text, expected):
        (node.directory / "larder.toml").write_text(text)
        done = node.cli("restart", check=False)
        assert done.returncode == 2 and expected in done.stderr, done.stderr

    (tmp_path / "foreign/pages").mkdir(parents=True)
    (tmp_path / "link").symlink_to(tmp_path)
    caches = lambda *paths: node.config + "".join(f'[[cache]]\npath = "{it}"\n' for it in paths)
    refused(caches(other.cache), "in use by another larder")
    refused(caches(tmp_path / "foreign"), "did not create")
    refused(caches(tmp_path / "new", tmp_path / "link/new"), "given twice")
    refused(caches(tmp_path / "new") + 'size = "1KiB"', "the minimum is")
    refused(f'[cluster]\nlisten = "127.0.0.1:{free_port()}"\njoin = ["127.0.0.1:{free_port()}"]', "the cluster's mounts")
    (node.state / "worker-id").write_text("?")
    refused(node.config, "worker-id is corrupt")
    assert "handing over" not in node.log.read_text() and not (tmp_path / "new").exists()


def test_a_crash_after_a_killed_keeper_is_survived(node):
    first = node.keeper()
    with open_uncached(node.fuse / "lake/a") as reader:
        node.kill_keeper()
        until(lambda: node.keeper() not in (None, first) and "/dev/fuse" in descriptors(node.keeper()))
        assert not os.path.exists(f"/proc/{first}"), "no zombie"
        node.crash()
        with socket.create_connection(("127.0.0.1", node.http_port), WAIT_S) as waiting:
            waiting.sendall(b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n")
            node.fuse = f"{node.fuse}/"
            node.start()
            node.fuse = pathlib.Path(node.fuse)
            assert waiting.recv(12) == b"HTTP/1.1 200"
        assert reader.read() == BODY
    node.stop()
    assert node.keeper() is None and not is_mounted(node.fuse) and is_refused(node.s3_port)


def test_the_keeper_is_detached_and_private(make_node):
    node = make_node()
    reading, writing = os.pipe()
    environment = {**clean_environment(), "AWS_SECRET_ACCESS_KEY": "secret"}
    node.process = subprocess.Popen(node.command(), stdout=writing, stderr=writing, pass_fds=[writing], env=environment)
    os.close(writing)
    with open(reading, "rb") as output:
        assert b"ready\n" in output
        node.crash()
        output.read()  # ends only if the keeper has no copy of the pipe
    keeper = node.keeper()
    assert os.getsid(keeper) == keeper and os.readlink(f"/proc/{keeper}/cwd") == "/"
    assert b"secret" not in pathlib.Path(f"/proc/{keeper}/environ").read_bytes()
    assert str(node.state / "lock") not in descriptors(keeper)
    assert (node.state / "keeper.sock").stat().st_mode & 0o777 == 0o600


def test_the_keeper_gives_up_at_its_deadline(make_node):
    (node := make_node(config='[fuse]\nkeep_for = "500ms"\n')).start()
    node.crash()
    with pytest.raises(OSError) as raised:
        os.statvfs(node.fuse)
    assert raised.value.errno in (errno.ENOTCONN, errno.ECONNABORTED)
    until(lambda: node.keeper() is None and is_refused(node.s3_port))
    node.start()
    assert (node.fuse / "lake/a").read_bytes() == BODY


@pytest.mark.parametrize("how", ["unmount", "lazy unmount", "unmount while served", "no state"])
def test_the_keeper_ends_when_it_is_of_no_use(node, how):
    keeper = pathlib.Path(f"/proc/{node.keeper()}/cmdline")
    busy = os.open(node.fuse, os.O_PATH) if how == "lazy unmount" else None
    if how != "unmount while served":
        node.crash()
    if how == "no state":
        shutil.rmtree(node.state)
    else:
        subprocess.run(["fusermount3", "-u" if busy is None else "-uz", node.fuse], check=True, timeout=WAIT_S)

    def has_ended():
        with contextlib.suppress(OSError):
            return not keeper.read_bytes()
        return True

    until(has_ended)
    if busy is not None:
        os.close(busy)


def test_a_failed_start_changes_nothing(make_node):
    node = make_node(config="")
    node.fuse.mkdir()
    (node.fuse / "mine").touch()
    assert node.spawn().process.wait(WAIT_S) == 2 and node.keeper() is None and os.listdir(node.fuse) == ["mine"]
    (node.fuse / "mine").unlink()
    node.start()
    with open_uncached(node.fuse / "lake/a") as reader:
        node.crash()
        assert "the keeper holds" in node.cli("doctor", check=False).stdout
        assert "the keeper holds" in node.cli("status", check=False).stderr
        node.config = '[s3]\ncredentials_files = ["/absent"]\n'
        assert node.spawn().process.wait(WAIT_S) != 0
        node.config = ""
        node.start()
        assert reader.read() == BODY


def test_changed_options_addresses_and_mount_points(node):
    (node.directory / "larder.toml").write_text("[fuse]\nallow_other = true\n")
    assert "keeps running: the change of fuse.allow_other" in node.cli("restart", check=False).stderr
    assert "could not be kept" in node.cli("restart", "--remount").stdout
    assert (node.fuse / "lake/a").read_bytes() == BODY
    node.crash()
    old_point, old_port = node.fuse, node.http_port
    node.fuse, node.s3_port, node.http_port = node.directory / "other", free_port(), node.s3_port
    node.spawn()
    until(lambda: is_mounted(node.fuse))
    assert node.ready() and (node.fuse / "lake/a").read_bytes() == BODY
    assert not is_mounted(old_point) and is_refused(old_port)
    node.crash()
    old_point, node.fuse = node.fuse, None
    node.start()
    assert not is_mounted(old_point) and node.keeper() is None


def test_a_separate_keeper_replaces_the_transient_one_and_stays(node):
    command = [BINARIES / "larder", "keep", "--state", node.state]
    with subprocess.Popen(command, env=clean_environment()) as keeper:
        try:
            until(lambda: node.keeper() == keeper.pid)
            assert subprocess.run(command, capture_output=True, timeout=WAIT_S).returncode == 7
            with open_uncached(node.fuse / "lake/a") as reader:
                node.process.send_signal(signal.SIGUSR2)
                assert node.process.wait(WAIT_S) == 0
                node.start()
                assert reader.read() == BODY
            node.stop()
            assert keeper.poll() is None and not is_mounted(node.fuse) and is_refused(node.s3_port)
        finally:
            keeper.terminate()
    assert keeper.returncode == 0


def test_nothing_is_written_to_the_bare_mount_point_unnoticed(node):
    node.stop()
    with pytest.raises(OSError):
        (node.fuse / "lake/run").mkdir(parents=True, exist_ok=True)
    with pytest.raises(OSError):
        (node.fuse / "lake/checkpoint").write_bytes(b"weights")
    assert "is an empty directory" in node.cli("doctor", "--fuse", node.fuse, check=False).stdout
    (node.fuse / "stray").write_bytes(b"mine")
    node.start()
    [moved] = node.directory.glob("mnt.unsaved-*/stray")
    assert moved.read_bytes() == b"mine"
    node.wait_for_log(str(moved.parent))
    assert os.listdir(node.fuse) == ["lake"]
    for command in (["status", "--verbose"], ["doctor"]):
        assert str(moved.parent) in node.cli(*command, check=False).stdout
    shutil.rmtree(moved.parent)
    assert "unsaved" not in node.cli("status", "--verbose").stdout


def test_a_restart_waits_for_no_store(make_node):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        config = f'[[mount]]\nname = "slow"\nuri = "s3://slow"\nanonymous = true\nendpoint = "http://127.0.0.1:{silent.getsockname()[1]}"\n'
        node = make_node(config=config)
        node.settle = lambda: None
        node.start()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            waiting = pool.submit(node.s3.get_object, Bucket="slow", Key="a")
            assert "the mount was kept" in node.cli("restart").stdout
            assert waiting.exception(WAIT_S)
            node.wait_for_log("still in flight")
        assert (node.fuse / "lake/a").read_bytes() == BODY


def mount_steps(stack, root, prefix, written):
    """A reader of one open file, a reader that opens files, and a writer."""
    numbers, held = itertools.count(), stack.enter_context(open_uncached(root / "a"))

    def read_open_file():
        at = random.randrange(len(BODY))
        assert os.pread(held.fileno(), 4096, at) == BODY[at:at + 4096]

    def read():
        assert (root / "a").read_bytes() == BODY and "a" in os.listdir(root)

    def write():
        key, body = f"{prefix}-{next(numbers)}", os.urandom(200_000)
        with open(root / key, "wb", buffering=0) as file:
            file.write(body[:1000])
            file.write(body[1000:])
        written[key] = body

    return read_open_file, read, write


@pytest.fixture
def make_three(larder_on, minio, tmp_path):
    """Three nodes with mounts that share one installed binary, and their bucket."""

    def make(source):
        install(binary := tmp_path / "larder", source)
        (key := tmp_path / "key").write_text("k" * 64)
        key.chmod(0o600)
        minio.s3.put_object(Bucket=(bucket := minio.bucket()), Key="a", Body=BODY)
        cluster = Cluster(lambda *it, **options: larder_on(minio, *it, **options), key, {"lake": f"s3://{bucket}"},
                          mounted=True, writable=["lake"], binary=binary)
        for _ in range(3):
            cluster.add()
        cluster.agree()
        return cluster, binary, lambda key: minio.s3.get_object(Bucket=bucket, Key=key)["Body"].read()

    return make


@FULL
@pytest.mark.parametrize("source", [BINARIES / "larder", *(ROOT / f".tools/larder-{it}" for it in ("b9798b44", "05baa280", "b1399bfd", "95cbc877"))],
                         ids=["same", "0.2.0", "0.3.0", "0.4.0", "0.5.0"])
def test_an_upgrade_under_load(make_three, source):
    if not source.exists():
        pytest.skip("the previous release is built from the history, which this checkout lacks")
    cluster, binary, stored = make_three(source)
    written, steps = {}, []
    shares = lambda: [{it["id"]: it["share"] for it in report(node)} for node in cluster.nodes]
    before = shares()
    with contextlib.ExitStack() as stack:
        for at, node in enumerate(cluster.nodes):
            steps += [*s3_steps(node.s3, f"s3-{at}", written), *mount_steps(stack, node.fuse / "lake", f"mount-{at}", written)]
        with repeating(*steps):
            install(binary)
            # Only releases with one protocol number can restart node by node.
            groups = [[node] for node in cluster.nodes] if source == BINARIES / "larder" else [cluster.nodes]
            for group in groups:
                with concurrent.futures.ThreadPoolExecutor(len(group)) as pool:
                    assert all("the mount was kept" in it.stdout for it in pool.map(lambda node: node.cli("restart"), group))
                assert all(os.path.samefile(f"/proc/{node.process.pid}/exe", binary) for node in group)
                cluster.agree()
    assert all(stored(key) == body for key, body in written.items()) and shares() == before


@FULL
def test_an_upgrade_from_0_1(make_three):
    if not (previous := ROOT / ".tools/larder-93d1f48").exists():
        pytest.skip("the previous release is built from the history, which this checkout lacks")
    cluster, binary, stored = make_three(previous)
    written, steps = {}, []
    for at, node in enumerate(cluster.nodes):
        config = Config(s3={"addressing_style": "path"}, retries={"max_attempts": 10, "mode": "standard"})
        client = boto3.client("s3", "us-east-1", endpoint_url=node.url, aws_access_key_id=node.access,
                              aws_secret_access_key=node.secret, config=config)
        steps += s3_steps(client, f"s3-{at}", written)
    with repeating(*steps):
        install(binary)
        for node in cluster.nodes:
            assert "cannot hand over" in node.cli("restart", check=False).stderr
            node.stop()
            node.command = lambda same=node.process.args: same
            node.start()
            assert (node.fuse / "lake/a").read_bytes() == BODY
        cluster.agree()
    assert all(stored(key) == body for key, body in written.items())


def test_buckets_that_cannot_be_listed_refuse_a_restart_but_end_no_successor(larder_on, minio, tmp_path):
    (wrong := tmp_path / "wrong").write_text("[default]\naws_access_key_id = who\naws_secret_access_key = what\n")
    wrong.chmod(0o600)
    bucket, config = minio.bucket(), '[[mount]]\nname = "*"\nuri = "s3://"\n'
    (node := larder_on(minio, {}, config=config, fuse=tmp_path / "mnt")).start()
    node.config += f'credentials_file = "{wrong}"\n'
    (node.directory / "larder.toml").write_text(node.config)
    assert "keeps running: mount *" in node.cli("restart", check=False).stderr
    node.crash()
    node.settle = lambda: None
    node.start()
    assert bucket in os.listdir(node.fuse)
    node.wait_for_log("ListBuckets failed")


@pytest.mark.parametrize("name", ["SIGHUP", "SIGUSR2", "SIGTERM"])
def test_a_signal_right_after_the_exec_is_handled_by_the_successor(node, tmp_path, name):
    # Not a shell script, because a shell clears the signal mask.
    (wrapper := tmp_path / "wrapper").write_text(f"""#!{sys.executable}
import os, signal, sys
if "--preflight" not in sys.argv:
    os.kill(os.getpid(), signal.{name})
os.execv("{BINARIES}/larder", sys.argv)
""")
    wrapper.chmod(0o755)
    point_at(node.binary, wrapper)
    with subprocess.Popen([BINARIES / "larder", "--state", node.state, "restart"], env=clean_environment()) as command:
        try:
            if name == "SIGHUP":
                node.wait_for_log("reloaded")
                # The C library blocks all signals while it starts a thread.
                status = pathlib.Path(f"/proc/{node.process.pid}/status")
                until(lambda: "SigBlk:\t0000000000000000" in status.read_text())
            else:
                assert node.process.wait(WAIT_S) == 0
        finally:
            command.kill()
    assert is_mounted(node.fuse) == (name != "SIGTERM")


@pytest.mark.parametrize("how", ["command", "restart"])
def test_the_mount_is_read_only_until_a_mount_is_writable(make_node, tmp_path, how):
    (tmp_path / "out").mkdir()
    (node := make_node(writable=[])).start()
    file = node.fuse / "lake/a"

    def seen():
        space = os.statvfs(node.fuse)
        modes = [it.stat().st_mode & 0o777 for it in (node.fuse, file)]
        return bool(space.f_flag & os.ST_RDONLY), space.f_blocks > 0, os.access(file, os.W_OK), modes

    assert seen() == (True, False, False, [0o755, 0o644])
    with open_uncached(file) as reader:
        if how == "command":
            assert "read-only" not in node.cli("mount", "add", "out", f"file://{tmp_path}/out", "--writable").stderr
        else:
            (node.directory / "larder.toml").write_text(f'[[mount]]\nname = "out"\nuri = "file://{tmp_path}/out"\nwritable = true\n')
        assert "the mount was kept" in node.cli("restart").stdout
        assert seen() == (False, True, True, [0o755, 0o644]) and reader.read() == BODY
    (node.fuse / "out/new").write_bytes(b"new")
    assert (tmp_path / "out/new").read_bytes() == b"new"
    with pytest.raises(OSError, match="Read-only"):
        file.write_bytes(b"")


@pytest.mark.parametrize("before", ["nothing", "crash", "kill"])
def test_placeholders_follow_the_mounts_without_a_clean_unmount(node, tmp_path, before):
    node.cli("mount", "add", "gone", f"file://{tmp_path}/store", "--writable")
    if before != "nothing":
        getattr(node, before)()
        node.start()
    node.cli("mount", "add", "added", f"file://{tmp_path}/store", "--writable")
    node.cli("mount", "remove", "gone")
    node.kill()
    subprocess.run(["fusermount3", "-uz", node.fuse], check=True, timeout=WAIT_S)
    assert sorted(os.listdir(node.fuse)) == ["added", "lake"]


def test_a_resent_rename_of_a_local_file_succeeds_although_its_version_changed(node, tmp_path):
    numbers = itertools.count()

    def link_and_rename():
        os.mknod(file := node.fuse / f"lake/{next(numbers)}")
        os.link(file, file.with_suffix(".link"))
        file.rename(file.with_suffix(".renamed"))

    with repeating(link_and_rename):
        for _ in range(10):
            node.crash()
            node.start()
    assert len(list(tmp_path.glob("store/*.renamed"))) == next(numbers)
