# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""Larder in a job script: started in the background, stopped at the end, and on machines that share a home."""

import json
import os
import signal

import pytest
from support.harness import free_port, until
from support.hosts import NOBODY, host, make_host  # noqa: F401

NOT_FOUND, NOT_RUNNING, UNAVAILABLE, IN_USE = 3, 4, 6, 7
PORTS = "--s3 127.0.0.1:0 --http 127.0.0.1:0"
STATE = ".local/state/larder"


@pytest.fixture
def up(bucket):
    return f"mkdir -p mnt; larder up --detach {PORTS} --mount lake=s3://{bucket} --writable lake --fuse mnt"


def test_the_next_line_finds_the_files_and_the_last_one_leaves_nothing(host, up, origin, bucket, stored):
    origin.s3.put_object(Bucket=bucket, Key="input", Body=b"hello")
    said = host.run(f"flock lock sh -c '{up} --write-back lake'; flock -n lock cp mnt/lake/input mnt/lake/output", NOBODY)
    assert "ready" in said.splitlines() and f"{STATE}/output.log" in said
    assert "mount was kept" in host.run("larder restart", NOBODY)
    host.run("echo late >mnt/lake/late; larder stop; ! mountpoint -q mnt", NOBODY)
    assert host.processes() == {}
    assert stored() == {"input": b"hello", "output": b"hello", "late": b"late\n"}
    assert host.attempt("larder stop", NOBODY).returncode == NOT_RUNNING


def test_a_failed_start_returns_its_reason_and_its_code(host, up, proxy):
    # Without the option, the server is ready long before this store has answered.
    proxy.delay(delay_ms=1000)
    missing = host.attempt(f"larder up --detach {PORTS} --mount lake=s3://no-such-bucket", NOBODY)
    assert missing.returncode == NOT_FOUND and "no-such-bucket" in missing.stderr and "ready" not in missing.stderr
    assert host.processes() == {}
    proxy.delay(delay_ms=0)
    report = json.loads(host.attempt(f"{up} --json", NOBODY).stdout)
    assert host.servers() == [report["pid"]]
    second = host.attempt(up, NOBODY)
    assert second.returncode == IN_USE and "larder stop" in second.stderr


def test_stop_refuses_to_lose_an_open_file(host, up, stored):
    host.run(up, NOBODY)
    script = "mkfifo go; sh -c 'echo data; cat go' >mnt/lake/log & until test -s mnt/lake/log; do sleep 0.1; done"
    said = host.run(f"{script}; larder stop || echo code $?; echo >go; wait; larder stop", NOBODY)
    assert f"code {IN_USE}" in said and "/lake/log" in said and "--force" in said
    assert stored() == {"log": b"data\n\n"}


def test_stop_reports_an_upload_that_fails(host, up, proxy, stored):
    host.run(f"{up} --write-back lake", NOBODY)
    proxy.faults({"match": {"method": "PUT", "path_contains": "result"}, "action": {"status": {"code": 403}}})
    # A close waits for the store until that has passed its probe.
    until(lambda: host.attempt("cp /etc/machine-id mnt/lake/result", NOBODY).returncode == 0)
    refused = host.attempt("larder stop", NOBODY)
    assert refused.returncode == UNAVAILABLE and "result" in refused.stderr and host.servers()
    host.run("larder stop --force", NOBODY)
    assert host.processes() == {} and stored() == {}
    proxy.faults()
    host.run(f"{up} --write-back lake; larder stop", NOBODY)
    assert list(stored()) == ["result"]


def test_a_forced_stop_removes_the_mount_of_a_crashed_server(host, up):
    # The keeper would start a detached server again.
    host.run(f"{up.replace(' --detach', '')} >log 2>&1 &", NOBODY)
    until(lambda: host.attempt("grep -qx ready log", NOBODY).returncode == 0)
    os.kill(host.servers()[0], signal.SIGKILL)
    until(lambda: "without unmounting" in host.attempt("larder stop", NOBODY).stderr)
    host.run("larder stop --force; ! grep fuse.larder /proc/self/mountinfo", NOBODY)
    until(lambda: host.processes() == {})


def test_machines_with_one_home_form_a_cluster_and_keep_their_state(make_host, up):
    hosts, ports = [make_host("gpu1"), make_host("gpu2")], [free_port(), free_port()]
    hosts[0].run("mkdir mnt; umask 077; openssl rand -hex 32 >key", NOBODY)

    def start(number):
        peers = f"--peer-listen localhost:{ports[number]} --join localhost:{ports[0]}"
        return hosts[number].run(f"{up} --shared lake --cluster-key key {peers}", NOBODY)

    def identity(number):
        return json.loads(hosts[number].run("larder status --json", NOBODY))["workers"][0]["id"]

    assert "belongs to" not in start(0) and "belongs to the machine gpu1" in start(1)
    identities = [identity(0), identity(1)]
    assert identities[0] != identities[1]
    hosts[0].run("echo one >mnt/lake/note", NOBODY)
    assert hosts[1].run("cat mnt/lake/note", NOBODY) == "one\n"
    for it in hosts:
        it.run("larder stop", NOBODY)
    start(1), start(0)
    assert [identity(0), identity(1)] == identities


@pytest.mark.parametrize("change", ["echo renamed >/proc/sys/kernel/hostname", "echo 1234 >/etc/machine-id"])
def test_a_machine_keeps_its_state_if_its_name_or_its_id_changes(host, change):
    host.run(f"larder up --detach {PORTS}; larder stop", NOBODY)
    host.run(change)
    assert f"{STATE}/larder.sock" in host.run(f"larder up --detach {PORTS}", NOBODY)


def test_a_host_name_that_other_machines_cannot_use_is_refused(host):
    host.run("cp /etc/hosts /run/hosts; echo 127.0.1.1 host >>/run/hosts; mount --bind /run/hosts /etc/hosts")
    refused = host.attempt("larder up --peer-listen host:9712", NOBODY)
    assert refused.returncode == 2 and "--peer-advertise host:" in refused.stderr


def test_settings_take_what_people_type(host, bucket):
    host.environment["TMPDIR"] = str(host.home / "scratch")
    config = f"""state = "$TMPDIR/state"
memory_budget = "2%"
cache = [{{ path = "${{TMPDIR}}/cache", size = "1%" }}]
mount = [{{ name = "lake", uri = "s3://{bucket}", freshness = "1h30m", stale_if_error = "5min" }}]"""
    (host.home / "larder.toml").write_text(config)
    host.environment["LARDER_CONFIG"] = "larder.toml"
    said = host.run(f"larder up --detach {PORTS} --keep-free 1%", NOBODY)
    assert f"{host.home}/scratch/cache, up to" in said and f"{host.home}/scratch/state/larder.sock" in said
    disk, (cache,) = os.statvfs(host.home), json.loads(host.run("larder cache list --json", NOBODY))
    assert cache["capacity_bytes"] == pytest.approx(disk.f_blocks * disk.f_frsize / 100, rel=0.01)
    del host.environment["TMPDIR"]
    assert "$TMPDIR is not set" in host.run("larder config check", NOBODY)


def test_the_literal_directory_of_an_earlier_release_stays_in_use(host):
    host.run("echo 'state = \"$HOME/state\"' >larder.toml; mkdir -p '$HOME/state'", NOBODY)
    said = host.run(f"larder up --detach {PORTS} --config larder.toml", NOBODY)
    assert "taken literally" in said and f"{host.home}/$HOME/state/larder.sock" in said


def test_startup_warns_of_limits_that_will_be_hit(host):
    said = host.run(f"ulimit -n 1024; larder up --detach {PORTS} --cache cache:1000TiB", NOBODY)
    assert "open file limit is only 1024" in said and "exceeds its disk" in said


def test_too_many_open_writes_name_the_limit(host, up):
    host.run(f"ulimit -n 256; {up}", NOBODY)
    program = "files = [open(f'mnt/lake/{it}', 'w') for it in range(300)]"
    assert "Too many open files in system" in host.attempt(f'python3 -c "{program}"', NOBODY).stderr
    until(lambda: "raise Larder's open file limit" in (host.home / STATE / "output.log").read_text())
