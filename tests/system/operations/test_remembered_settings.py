# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""A bare `larder up` brings a node back as it was last started, and a detached one does so itself."""

import json
import os
import signal
import subprocess
import sys

import pytest
from support.harness import free_port, until
from support.hosts import host, make_host  # noqa: F401


@pytest.fixture
def ports():
    return f"--s3 127.0.0.1:{free_port()} --http 127.0.0.1:{free_port()}"


def mounts(host):
    return [(it["name"], it["writable"]) for it in map(json.loads, host.run("larder --json mount list").splitlines())]


def test_the_advice_after_a_crash_keeps_the_mount(mounted, lake, stored):
    # A child of this process would wait for the mount while it closes an inherited file.
    program = "import sys\nwith open(sys.argv[1], 'wb', 0) as log: log.write(b'one '), print(flush=True), input(), log.write(b'two')"
    with subprocess.Popen([sys.executable, "-c", program, lake / "log"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
        writer.stdout.readline()
        mounted.crash()
        assert "larder up" in mounted.cli("status", check=False).stderr
        mounted.command = lambda: [mounted.binary, "up", "--state", mounted.state]
        # The store's address comes back too. Its keys are not on the disk.
        mounted.environment["AWS_ENDPOINT_URL"] = f"http://127.0.0.1:{free_port()}"
        mounted.start()
        writer.communicate(b"\n")
    assert stored() == {"log": b"one two"}
    assert mounted.environment["AWS_SECRET_ACCESS_KEY"] not in (mounted.state / "settings.json").read_text()


def test_new_settings_replace_the_remembered_ones_and_are_never_merged(host, bucket, ports):
    host.run(f"mkdir /mnt/w /mnt/w/m; cd /mnt/w; larder up -d {ports} --mount lake=s3://{bucket} --writable lake --fuse m --cache c")
    assert os.readlink(f"/proc/{host.servers()[0]}/cwd") == "/"
    host.run("larder stop")
    refused = host.attempt("larder up -d --cache 1GiB")
    assert refused.returncode == 2 and "--fuse=/mnt/w/m" in refused.stderr and host.processes() == {}
    assert "starting as last time" in host.run("larder up -d; touch /mnt/w/m/lake/a; test -d /mnt/w/c; test ! -e c")
    host.run(f"larder stop; larder up -d {ports} --mount pond=s3://{bucket}; larder stop; larder up -d")
    assert mounts(host) == [("pond", False)]
    host.run(f"! grep fuse.larder /proc/self/mountinfo; larder stop; larder up -d {ports} --config /dev/null")
    assert "pond" not in host.run("larder mount list")


def test_the_first_form_of_the_settings_is_read(host, bucket):
    flags = [f"--mount=lake=s3://{bucket}", "--writable=lake", "--s3=127.0.0.1:0", "--http=127.0.0.1:0"]
    state = host.home / ".local/state/larder"
    state.mkdir(parents=True)
    variables = {name: host.environment[name] for name in ("AWS_ENDPOINT_URL", "AWS_EC2_METADATA_DISABLED")}
    (state / "settings.json").write_text('{"flags": [')
    assert "add --config /dev/null" in host.attempt("larder up -d").stderr
    (state / "settings.json").write_text(json.dumps({"flags": flags, "variables": variables}))
    host.run("larder up -d")
    assert mounts(host) == [("lake", True)]


def test_only_a_detached_server_is_started_again(host, bucket, ports, mounted):
    host.run(f"larder up -d {ports} --mount lake=s3://{bucket}")
    mounted.crash()
    [first] = host.servers()
    os.kill(first, signal.SIGKILL)
    until(lambda: host.attempt("larder ls /lake").returncode == 0)
    assert host.servers() != [first] and "clients are waiting" in mounted.cli("status", check=False).stderr
    os.kill(host.servers()[0], signal.SIGTERM)
    until(lambda: host.processes() == {})


def test_a_dead_server_comes_back_without_the_edits_that_were_not_reloaded(host, bucket, ports):
    def add_mount(name):
        host.run(f"printf '[[mount]]\\nname = \"{name}\"\\nuri = \"s3://{bucket}\"\\n' >> /mnt/larder.toml")

    add_mount("lake")
    host.run(f"larder up -d {ports} --config /mnt/larder.toml")
    add_mount("pond"), host.run("larder reload; cp /mnt/larder.toml /mnt/good.toml; echo '[[mou' >> /mnt/larder.toml")
    os.kill(host.servers()[0], signal.SIGKILL)
    until(lambda: host.attempt("timeout 5 larder ls /pond").returncode == 0)
    assert "larder.toml:7" in host.attempt("larder restart").stderr
    host.run("cp /mnt/good.toml /mnt/larder.toml"), add_mount("pool"), host.run("larder restart")
    assert [name for name, _ in mounts(host)] == ["lake", "pond", "pool"]


def test_wrong_turns_beside_remembered_or_several_nodes_get_the_right_advice(host, bucket, ports):
    host.run(f"mkdir /mnt/a /mnt/b; larder mount s3://{bucket} /mnt/a; larder mount s3://{bucket} /mnt/b")
    refused = host.attempt("larder status")
    assert refused.returncode == 2 and "--state /mnt/a" in refused.stderr and "larder up" not in refused.stderr
    host.run(f"larder up -d {ports} --mount lake=s3://{bucket}; larder status; larder stop")
    assert "add --mount lake=URI" in host.attempt("larder up -d --writable lake").stderr


def test_write_back_takes_a_path_on_the_mount(host, bucket, ports):
    start = f"larder up -d {ports} --mount lake=s3://{bucket} --fuse /mnt/m --write-back /mnt/m/lake/runs"
    assert "add --writable lake" in host.attempt(f"mkdir /mnt/m; {start}").stderr
    host.run(f"{start} --writable lake")


def test_a_node_whose_settings_cannot_be_remembered_does_not_start(host, bucket, ports):
    host.run(f"larder up -d {ports} --mount lake=s3://{bucket}; larder stop")
    (obstacle := host.home / ".local/state/larder/settings.next").mkdir()
    refused = host.attempt(f"larder up -d {ports} --mount pond=s3://{bucket}")
    assert refused.returncode == 1 and "cannot remember the settings" in refused.stderr
    obstacle.rmdir()
    host.run("larder up -d")
    assert mounts(host) == [("lake", False)]


def test_the_advice_after_the_death_of_a_mounts_keeper_repairs_the_mount(host, bucket):
    host.run(f"mkdir /mnt/d; larder mount s3://{bucket} /mnt/d; echo rows > /mnt/d/a")
    processes = host.processes()
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for pid in processes:
            os.kill(pid, number)
    until(lambda: host.processes() == {})
    assert "`larder up`" in host.attempt("larder status").stderr
    host.run("larder up -d")
    assert host.run("cat /mnt/d/a") == "rows\n"


def test_paths_in_settings_and_keys_mean_what_they_do_in_commands(host, bucket, ports):
    host.run(f"mkdir /mnt/m; larder up -d {ports} --mount lake=s3://{bucket} --writable lake --fuse /mnt/m --write-back s3a://{bucket}/runs")
    assert "can match nothing" in host.attempt("larder keys add team --read laek/runs").stderr
    host.run("larder keys add team --read laek/runs --allow-unknown-mounts; larder stop")
    refused = host.attempt("printf 'threads =\\302\\2404' > /mnt/bad.toml; larder --config /mnt/bad.toml config check")
    assert "special space U+00A0" in refused.stderr
