# SPDX-License-Identifier: Apache-2.0
"""A reload applies what it can, names what needs a restart, and changes nothing if the file is invalid."""

import json
import os
import signal

import pytest
from support.harness import Larder, call, stop_all, until
from support.job_places import plant
from support.stores import mount

MIB = 1 << 20


class Node(Larder):
    """Takes its cache directories from the configuration file."""

    def command(self):
        command = super().command()
        at = command.index("--cache")
        return command[:at] + command[at + 2:]

    def write(self, top="", rest="", **caches):
        caches = caches or {"one": "64MiB"}
        tables = "".join(f'[[cache]]\npath = "{name}"\nsize = "{size}"\n' for name, size in caches.items())
        self.config = top + "\n" + tables + mount(f"file://{self.directory}/data") + rest
        (self.directory / "larder.toml").write_text(self.config)

    def reload(self, code=0):
        done = self.cli("--json", "reload", check=False)
        assert done.returncode == code, done.stdout + done.stderr
        return json.loads(done.stdout)

    def disks(self):
        return {os.path.basename(it["directory"]): it for it in json.loads(self.cli("--json", "cache", "list").stdout)}

    def states(self):
        return {name: it["state"] for name, it in self.disks().items()}


@pytest.fixture
def node(tmp_path):
    plant(tmp_path / "data", {"x": "1"})
    made = Node(tmp_path, {}, {})
    made.write()
    made.start()
    yield made
    stop_all([made])


def allocated(directory):
    return sum(it.stat().st_blocks * 512 for it in directory.rglob("*") if it.is_file())


def test_what_needs_a_restart_is_named_until_it_is_undone(node):
    node.write('memory_budget = "100MiB"\n[s3]\nanonymous = true\n[scrub]\nrate = "0"')
    node.process.send_signal(signal.SIGHUP)
    node.wait_for_log("s3.anonymous: false -> true")
    assert "needs `larder restart`: memory_budget" in node.cli("status").stdout
    assert node.disks()["one"]["scrub"] is None
    assert "memory_budget:" not in call(f"{node.http}/api/v1/status")
    again = node.reload()
    assert again["applied"] == [] and [it.partition(":")[0] for it in again["needs_restart"]] == ["memory_budget", "s3.anonymous"]
    assert "needs restart  s3.anonymous" in node.cli("reload").stdout
    shown = node.cli("config", "show")
    assert "s3.anonymous = false" in shown.stdout and 'scrub.rate = "0"' in shown.stdout
    assert f'"127.0.0.1:{node.s3_port}"  # flag' in shown.stdout and "s3.anonymous: false -> true" in shown.stderr
    node.write()
    assert node.reload()["needs_restart"] == [] and node.disks()["one"]["scrub"]
    assert node.cli("status").stdout.startswith("All is well")


def test_a_truncated_file_costs_neither_the_mounts_nor_the_cache(node):
    (node.directory / "larder.toml").write_text("\n")
    assert "is empty" in node.reload(code=2)["error"]
    (node.directory / "larder.toml").write_text(mount(f"file://{node.directory}/data"))
    assert "names no directory" in node.reload(code=1)["refused"][0]
    assert list(node.disks()) == ["one"] and node.cli("cat", "/lake/x").stdout == "1"
    node.write()
    assert node.reload()["applied"] == []


def test_mounts_and_their_limits_are_applied_one_by_one(node):
    more = 'freshness = "always"\nmax_requests_per_second = 50\n' + mount(f"file://{node.directory}/data", "second")
    node.write(rest=more + mount("file:///no/such", "third") + '[[rules]]\npath = "/second"\ncache = false\n')
    report = node.reload(code=1)
    assert len(report["refused"]) == 1 and "mount third" in report["refused"][0] and not report["needs_restart"]
    assert node.cli("cat", "/lake/x").stdout == node.cli("cat", "/second/x").stdout == "1"
    (node.directory / "data/x").write_text("changed")
    assert node.cli("cat", "/lake/x").stdout == "changed"
    shown = node.cli("config", "show").stdout
    assert "max_requests_per_second = 50" in shown and "second" in shown and "third" not in shown


@pytest.mark.parametrize("wrong", ["[[rules]\n", '[[rules]]\npath = "/pond"\n', '[[cache]]\npath = "tiny"\nsize = "1KiB"\n'])
def test_an_invalid_file_changes_nothing(node, wrong):
    node.write('[scrub]\nrate = "0"', wrong, one="32MiB")
    assert node.reload(code=2)["error"]
    disk = node.disks()["one"]
    assert disk["scrub"] and disk["capacity_bytes"] == 64 * MIB
    assert "the last reload failed" in node.cli("status").stdout
    doctor = node.cli("doctor", check=False)
    assert doctor.returncode == 1 and "a reload would fail" in doctor.stdout


def test_the_log_level_follows_the_file_unless_the_environment_sets_it(node):
    def reloads_logged(level):
        """Whether a reload is logged at this level. The failed one behind it flushes the log."""
        node.write(f'[log]\nlevel = "{level}"')
        before = len(node.log.read_text())
        report = node.reload()
        node.write("wrong")
        node.reload(code=2)
        until(lambda: "reload failed" in node.log.read_text()[before:])
        return "reloaded" in node.log.read_text()[before:], report["overridden"]

    assert reloads_logged("error") == (False, [])
    assert reloads_logged("info") == (True, [])
    node.stop()
    node.write()
    node.environment["LARDER_LOG"] = "info"
    node.start()
    assert reloads_logged("error") == (True, ["log.level"])


def test_a_cache_shrinks_and_grows(node):
    body = os.urandom(24 * MIB)
    (node.directory / "data/big").write_bytes(body)
    node.cli("load", "/lake/big")
    assert allocated(node.directory / "one") >= len(body)
    node.write(one="8MiB")
    assert node.reload()["applied"] == [f"cache {node.directory}/one: 64 MiB -> 8 MiB"]
    until(lambda: allocated(node.directory / "one") <= 8.1 * MIB)
    assert node.cli("cat", "/lake/big", text=False).stdout == body
    node.write(one="128MiB")
    node.reload()
    until(lambda: node.cli("load", "/lake/big") and node.disks()["one"]["resident_bytes"] >= len(body))


def test_directories_come_and_go_beside_those_of_commands(node):
    node.cli("cache", "add", f"{node.directory}/by-command:16MiB")
    node.write(one="64MiB", two="16MiB")
    node.reload()
    node.cli("cache", "drain", node.directory / "two")
    # A directory that can't be added does not cost the one that it replaces.
    node.write(two="16MiB", **{"data/x": "16MiB"})
    assert "data/x" in node.reload(code=1)["refused"][0]
    until(lambda: node.states() == {"one": "serving", "two": "drained", "by-command": "serving"})
    for restarts in (False, True):
        node.write(two="16MiB")
        node.reload()
        until(lambda: node.states()["one"] == "drained")
        node.write(one="32MiB", two="16MiB")
        if restarts:
            node.stop()
            node.start()
        node.reload()
        until(lambda: node.states()["one"] == "serving")
        assert node.disks()["one"]["capacity_bytes"] == 32 * MIB and node.states()["two"] == "drained"
