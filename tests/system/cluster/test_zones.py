# SPDX-License-Identifier: Apache-2.0
"""Loads, pins and `explain` in a cluster with zones, and where a node gets its zone from."""

import http.server
import json
import os
import re
import ssl
import subprocess
import threading
import types

import pytest
from support.harness import Larder, free_port
from support.lakehouse import Delta, rows
from support.nodes import others, report, until

MIB = 1 << 20


@pytest.fixture
def make_zones(make_cluster):
    """`make_zones("aab")` starts two nodes in the zone a and one in b."""

    def make(zones, **options):
        cluster = make_cluster(0, environment={"AWS_EC2_METADATA_DISABLED": "true"}, **options)
        for zone in zones:
            cluster.add(zone=zone)
        wait_for_rings(cluster)
        return cluster

    return make


@pytest.fixture
def fill(origin, bucket):
    def put(directory, count, length=MIB // 4):
        files = {f"{directory}/{it}": os.urandom(length) for it in range(count)}
        for key, body in files.items():
            origin.s3.put_object(Bucket=bucket, Key=key, Body=body)
        return files

    return put


def wait_for_rings(cluster):
    cluster.agree()
    has_ring = lambda nodes: all(it["share"] for it in nodes if it["zone"] == nodes[0]["zone"])
    until(lambda: all(has_ring(report(node)) for node in cluster.nodes))


def lines(node, *words):
    return [json.loads(it) for it in node.cli(*words, "--json").stdout.splitlines()]


def pinned(node):
    """The number of files that pins protect on a node."""
    return sum(it["resident_files"] for it in lines(node, "status")[0]["workers"][0]["rules"] if it["path"].startswith("pinned"))


def load_job(node, *words):
    """Runs a load, and returns its job."""
    before = {it["id"] for it in lines(node, "jobs")}
    node.cli("load", *words)
    return next(it for it in lines(node, "jobs") if it["id"] not in before)


def load(node, *words):
    """Runs a load, and returns its counters."""
    return load_job(node, *words)["tally"]


def refusal(node, *words):
    done = node.cli(*words, check=False)
    assert done.returncode != 0, done.stderr
    return done.stderr


def cached(node, path, *words):
    return {it["name"]: it["cached"] for it in lines(node, "explain", path, *words)[0]["dataset"]["zones"]}


def is_warm(node, path, *words):
    return node.cli("explain", path, "--warm", *words, check=False).returncode == 0


def fetched_by_reading(cluster, node, files, proxy):
    """The whole MiB that the store sends while a node reads the files."""
    proxy.reset()
    assert all(cluster.read(node, key) == body for key, body in files.items())
    return proxy.bytes() // MIB


@pytest.mark.parametrize("how", ["directory", "list", "limited"])
def test_a_load_fills_the_owners_of_every_zone(make_zones, fill, proxy, tmp_path, how):
    cluster, files = make_zones("aabb"), fill("set", 24)
    (tmp_path / "list").write_text("".join(f"{it}\n" for it in range(24)))
    options = {"directory": ["--pin"], "list": ["--files-from", tmp_path / "list"], "limited": ["--bwlimit", "100MB"]}[how]
    counters = load(cluster.nodes[0], "/lake/set", *options)
    assert (counters["files"], counters["bytes"], counters["fetched_bytes"], counters["not_kept_bytes"]) == (24, 6 * MIB, 12 * MIB, 0)
    assert all(it["read_bytes"] == 0 for node in cluster.nodes for it in report(node))
    # A node pins only the files that it owns by its own ring.
    assert sum(map(pinned, cluster.nodes)) == (48 if how == "directory" else 0)
    assert all(is_warm(node, "/lake/set") for node in cluster.nodes)
    assert [fetched_by_reading(cluster, node, files, proxy) for node in cluster.nodes] == [0] * 4


def test_every_piece_of_a_large_file_reaches_its_owner(make_zones, fill, proxy):
    cluster, files = make_zones("abb"), fill("large", 1, 140 * MIB)
    assert load(cluster.nodes[0], "/lake/large/0", "--zone", "b")["fetched_bytes"] == 140 * MIB
    assert cached(cluster.nodes[0], "/lake/large") == {"a": 0, "b": 1}
    assert fetched_by_reading(cluster, cluster.nodes[1], files, proxy) == 0


def test_estimates_and_warmth_count_every_covered_zone(make_zones, fill):
    (a, b, _), _ = make_zones("abc").nodes, fill("set", 8)
    assert load(a, "/lake/set", "--dry-run")["fetched_bytes"] == 6 * MIB
    assert load(a, "/lake/set", "--zone", "b")["fetched_bytes"] == 2 * MIB
    for node in (a, b):
        assert cached(node, "/lake/set") == {"a": 0, "b": 1, "c": 0}
        assert not is_warm(node, "/lake/set") and is_warm(node, "/lake/set", "--zone", "b")
        dataset, estimate = lines(node, "explain", "/lake/set")[0]["dataset"], load(node, "/lake/set", "--dry-run")
        assert (dataset["bytes"], dataset["load_bytes"], dataset["load_requests"]) == (2 * MIB, 4 * MIB, 16)
        assert (estimate["bytes"], estimate["fetched_bytes"], estimate["requests"]) == (2 * MIB, 4 * MIB, 16)
    assert "zone       'b': 100" in a.cli("explain", "/lake/set").stdout
    assert load(b, "/lake/set", "--zone", "a", "--zone", "c", "--zone", "a")["fetched_bytes"] == 4 * MIB
    assert is_warm(b, "/lake/set")


def test_a_pin_protects_only_its_zones_and_another_adds_to_them(make_zones, fill, proxy):
    cluster, files = make_zones("abc"), fill("set", 8)
    a = cluster.nodes[0]
    load(a, "/lake/set", "--pin", "--zone", "b")
    assert is_warm(a, "/lake/set") and is_warm(a, "/lake/set/0") and not is_warm(a, "/lake/set", "--zone", "a")
    assert fetched_by_reading(cluster, a, files, proxy) == 2
    assert list(map(pinned, cluster.nodes)) == [0, 8, 0] and "in zone 'b'" in a.cli("pins").stdout
    load(a, "/lake/set", "--pin", "--zone", "a")
    assert lines(a, "pins")[0]["zones"] == ["a", "b"]
    until(lambda: list(map(pinned, cluster.nodes)) == [8, 8, 0])
    load(a, "/lake/set", "--pin")
    assert "zones" not in lines(a, "pins")[0] and list(map(pinned, cluster.nodes)) == [8, 8, 8]


def test_an_unknown_zone_is_refused_before_anything_changes(make_zones, larder, fill, origin, bucket):
    (a, _), _ = make_zones("ab").nodes, fill("set", 1)
    Delta(types.SimpleNamespace(bucket=bucket, server=origin)).append(rows(0))
    for words in (["load", "/lake/set", "--pin"], ["load", "/lake/t", "--table", "--pin"], ["explain", "/lake/set"]):
        assert "there is no zone 'x'; the zones are 'a', 'b'" in refusal(a, *words, "--zone", "a", "--zone", "x")
    assert "without --metadata" in refusal(a, "load", "/lake/set", "--metadata", "--zone", "a")
    assert lines(a, "pins") == lines(a, "jobs") == []
    assert "omit --zone" in refusal(larder, "load", "/lake/set", "--zone", "a")


@pytest.mark.parametrize("columns", [[], ["--columns", "left"]])
def test_a_table_is_loaded_into_every_zone(make_zones, origin, bucket, proxy, columns):
    nodes, table = make_zones("ab").nodes, Delta(types.SimpleNamespace(bucket=bucket, server=origin))
    table.append(rows(0, 2_000, padding=1_000))
    load(nodes[0], "/lake/t", "--table", "--pin", *columns)
    for node in nodes:
        proxy.reset()
        assert table.query(node, ["left"]).num_rows == 2_000 and proxy.bytes() < MIB // 8 and pinned(node)


def test_the_files_must_fit_in_every_covered_zone(make_zones, fill):
    cluster = make_zones("a", capacity="256MiB")
    cluster.options["capacity"] = "32MiB"
    a, _ = cluster.nodes[0], cluster.add(zone="b")
    wait_for_rings(cluster)
    fill("large", 40, MIB), fill("one", 14, MIB), fill("two", 14, MIB)
    assert "do not fit in the room that is left for pins in zone 'b'" in refusal(a, "load", "/lake/large", "--pin")
    assert "do not fit in the cache in zone 'b'" in refusal(a, "load", "/lake/large")
    load(a, "/lake/large", "--pin", "--zone", "a")
    load(a, "/lake/one", "--pin")  # The pin in a takes no room in b.
    assert "in zone 'b'" in refusal(a, "load", "/lake/two", "--pin")


def test_a_lost_node_is_made_up_for_in_its_zone(make_zones, fill, proxy):
    cluster, files = make_zones("abb"), fill("set", 24)
    a, b, lost = cluster.nodes
    load(a, "/lake/set", "--pin", "--zone", "b")
    lost.crash()
    assert not is_warm(a, "/lake/set")
    until(lambda: is_warm(a, "/lake/set"))
    assert cached(a, "/lake/set", "--zone", "a") == {"a": 0} and fetched_by_reading(cluster, b, files, proxy) == 0


@pytest.mark.parametrize("late_id", ["0000000000000001", "ffffffffffffffff"])
def test_a_pin_reaches_a_zone_that_joins_later(make_zones, make_larder, fill, late_id):
    """The node with the lowest id loads the pins again, also if it is the new one."""
    cluster, _ = make_zones("a"), fill("set", 8)
    load(cluster.nodes[0], "/lake/set", "--pin")

    def make_with_id(mounts, **options):
        node = make_larder(mounts, **options)
        node.state.mkdir(mode=0o700)
        (node.state / "worker-id").write_text(f"{late_id}\n")
        return node

    cluster.make_larder = make_with_id
    late = cluster.add(zone="b")
    until(lambda: pinned(late) == 8)


def test_a_load_fills_the_other_zones_and_fails_if_one_is_unreachable(make_zones, fill):
    (a, b), _ = make_zones("ab").nodes, fill("set", 8)
    b.crash()
    until(lambda: others(a) == ["away"])
    for _ in range(2):  # The second load fetches nothing, like one that a rule excludes.
        assert re.search("2(.0+)? MiB not cached: a zone is unreachable", refusal(a, "load", "/lake/set"))
    assert cached(a, "/lake/set") == {"a": 1, "b": 0} and "'b': unreachable" in a.cli("explain", "/lake/set").stdout
    a.cli("forget", report(a)[1]["id"])
    assert load(a, "/lake/set")["not_kept_bytes"] == 0 and is_warm(a, "/lake/set")


def test_another_zone_gets_the_version_that_replaced_a_listed_one(make_zones, fill, proxy):
    cluster, _ = make_zones("ab"), fill("set", 1)
    a, b = cluster.nodes
    load(a, "/lake/set/0", "--zone", "a")
    files = fill("set", 1, 2 * MIB)
    load(a, "/lake/set/0", "--zone", "b")
    assert fetched_by_reading(cluster, b, files, proxy) == 0


def test_only_a_load_across_zones_has_the_revision_of_zones(make_cluster, make_zones, fill):
    fill("set", 1)
    for cluster, revision in [(make_cluster(2), 3), (make_zones("aa"), 3), (make_zones("ab"), 4)]:
        assert load_job(cluster.nodes[0], "/lake/set")["choice"]["revision"] == revision


def lone_node(directory, *flags, setting="", **environment):
    """A node of a cluster of one, which is not started yet."""
    directory.mkdir()
    config = f'[cluster]\nlisten = "127.0.0.1:{free_port()}"\n{setting}'
    node = Larder(directory, {"files": f"file://{directory}/files"}, {"AWS_EC2_METADATA_DISABLED": "true", **environment}, config=config)
    (directory / "files").mkdir()
    command = node.command
    node.command = lambda: [*command(), *flags]
    return node


def zone_of(node):
    try:
        node.start()
        return report(node)[0]["zone"]
    finally:
        node.stop()


@pytest.mark.parametrize(("flags", "variable", "zone"), [(["--zone", "flag"], "variable", "flag"), ([], "variable", "variable"), ([], "", "file")])
def test_the_flag_outranks_the_variable_and_that_the_file(tmp_path, flags, variable, zone):
    assert zone_of(lone_node(tmp_path / "node", *flags, setting='zone = "file"', LARDER_ZONE=variable)) == zone


@pytest.fixture
def api_server(tmp_path):
    """The port of a mock of the Kubernetes API. Its service account is in `tmp_path`."""
    subprocess.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", "key", "-out", "ca.crt", "-subj", "/CN=api",
                    "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"], cwd=tmp_path, check=True, capture_output=True)
    (tmp_path / "token").write_text("of-the-pod\n")
    nodes = {"/api/v1/nodes/labelled": {"labels": {"topology.kubernetes.io/zone": "eu-1a"}}, "/api/v1/nodes/plain": {}}

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            body = json.dumps({"metadata": nodes.get(self.path)}).encode()
            self.send_response(200 if self.path in nodes and self.headers["Authorization"] == "Bearer of-the-pod" else 403)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    server, context = http.server.HTTPServer(("127.0.0.1", 0), Handler), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "ca.crt", tmp_path / "key")
    server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    yield server.server_port
    server.shutdown()
    server.server_close()


def test_a_pod_without_a_zone_reads_that_of_its_node(tmp_path, api_server):
    def pod(name, zone=""):
        return lone_node(tmp_path / (name + zone), "--zone-from-node", name, "--service-account", tmp_path, LARDER_ZONE=zone,
                         KUBERNETES_SERVICE_HOST="127.0.0.1", KUBERNETES_SERVICE_PORT=str(api_server), NO_PROXY="127.0.0.1")

    assert [zone_of(it) for it in (pod("labelled"), pod("plain"), pod("forbidden", "own"))] == ["eu-1a", "", "own"]
    denied = pod("forbidden").spawn()
    assert denied.process.wait(30) != 0 and "403 Forbidden; let the pod's service account get nodes" in denied.log.read_text()
