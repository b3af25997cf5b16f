# SPDX-License-Identifier: Apache-2.0
"""A program is killed while it writes on the mount: half a file never replaces a whole one."""

import json
import os
import pathlib
import resource
import signal
import subprocess
import sys

import pytest
from support.harness import WAIT_S, contents, until

FORMER = b"the previous checkpoint"
PRELUDE = """
import ctypes, mmap, os, resource, signal, subprocess, sys, threading, time
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
path = sys.argv[1]

def begin(mode="wb"):
    file = open(path, mode, 0)
    file.write(b"half")
    return file

def die(number=signal.SIGKILL):
    os.kill(os.getpid(), number)
    time.sleep(60)

def fork(work):
    if not (child := os.fork()):
        work()
        os._exit(0)
    return child

def threads():
    for _ in range(4):
        threading.Thread(target=time.sleep, args=[60], daemon=True).start()

def in_thread(work):
    thread = threading.Thread(target=work)
    thread.start()
    thread.join()

def mapped_without_descriptor():
    with open(path, "w+b") as file:
        file.truncate(4)
        call = ctypes.CDLL(None).mmap
        call.restype = ctypes.c_void_p
        address = call(None, ctypes.c_size_t(4), 3, mmap.MAP_SHARED, file.fileno(), ctypes.c_long(0))
    ctypes.memmove(address, b"half", 4)
"""
CHILD_DIES = "['sh', '-c', 'sleep 0.2; printf half; kill -9 $$']"

# Each leaves `half` to be kept aside.
KILLED = {
    "sigkill": "f = begin(); die()",
    "sigterm": "f = begin(); die(signal.SIGTERM)",
    "sigsegv": "f = begin(); threads(); ctypes.string_at(0)",
    "abort": "f = begin(); threads(); in_thread(os.abort)",
    "threads": "files = []; threads(); in_thread(lambda: files.append(begin())); die()",
    "ftruncate": "f = open(path, 'r+b', 0); f.truncate(0); f.write(b'half'); die()",
    "shortened": "f = begin('r+b'); f.truncate(4); die()",
    "duplicate": "f = begin(); os.close(os.dup(f.fileno())); die()",
    "stat": "f = begin(); os.stat(path); die()",
    "after-a-child": "f = begin(); subprocess.run(['true'], close_fds=False); die()",
    "after-its-writer": "f = open(path, 'wb', 0); os.waitpid(fork(lambda: f.write(b'half')), 0); die()",
    "mmap": "f = open(path, 'w+b'); f.truncate(4); m = mmap.mmap(f.fileno(), 4); f.close();"
            "m[:] = b'half'; die()",
    "renamed-over": "target, path = path, path + '.new'; f = begin(); os.rename(path, target); die()",
    "parent-closes-first": f"f = open(path, 'wb'); p = subprocess.Popen({CHILD_DIES}, stdout=f);"
                           "f.close(); p.wait()",
    "parent-closes-last": f"f = open(path, 'wb'); subprocess.run({CHILD_DIES}, stdout=f); f.close()",
    **{shell: f"""subprocess.run(['{shell}', '-c', 'sh -c "printf half; kill -9 \\\\$$" > $0; :', path])"""
       for shell in ["sh", "bash"]},
}

UPLOADED = {
    "log": ("f = begin('ab'); die()", FORMER + b"half"),
    "in-place": ("f = begin('r+b'); die()", b"half" + FORMER[4:]),
    "synced": ("f = begin(); os.fsync(f.fileno()); f.write(b' more'); die()", b"half more"),
    "closed": ("begin().close(); die()", b"half"),
    "exit": ("f = begin(); os._exit(3)", b"half"),
    "exit-of-threads": ("f = begin(); threads(); in_thread(lambda: os._exit(0))", b"half"),
    "exec": ("f = begin(); os.execvp('true', ['true'])", b"half"),
    "worker-killed": ("f = begin(); os.waitpid(fork(die), 0); f.close()", b"half"),
    "worker-lives": ("f = begin(); w = fork(signal.pause); f.close(); os.kill(w, 9); os.wait()", b"half"),
    "script": (("f = open(path, 'wb'); p = subprocess.Popen(['sh', '-c', '/bin/echo a; sleep 0.2; echo b'],"
               "stdout=f); f.close(); p.wait()"), b"a\nb\n"),
    "continued": ((f"f = open(path, 'wb', 0); subprocess.run({CHILD_DIES}, stdout=f); f.write(b'!');"
                  "f.close()"), b"half!"),
    "mmap-closed": (("f = open(path, 'w+b'); f.truncate(4); m = mmap.mmap(f.fileno(), 4); f.close();"
                    "m[:] = b'full'; m.close(); die()"), b"full"),
    "mapping-exit": ("mapped_without_descriptor()", b"half"),
}


def command(script, path):
    return [sys.executable, "-S", "-c", PRELUDE + script, path]


def run(script, path, prefix=()):
    done = subprocess.run([*prefix, *command(script, path)], timeout=WAIT_S, stderr=subprocess.PIPE, text=True)
    assert "Traceback" not in done.stderr, done.stderr
    return done.returncode


def kept(larder):
    entries = json.loads(larder.cli("--json", "status").stdout).get("kept", [])
    return {entry["path"].removeprefix("/lake/"): pathlib.Path(entry["place"]).read_bytes()
            for entry in entries}


@pytest.fixture
def put(origin, bucket):
    def put_former(*names):
        for name in names:
            origin.s3.put_object(Bucket=bucket, Key=name, Body=FORMER)

    return put_former


def test_a_killed_rewrite_is_kept_aside(mounted, lake, put, stored):
    put(*KILLED)
    for name, script in KILLED.items():
        run(script, lake / name)
        until(lambda name=name: name in kept(mounted) or stored(name)[name] != FORMER)
        assert (lake / name).stat().st_size == len(FORMER), name
        assert (lake / name).read_bytes() == FORMER, name
    assert stored() == dict.fromkeys(KILLED, FORMER)
    assert kept(mounted) == dict.fromkeys(KILLED, b"half")
    until(lambda: mounted.log.read_text().count("the program that was rewriting it was killed") == len(KILLED))
    # The next attempt succeeds, and a restart uploads nothing that was kept.
    (lake / "sigkill").write_bytes(b"whole")
    mounted.stop()
    mounted.start()
    assert stored() == dict.fromkeys(KILLED, FORMER) | {"sigkill": b"whole"}
    assert kept(mounted) == dict.fromkeys(KILLED, b"half")


def test_everything_else_is_uploaded(mounted, lake, put, stored):
    put(*UPLOADED)
    for name, (script, _) in UPLOADED.items():
        run(script, lake / name)
    run("f = begin(); die()", lake / "new")
    expected = {name: content for name, (_, content) in UPLOADED.items()} | {"new": b"half"}
    until(lambda: stored() == expected or kept(mounted))
    assert kept(mounted) == {}


def test_less_usual_ways_to_be_half_written(mounted, lake, put, stored, proxy):
    put("mapping", "again", "unwritten")
    run("mapped_without_descriptor(); die()", lake / "mapping")
    run("f = begin(); os.fsync(f.fileno()); f.truncate(0); f.seek(0); f.write(b'ha'); die()", lake / "again")
    run("f = open(path, 'wb'); subprocess.run(['sh', '-c', 'kill $$'], stdout=f); f.close()", lake / "unwritten")
    # The cached listing lacks this one, and the program is gone before the store has answered.
    assert not (lake / "unlisted").exists()
    put("unlisted")
    proxy.faults({"match": {"method": "HEAD"}, "action": {"delay": {"ms": 500}}})
    run("f = begin(); die()", lake / "unlisted")
    until(lambda: kept(mounted) == {"mapping": b"half", "again": b"ha", "unwritten": b"", "unlisted": b"half"})
    assert stored() == {"mapping": FORMER, "again": b"half", "unwritten": FORMER, "unlisted": FORMER}


def test_a_killed_writer_replaces_nothing_if_the_store_cannot_be_asked(mounted, lake, put, stored, proxy):
    assert not (lake / "unlisted").exists()
    put("unlisted")
    script = "f = begin(); print(flush=True); sys.stdin.readline(); die()"
    with subprocess.Popen(command(script, lake / "unlisted"), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
        writer.stdout.readline()
        proxy.faults({"match": {"method": "HEAD"}, "action": {"status": {"code": 400, "body": ""}}})
    until(lambda: kept(mounted) or stored() != {"unlisted": FORMER})
    assert (stored(), kept(mounted)) == ({"unlisted": FORMER}, {"unlisted": b"half"})


def test_a_killed_writer_replaces_nothing_if_proc_cannot_be_read(mounted, lake, put, stored):
    put("last.pt")
    script = "f = begin(); print(flush=True); sys.stdin.readline(); die()"
    limits = resource.prlimit(mounted.process.pid, resource.RLIMIT_NOFILE)
    with subprocess.Popen(command(script, lake / "last.pt"), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
        writer.stdout.readline()
        resource.prlimit(mounted.process.pid, resource.RLIMIT_NOFILE, (0, limits[1]))
    resource.prlimit(mounted.process.pid, resource.RLIMIT_NOFILE, limits)
    until(lambda: "a written file was not uploaded" in mounted.log.read_text() or stored() != {"last.pt": FORMER})
    assert stored() == {"last.pt": FORMER}
    # Setting the file aside takes a descriptor too, and the release may come before there is one.
    until(lambda: contents(mounted.state / "staging/kept", "**/*") == [b"half"] or "cannot stage" in mounted.log.read_text())


def test_workers_that_outlive_the_trainer_upload_nothing(mounted, lake, put, stored):
    put("last.pt")
    script = """
f = begin()
def work():
    sys.stdin.readline()
    f.write(b" more")
    try:
        os.fsync(f.fileno())
    except OSError as error:
        print(error.strerror, flush=True)
fork(work)
die()
"""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command(script, lake / "last.pt"), **pipes) as trainer:
        assert trainer.wait(WAIT_S) == -signal.SIGKILL
        until(lambda: kept(mounted) == {"last.pt": b"half"})
        assert (lake / "last.pt").read_bytes() == FORMER
        (lake / "last.pt").write_bytes(b"of the next run")
        assert trainer.communicate("\n", WAIT_S)[0] == "Input/output error\n"
    assert stored() == {"last.pt": b"of the next run"}
    assert (lake / "last.pt").read_bytes() == b"of the next run"


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root for a PID namespace and a control group")
def test_a_container_that_runs_out_of_memory(mounted, lake, put, stored):
    group = pathlib.Path(f"/sys/fs/cgroup/memory/larder-{os.getpid()}")
    if not os.access(group.parent, os.W_OK):
        pytest.skip("needs the memory controller of cgroup v1")
    put("last.pt")
    group.mkdir()
    try:
        (group / "memory.limit_in_bytes").write_text(str(64 << 20))
        (group / "memory.swappiness").write_text("0")
        script = f"f = begin(); open('{group}/cgroup.procs', 'wb', 0).write(b'0'); b'x' * (256 << 20)"
        assert run(script, lake / "last.pt", prefix=["unshare", "--pid", "--fork"]) != 0
    finally:
        group.rmdir()
    until(lambda: kept(mounted) == {"last.pt": b"half"})
    assert stored() == {"last.pt": FORMER}


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to become another user")
def test_a_program_whose_exit_code_is_hidden(make_larder, bucket, tmp_path, put, stored):
    """Without CAP_SYS_PTRACE, /proc shows no exit code of a process that has more capabilities."""
    put("killed", "exited")
    larder = make_larder({"lake": f"s3://{bucket}"}, writable=["lake"], fuse=tmp_path / "mnt",
                         prefix=["setpriv", "--bounding-set=-sys_ptrace"])
    larder.start()
    run("f = begin(); threads(); die()", larder.fuse / "lake/killed")
    run("f = begin(); threads(); os._exit(0)", larder.fuse / "lake/exited")
    until(lambda: stored() == {"killed": FORMER, "exited": b"half"} and kept(larder) == {"killed": b"half"})
