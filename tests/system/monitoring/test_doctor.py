# SPDX-License-Identifier: Apache-2.0
"""`doctor` reports the state of the node that runs, and exits with 1 when something is wrong."""

import json
import subprocess

import pytest
from support.harness import Proxy, until
from support.stores import mount


@pytest.fixture
def site(larder_on, minio, tmp_path):
    proxy = Proxy(minio.url, tmp_path / "requests.log")
    config = 'memory_budget = "100MiB"\n' + mount(f"s3://{minio.bucket()}", endpoint=proxy.url, writable=True)
    node = larder_on(minio, {}, config=config, fuse=tmp_path / "mnt")
    node.start()
    yield node, proxy
    node.stop()
    proxy.stop()


def doctor(node, *flags):
    """The findings and the failures. The command has none of the node's credentials."""
    done = node.cli("--json", "doctor", *flags, check=False)
    checks = [json.loads(line) for line in done.stdout.splitlines()]
    failures = [f"{it['subject']}: {it['finding']}" for it in checks if it["verdict"] == "fail"]
    assert done.returncode == (1 if failures else 0), done.stderr
    return "\n".join(it["finding"] for it in checks), failures


def test_a_healthy_node_passes_whatever_the_command_knows_of_it(site):
    node, _ = site
    same = ["--config", node.directory / "larder.toml", "--s3", f"127.0.0.1:{node.s3_port}", "--fuse", node.fuse]
    for flags in ([], same):
        found, failures = doctor(node, *flags)
        assert failures == []
        for text in ["budget 100 MiB", "lake: the store is reachable", f"{node.fuse} is served", f"{node.cache} on "]:
            assert text in found
    (failure,) = doctor(node, "--mount", "new=file:///no/such")[1]
    assert failure.startswith("mount: new: ")
    (node.directory / "larder.toml").write_text(node.config.replace("100MiB", "200MiB"))
    found, failures = doctor(node)
    assert "budget 100 MiB" in found and '"200MiB" is not in effect; run `larder restart`' in found and not failures


def test_a_failing_store_a_stuck_upload_and_a_lost_mount_fail(site):
    node, proxy = site
    proxy.faults({"match": {"method": "GET"}, "action": {"status": {"code": 503, "body": ""}}})
    assert [it[:12] for it in doctor(node)[1]] == ["mount: lake:"]
    proxy.faults({"match": {"method": "PUT", "path_contains": "stuck"}, "action": {"status": {"code": 403, "body": ""}}})
    subprocess.run(["sh", "-c", f"echo data > {node.fuse}/lake/stuck"], check=False, capture_output=True)
    until(lambda: any(it.startswith("writes: ") and "/lake/stuck" in it for it in doctor(node)[1]))
    proxy.faults()
    subprocess.run(["fusermount3", "-u", "-z", node.fuse], check=True)
    until(lambda: any("was unmounted" in it for it in doctor(node)[1]))
