# SPDX-License-Identifier: Apache-2.0
"""The CSI node plugin against a real server and kernel. test_kubernetes.py adds the real kubelet."""

import contextlib
import errno
import os
import pathlib
import signal
import subprocess
import sys
import time

import pytest
from support.csi import Node, field, mounts_below, refusal, run_in_user_namespace
from support.harness import WAIT_S, is_mounted, rounds, until
from support.proxied_lake import error_of

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root for bind mounts")
SLOW = pytest.mark.skipif(not os.environ.get("LARDER_TEST_FULL"), reason="waits for timeouts")


@pytest.fixture
def node(tmp_path):
    made = Node(tmp_path)
    try:
        made.start()
        yield made
    finally:
        made.close()


def holds_mounts(process):
    with contextlib.suppress(FileNotFoundError):
        return any(os.readlink(it) == "/dev/fuse" for it in pathlib.Path(f"/proc/{process.pid}/fd").iterdir())


def errno_of(work, *arguments):
    with pytest.raises(OSError) as caught:
        work(*arguments)
    return caught.value.errno


def test_each_pod_has_the_rights_of_its_key(node):
    (node.store / "bob/secret").write_text("bob's")
    (node.store / "shared").mkdir()
    assert b"csi.larder.io" in node.call("/pluginregistration.Registration/GetInfo")
    assert node.call("/csi.v1.Node/NodeGetInfo") == field(1, "node1")
    ana, bob = node.publish("a", "ana", "/lake"), node.publish("b", "bob", "/lake/")

    # Bob's read fills the kernel's caches, with the same uid.
    assert (bob / "bob/secret").read_text() == "bob's"
    assert errno_of((ana / "bob/secret").read_text) in (errno.ENOENT, errno.EACCES)
    assert errno_of((ana / "bob/new").write_text, "x") in (errno.ENOENT, errno.EACCES)
    assert errno_of((ana / "top").write_text, "x") == errno.EACCES
    assert sorted(it.name for it in node.store.rglob("*") if it.is_file()) == ["secret"]

    # Any uid has the key's rights, and sees what another key has closed.
    own = node.publish("c", "both", "/lake/shared", key="ana")
    script = "echo one > f && mv f g && test -O g && test -w ."
    subprocess.run(["sh", "-c", script], cwd=own, user=4711, check=True)
    assert (node.store / "shared/g").read_text() == (bob / "shared/g").read_text() == "one\n"
    (bob / "shared/g").write_text("two\n")
    until(lambda: (own / "g").read_text() == "two\n")

    # Removing a key revokes it for a running pod, and for its open files.
    with open(ana / "ana/late", "wb", buffering=0) as late:
        node.server.cli("keys", "remove", "ana")
        assert errno_of(late.write, b"x") == errno.EACCES
        assert errno_of(os.listdir, own) == errno.EACCES
        node.add_key("ana")
        assert errno_of(late.close) == errno.EACCES, "the file lacks the refused write"
    assert "eyJ" not in node.plugin_log() + node.server.log.read_text(), "a token was logged"


def test_a_pod_with_a_user_namespace(node):
    (node.store / "ana/f").write_text("data")
    plain, own = node.publish("a", "ana", "/lake"), node.publish("b", "ana", "/lake", userNamespace="true")
    assert errno_of(run_in_user_namespace, plain, "true") == errno.EINVAL
    script = 'test -O ana/f && mkdir ana/d && cp -p ana/f ana/d/t && chmod 600 ana/d/t && mv ana/d/t ana/d/$0 && ! ls bob'
    run_in_user_namespace(own, script, "before")
    node.server.cli("restart")
    run_in_user_namespace(own, script.replace("mkdir", "test -d"), "after")
    assert [(node.store / "ana/d" / it).read_text() for it in ["before", "after"]] == ["data"] * 2
    assert (plain / "ana/d/after").read_text() == "data"
    run_in_user_namespace(own, 'chown 7:8 ana/d && chmod 750 ana/d && test "$(stat -c %u:%g:%a ana/d)" = 7:8:750')


def test_write_back_shows_queued_files_to_other_volumes_and_uploads_them_before_unpublishing(tmp_path, origin, bucket, proxy, stored):
    node = Node(tmp_path, f"s3://{bucket}", {"AWS_ENDPOINT_URL": proxy.url, **origin.environment()})
    refuse = {"match": {"method": "PUT", "path_contains": "/file"}, "action": {"status": {"code": 400}}}

    def is_queued(path):
        proxy.faults(refuse)
        error = error_of(path.write_text, "queued")
        if error:
            proxy.faults()
            path.unlink()
        return error is None

    try:
        node.start()
        node.server.cli("rules", "set", "/lake/shared", "--write-back")
        ana = node.publish("a", "ana", "/lake/shared", create="true")
        bob = node.publish("b", "bob", "/lake/shared")
        until(lambda: is_queued(ana / "file-1"))
        assert errno_of((bob / "file-1").read_text) == errno.EIO
        proxy.faults()
        assert (bob / "file-1").read_text() == "queued"
        assert is_queued(ana / "file-2")
        assert "UNAVAILABLE: /lake/shared/file-2 is queued" in refusal(node.unpublish, "a")
        proxy.faults()
        node.unpublish("a")
        assert stored("shared/file") == {"shared/file-1": b"queued", "shared/file-2": b"queued"}
    finally:
        node.close()


def test_refusals_name_the_remedy_and_leave_nothing(node):
    (node.store / "ana/file").write_text("x")
    (node.store / "ana/link").symlink_to("/etc")
    forged = node.token("bob").rsplit(".", 1)[0] + "." + node.token("ana").rsplit(".", 1)[1]
    for subject, path, options, code, remedy in [
        ("stranger", "/lake/ana", {}, "PERMISSION_DENIED", '"stranger" = "KEY"'),
        ("ghost", "/lake/ana", {}, "PERMISSION_DENIED", "larder keys add missing"),
        (None, "/lake/ana", {}, "PERMISSION_DENIED", "tokenRequests"),
        ("ana", "/lake/bob", {}, "PERMISSION_DENIED", "no rights in /lake/bob"),
        ("ana", "/lake/bob", {"key": "bob"}, "PERMISSION_DENIED", "may not assume bob"),
        ("ana", "/other", {}, "PERMISSION_DENIED", "no rights in /other"),
        ("both", "/lake/ana", {}, "INVALID_ARGUMENT", "(ana, bob)"),
        ("bob", "/lake/bob", {"token": forged}, "INVALID_ARGUMENT", "[[issuer]]"),
        ("ana", "/lake/ana", {"token": node.token("ana", aud="api")}, "INVALID_ARGUMENT", "audience"),
        ("ana", "/lake/ana", {"token": node.token("ana", exp=1)}, "INVALID_ARGUMENT", "Expired"),
        ("ana", "/lake/ana/nö%\n", {}, "NOT_FOUND", "/lake/ana/nö%\n does not exist"),
        ("ana", "/lake/ana/file", {}, "INVALID_ARGUMENT", "must name a directory"),
        ("ana", "/lake/ana/link", {}, "INVALID_ARGUMENT", "symlink"),
        ("ana", "/lake/ana/link/ssl", {}, "INVALID_ARGUMENT", "symlink"),
        ("ana", "/lake/ana/../bob", {}, "INVALID_ARGUMENT", "/MOUNT/DIRECTORY"),
        ("ana", "", {}, "INVALID_ARGUMENT", "/MOUNT/DIRECTORY"),
        ("ana", "/lake/ana", {"readOnly": "true"}, "INVALID_ARGUMENT", "path, key, create, userNamespace"),
        ("ana", "/lake/ana", {"flags": ["uid=7"]}, "INVALID_ARGUMENT", "uid=7"),
    ]:
        text = refusal(node.publish, "pod", subject, path, **options)
        assert text.startswith(code) and remedy in text, text
        assert not node.target("pod").exists()
    assert refusal(node.call, "/csi.v1.Node/NodePublishVolume", b"\xff").startswith("INVALID_ARGUMENT")
    assert refusal(node.call, "/csi.v1.Node/NodeStageVolume").startswith("UNIMPLEMENTED")

    made = node.publish("pod", "ana", "/lake/ana/out/run 1", create="true")
    (made / "f").write_text("x")
    assert (node.store / "ana/out/run 1/f").read_text() == "x"


def test_calls_are_idempotent_and_need_no_server_once_published(node):
    (node.store / "ana/f").write_text("data")
    for pod, options in enumerate([{"readonly": True}, {"flags": ["noatime,ro"]}, {"mode": 3}]):
        volume = node.publish(str(pod), "ana", "/lake/ana", **options)
        assert (volume / "f").read_text() == "data"
        assert errno_of((volume / "f").unlink) == errno.EROFS
    assert refusal(node.publish, "0", "ana", "/lake/ana").startswith("ALREADY_EXISTS")

    # Whoever accesses a volume now waits.
    node.server.crash()
    node.publish("0", "ana", "/lake/ana", readonly=True)
    assert len(mounts_below(node.kubelet)) == 3
    assert "is not running on the node node1" in refusal(node.publish, "new", "ana", "/lake/ana")
    for _ in range(2):
        node.unpublish("0")
    assert not node.target("0").exists() and (node.store / "ana/f").exists()

    node.target("stray").mkdir()
    (node.target("stray") / "f").write_text("only copy")
    assert "on the node's disk" in refusal(node.unpublish, "stray")
    assert (node.target("stray") / "f").read_text() == "only copy"

    # With the keeper gone too, the volumes are dead. A repeated publication replaces them.
    node.plugins[0].kill()
    node.plugins[0].wait(WAIT_S)
    assert errno_of(os.statvfs, node.target("1")) == errno.ENOTCONN
    node.start_plugin()
    node.unpublish("2")
    node.server.start()
    assert (node.publish("1", "ana", "/lake/ana", readonly=True) / "f").read_text() == "data"
    node.unpublish("1")
    assert mounts_below(node.kubelet) == []


def test_a_repeat_replaces_a_volume_whose_directory_was_made_again(node):
    parent = node.publish("parent", "ana", "/lake/ana")
    (parent / "out").mkdir()
    volume = node.publish("pod", "ana", "/lake/ana/out")
    (parent / "out").rmdir()
    node.publish("pod", "ana", "/lake/ana/out")
    assert is_mounted(volume)
    (parent / "out").mkdir()
    (parent / "out/f").write_text("new")
    assert (node.publish("pod", "ana", "/lake/ana/out") / "f").read_text() == "new"
    assert len(mounts_below(node.kubelet)) == 2


POD = """
import os, pathlib, sys, time
store, passes = pathlib.Path(sys.argv[1]), 0
data = (store / "f").read_bytes()
with open("f", "rb", buffering=0) as held, open("log", "wb", buffering=0) as log:
    while not (store / "stop").exists():
        name = pathlib.Path(f"new-{passes}")
        name.write_text(name.name)
        assert name.name in os.listdir() and (store / name).read_text() == name.name
        assert os.pread(held.fileno(), len(data), 0) == pathlib.Path("f").read_bytes() == data
        passes += log.write(b"x")
        time.sleep(0.02)
"""


def test_a_pod_notices_no_upgrade_and_no_kill(node):
    store = node.store / "ana"
    (store / "f").write_bytes(os.urandom(1 << 20))
    pod = subprocess.Popen([sys.executable, "-c", POD, store], cwd=node.publish("pod", "ana", "/lake/ana"))

    def passes():
        return len(list(store.glob("new-*")))

    def progress():
        before = passes()
        until(lambda: pod.poll() is not None or passes() > before + 1)
        assert pod.poll() is None

    def upgrade():
        old, new = node.plugins[-1], node.start_plugin()
        node.server.process.terminate()
        old.terminate()
        assert (node.server.process.wait(WAIT_S), old.wait(WAIT_S), new.poll()) == (0, 0, None)
        node.server.start()

    def kill_server():
        node.server.crash()
        node.server.start()

    def kill_plugin():
        node.plugins[-1].kill()
        node.plugins[-1].wait(WAIT_S)
        progress()
        plugin = node.start_plugin()
        until(lambda: holds_mounts(plugin))

    def fail_an_upgrade():
        """The old plugin returns, and must hold the mounts when the server dies."""
        node.start_plugin().kill()
        node.plugins.pop().wait(WAIT_S)
        until(lambda: (node.server.state / "keeper.lock").read_text().strip() == str(node.plugins[-1].pid))
        until(lambda: holds_mounts(node.plugins[-1]))
        kill_server()

    for step in [upgrade, kill_server, kill_plugin, fail_an_upgrade] * rounds(1, 5):
        progress()
        step()
        node.publish("another", "bob", "/lake/bob")
        node.unpublish("another")
    progress()
    (store / "stop").touch()
    assert pod.wait(WAIT_S) == 0 and (store / "log").read_bytes() == b"x" * passes()


def test_staged_files_of_volumes_are_reported_and_recovered(node):
    volume = node.publish("pod", "ana", "/lake/ana")

    def start_writing(name):
        script = f"import os; f = os.open('{name}', os.O_CREAT | os.O_WRONLY); os.write(f, b'{name}'); input('\\n'); os.close(f)"
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        process = subprocess.Popen([sys.executable, "-c", script], cwd=volume, **pipes)
        process.stdout.readline()
        return process

    writer, closer = start_writing("half"), start_writing("denied")
    assert "/lake/ana/half" in node.server.cli("purge", "/lake/ana/", "--json", check=False).stdout

    # An upload has the rights of the key, not the owner's.
    node.server.cli("keys", "remove", "ana")
    assert b"PermissionError" in closer.communicate(b"\n", WAIT_S)[1]

    processes = (node.server.process, node.plugins[0], writer)
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for process in processes:
            process.send_signal(number)
    for process in processes:
        process.communicate(timeout=WAIT_S)
    node.server.start()
    status = lambda: node.server.cli("status", "--json", check=False).stdout
    until(lambda: "/lake/ana/denied" in status() and "no program had closed" in status())
    assert not any(it.read_bytes() for it in (node.store / "ana").iterdir())


@SLOW
@pytest.mark.parametrize("first", ["server", "plugin"])
def test_with_both_processes_stopped_only_the_volumes_stay_mounted_and_fail(node, first):
    ((volume := node.publish("pod", "ana", "/lake/ana")) / "f").write_text("kept")
    processes = [node.server.process, node.plugins[0]]
    for process in processes if first == "server" else reversed(processes):
        process.terminate()
        time.sleep(1)
    assert [it.wait(WAIT_S) for it in processes] == [0, 0]
    assert node.mounts() == [str(volume)] and not node.socket.exists()
    assert errno_of((volume / "checkpoint").write_text, "x") == errno.ENOTCONN
    node.start_plugin()
    node.server.start()
    assert (node.publish("pod", "ana", "/lake/ana") / "f").read_text() == "kept"


@SLOW
def test_only_the_mount_of_an_unused_key_is_released(node):
    used = node.publish("a", "ana", "/lake/ana")
    (node.publish("b", "bob", "/lake/bob") / "f").write_text("x")
    node.unpublish("b")
    until(lambda: not is_mounted(node.directory / "host/.data-volumes/key-bob"), 120, interval=1)
    (used / "f").write_text("y")
    assert (node.publish("b", "bob", "/lake/bob") / "f").read_text() == "x"
