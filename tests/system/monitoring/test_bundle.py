# SPDX-License-Identifier: Apache-2.0
"""`larder doctor --bundle` has the reports of all nodes, names the silent ones, and holds no secret."""

import json
import tarfile

from support.named_keys import client, pair_of
from support.nodes import report

FILES = {"status.json", "settings.json", "versions.txt", "metrics.txt", "recent.log"}


def unpacked(bundle):
    with tarfile.open(bundle) as archive:
        return {it.name.removeprefix("larder-bundle/"): archive.extractfile(it).read().decode() for it in archive}


def test_a_bundle_has_every_node_and_nothing_secret(make_cluster, tmp_path):
    cluster = make_cluster(0, environment={"LARDER_LOG": "debug", "PLANTED": "planted-in-the-environment"})
    cluster.more = "writable = true"
    first, second, third = (cluster.add() for _ in range(3))
    cluster.agree()
    pair = pair_of(first.cli("--json", "keys", "add", "team", "--write", "/lake"))
    client(second, pair).put_object(Bucket="lake", Key="a", Body=b"planted-in-a-file")
    assert cluster.read(first, "a") == b"planted-in-a-file"
    ids = [report(it)[0]["id"] for it in cluster.nodes]
    third.crash()

    done = first.cli("doctor", "--bundle", bundle := tmp_path / "bundle.tar.gz", check=False)
    assert done.returncode == 1 and "2 nodes" in done.stdout and f"lacks node {ids[2]}" in done.stderr
    assert bundle.stat().st_mode & 0o777 == 0o600
    files = unpacked(bundle)
    assert set(files) == {"nodes.json", *(f"{node}/{name}" for node in ids[:2] for name in FILES)}
    [missing] = json.loads(files["nodes.json"])["missing"]
    assert missing.startswith(ids[2])
    assert json.loads(files[f"{ids[1]}/status.json"])["pid"] == second.process.pid
    assert "node is reachable" in files[f"{ids[1]}/recent.log"] and "larder_store_requests" in files[f"{ids[1]}/metrics.txt"]
    assert "cluster.key_file" in files[f"{ids[1]}/settings.json"]
    secrets = ["planted-in", pair["SecretAccessKey"], first.secret, second.secret, cluster.key.read_text().strip(), first.environment["AWS_SECRET_ACCESS_KEY"]]
    assert [(name, secret) for name, text in files.items() for secret in secrets if secret in text] == []


def test_a_lone_node_writes_a_bundle_and_replaces_no_file(larder, tmp_path):
    larder.cli("doctor", "--bundle", bundle := tmp_path / "bundle.tar.gz")
    assert {it.rpartition("/")[2] for it in unpacked(bundle)} == {"nodes.json", *FILES}
    bundle.write_text("precious")
    assert "exists" in larder.cli("doctor", "--bundle", bundle, check=False).stderr and bundle.read_text() == "precious"
