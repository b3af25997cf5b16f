# SPDX-License-Identifier: Apache-2.0
"""`larder load --table` and the freshness of tables, against PyIceberg and `deltalake`."""

import gzip
import json
import os
import time

import deltalake
import pytest
from support.harness import FULL, rounds, until
from support.lakehouse import Delta, Iceberg, fetched, rows
from support.nodes import Cluster
from support.pins import pinned
from support.stores import mount
from support.table_site import Site


@pytest.fixture
def site(minio, larder_on, tmp_path):
    made = Site(minio, larder_on, tmp_path)
    yield made
    made.proxy.stop()


def start(site, settings="", name="lake", capacity="1GiB", fuse=None, **of_mount):
    config = settings + mount(f"s3://{site.bucket}", name, endpoint=site.proxy.url, **of_mount)
    larder = site.larder_on(site.server, {}, config=config, capacity=capacity, fuse=fuse)
    larder.start()
    return larder


def start_cluster(site, name="lake", more=""):
    (key := site.directory / "cluster-key").write_text("a secret of the cluster that is long enough\n")
    cluster = Cluster(lambda mounts, **options: site.larder_on(site.server, mounts, **options),
                      key, {name: f"s3://{site.bucket}"}, environment={"AWS_ENDPOINT_URL": site.proxy.url})
    cluster.more = more
    nodes = [cluster.add() for _ in range(3)]
    cluster.agree()
    return nodes


def loaded(site, *arguments, path="/lake/t"):
    """The keys that a load fetches into an empty cache."""
    before = len(site.proxy.log.read_text().splitlines())
    larder = start(site)
    larder.cli("load", "--table", path, *arguments)
    larder.stop()
    return fetched(site.proxy, site.bucket, before)


def data(keys):
    return {it for it in keys if "_delta_log/" not in it and "/metadata/" not in it}


def is_cached(larder, key):
    told = json.loads(larder.cli("--json", "explain", f"/lake/{key}").stdout)
    return told["resident_bytes"] > 0 or bool(told.get("holders"))


def test_delta_loads_the_live_files(site):
    table = Delta(site)
    for first in range(0, 400, 100):
        table.append(rows(first), partition_by=["day"])
    table.open().delete("id < 150")
    assert data(loaded(site)) == table.data_files() < data(site.keys())
    table.open().optimize.compact()
    table.open().create_checkpoint()
    table.append(rows(400), partition_by=["day"])
    table.open().delete("id = 400")
    found = loaded(site)
    assert data(found) == table.data_files()
    assert f"t/_delta_log/{5:020}.checkpoint.parquet" in found and f"t/_delta_log/{4:020}.json" not in found
    # Dropped and created again, by a tool that leaves the hint behind.
    hint = site.content("t/_delta_log/_last_checkpoint")
    site.empty()
    table.append(rows(1000))
    files = table.data_files()
    site.put("t/_delta_log/_last_checkpoint", hint)
    assert data(loaded(site)) == files


def test_iceberg_loads_the_live_files(site):
    table = Iceberg(site)
    with table.create().update_spec() as spec:
        spec.add_identity("day")
    assert loaded(site) == {table.key(table.open().metadata_location)}
    for first in range(0, 300, 100):
        table.append(rows(first))
    earlier, its_files = table.key(table.open().metadata_location), table.data_files()
    table.open().delete("id < 150")
    found = loaded(site)
    assert found == table.data_files() | table.metadata_files() and data(found) < data(site.keys())
    assert data(loaded(site, path=f"/lake/{earlier}")) == its_files
    table.open().overwrite(table.open().scan().to_arrow())
    assert data(loaded(site)) == table.data_files()
    # Dropped without a purge, which leaves higher numbers behind.
    table.catalog.drop_table("n.t")
    table.create(**{"format-version": "1", "write.avro.compression-codec": "zstd"}).append(rows(1000))
    assert data(loaded(site)) == table.data_files()


def test_a_table_without_a_catalog_may_be_compressed(site):
    (table := Iceberg(site)).append(rows(0))
    latest = table.key(table.open().metadata_location)
    site.put("t/metadata/v7.gz.metadata.json", gzip.compress(site.content(latest)))
    site.put("t/metadata/version-hint.text", b"7")
    expected = table.data_files() | table.metadata_files() | {"t/metadata/v7.gz.metadata.json", "t/metadata/version-hint.text"}
    assert expected - {latest} <= loaded(site)
    assert "loading Iceberg metadata v7.gz.metadata.json\n" in start(site).cli("load", "--table", "/lake/t").stderr


def test_columns_are_found_after_a_rename(site):
    (table := Iceberg(site)).append(rows(0, 2_000, padding=1_000))
    # The names are swapped, so only the field ids tell the columns apart.
    for old, new in [("left", "x"), ("right", "left"), ("x", "right")]:
        with table.open().update_schema() as schema:
            schema.rename_column(old, new)
    larder = start(site, name=site.bucket)
    site.proxy.reset()
    larder.cli("load", "--table", f"/{site.bucket}/t", "--columns", "LEFT")
    assert 2_000_000 < site.proxy.bytes() < 2_800_000
    site.proxy.reset()
    assert table.query(larder, ["left"])["left"].to_pylist() == rows(0, 2_000, 1_000)["right"].to_pylist()
    assert site.proxy.requests() == 0
    told = larder.cli("load", "--table", f"/{site.bucket}/t", "--columns", "x", check=False)
    assert told.returncode == 2 and "no top-level column 'x'; it has id, day, right, left" in told.stderr


def test_a_load_of_columns_includes_the_tail_that_datafusion_reads(site):
    (table := Delta(site)).append(rows(0, 1_000, padding=1_000))
    larder = start(site)
    larder.cli("load", "--table", "/lake/t", "--columns", "id")
    before = len(site.proxy.log.read_text().splitlines())
    assert table.query(larder, ["id"], engine="datafusion").num_rows == 1_000
    assert data(fetched(site.proxy, site.bucket, before)) == set()


def test_delta_columns_follow_the_column_mapping_and_vectors_are_loaded(site):
    (table := Delta(site)).append(rows(0, 2_000, padding=1_000))
    actions = [json.loads(it) for it in site.content(f"t/_delta_log/{0:020}.json").splitlines()]
    [metadata], [add] = ([it[name] for it in actions if name in it] for name in ("metaData", "add"))
    schema = json.loads(metadata["schemaString"])
    for at, field in enumerate(schema["fields"]):
        field["metadata"] = {"delta.columnMapping.id": at + 1, "delta.columnMapping.physicalName": field["name"]}
    schema["fields"][3]["name"] = "renamed"
    metadata |= {"schemaString": json.dumps(schema), "configuration": {"delta.columnMapping.mode": "name"}}
    features = ["columnMapping", "deletionVectors"]
    vector = {"storageType": "u", "pathOrInlineDv": "ab^-aqEH.-t@S}K{vb[*k^", "offset": 1, "sizeInBytes": 1, "cardinality": 1}
    site.put(name := "t/ab/deletion_vector_d2c639aa-8816-431a-aaf6-d3fe2512ff61.bin", b"vector")
    protocol = {"minReaderVersion": 3, "minWriterVersion": 7, "readerFeatures": features, "writerFeatures": features}
    table.commit(1, {"protocol": protocol}, {"metaData": metadata},
                 {"add": add | {"deletionVector": vector}}, {"remove": {"path": add["path"], "dataChange": True}})
    expected = {f"t/{add['path']}", name}
    assert data(loaded(site, "--columns", "renamed")) == expected
    assert 2_000_000 < site.proxy.bytes() < 2_800_000
    table.open().create_checkpoint()
    assert data(loaded(site, "--columns", "renamed")) == expected


@pytest.mark.parametrize(("actions", "code", "expected"), [
    ([{"protocol": {"minReaderVersion": 3, "readerFeatures": ["timestampNtz", "catalogManaged"]}}], 1, "reader feature catalogManaged,"),
    ([{"protocol": {"minReaderVersion": 4}}], 1, "reader version 4"),
    ([{"add": {"path": "s3://elsewhere/f.parquet"}}], 3, "s3://elsewhere/f.parquet, which is in no mount"),
    ([{"add": {"path": "file:///etc/passwd"}}], 3, "which is in no mount"),
    ([{"add": {"path": "missing.parquet"}}], 1, "/lake/t/missing.parquet"),
    ([{"add": 7}], 1, "00000000000000000001.json"),
])
def test_what_cannot_be_loaded_is_named(site, actions, code, expected):
    (table := Delta(site)).append(rows(0))
    table.commit(1, *actions)
    told = start(site).cli("load", "--table", "/lake/t", check=False)
    assert (told.returncode, expected in told.stderr) == (code, True), told.stderr


def test_files_outside_the_directory_are_loaded_and_pinned_only_on_request(site):
    (table := Delta(site)).append(rows(0))
    [own], others = table.data_files(), ["t2/file", "other/vector"]
    for key in others:
        site.put(key, b"not the table's")
    vector = {"storageType": "p", "pathOrInlineDv": "s3://lake/other/vector"}
    table.commit(1, {"add": {"path": f"s3a://{site.bucket}/t2/file", "deletionVector": vector}})
    larder = start(site, '[[load]]\ntable = "/lake/t"\nevery = "1h"\n')
    until(lambda: is_cached(larder, own))
    assert "skipping 2 of the table's files" in larder.cli("load", "--table", "/lake/t", "--pin").stderr
    assert not any(is_cached(larder, key) for key in others) and pinned(larder) == 3
    larder.cli("load", "--table", "/lake/t", "--pin", "--external-files")
    larder.stop()
    larder.start()
    assert all(is_cached(larder, key) for key in others)
    until(lambda: pinned(larder) == 5)


def test_manifests_outside_the_directory_are_not_read(site):
    (table := Iceberg(site)).append(rows(0))
    site.put(copy := "copy/metadata/v1.metadata.json", site.content(table.key(table.open().metadata_location)))
    assert loaded(site, path="/lake/copy") == {copy}
    assert data(loaded(site, "--external-files", path="/lake/copy")) == table.data_files()


def test_a_directory_that_is_no_table_is_refused(site):
    site.put("t/part-0.parquet", b"x")
    told = start(site).cli("load", "--table", "/lake/t", check=False)
    assert told.returncode != 0 and "not an Iceberg or Delta table" in told.stderr


@pytest.mark.parametrize("kind", [Delta, Iceberg])
def test_a_query_on_any_node_needs_few_requests_and_sees_each_commit(site, kind):
    table, name = kind(site), "lake" if kind is Delta else site.bucket
    for first in range(0, 800, 100):
        table.append(rows(first))
    nodes = start_cluster(site, name)
    nodes[0].cli("load", "--table", f"/{name}/t")
    # In the full check, the default freshness expires first.
    time.sleep(rounds(0, 61))
    for node in nodes:
        site.proxy.reset()
        before = len(site.proxy.log.read_text().splitlines())
        assert table.query(node).num_rows == 800
        assert data(fetched(site.proxy, site.bucket, before)) == set()
        assert site.proxy.requests() <= (5 if kind is Delta else 0)
    table.append(rows(800))
    assert [table.query(node).num_rows for node in nodes] == [900] * 3
    if kind is Delta:
        site.empty()
        for first in range(9):
            table.append(rows(first, 1))
        assert [table.query(node).num_rows for node in nodes] == [9] * 3


def test_a_listed_log_entry_is_not_served_in_the_version_that_its_owner_has_cached(site):
    keys = [f"t/_delta_log/{it:020}.json" for it in range(12)]
    # With an explicit freshness, the listing itself would announce the new versions to the owners.
    nodes = start_cluster(site)
    for content, node in zip([b"1", b"22", b"333"], nodes):
        for key in keys:
            site.put(key, content)
        node.s3.list_objects_v2(Bucket="lake", Prefix="t/_delta_log/")
        assert {node.s3.get_object(Bucket="lake", Key=key)["Body"].read() for key in keys} == {content}


@pytest.mark.parametrize("freshness", ["1d", "immutable"])
def test_commits_and_a_new_table_of_the_same_name_are_seen_at_once(site, tmp_path, freshness):
    table, larder = Delta(site), start(site, freshness=freshness, fuse=tmp_path / "mnt")

    def ids():
        on_mount = deltalake.DeltaTable(larder.fuse / "lake/t").to_pyarrow_table()
        return [sorted(it["id"].to_pylist()) for it in (on_mount, table.query(larder))]

    for first in range(8):
        table.append(rows(first, 1))
        assert ids() == [list(range(first + 1))] * 2
    site.proxy.reset()
    table.query(larder)
    assert site.proxy.requests() <= 5
    site.empty()
    table.append(rows(50, 1))
    assert ids() == [[50]] * 2


@pytest.mark.parametrize("settings", [{}, {"freshness": "1s"}])
def test_pointers_are_revalidated_and_generated_names_last_a_day_unless_a_freshness_is_set(site, tmp_path, settings):
    unique = "part-00000-d2c639aa-8816-431a-aaf6-d3fe2512ff61-c000.parquet"
    other = "d2c639aa-8816-431a-aaf6-d3fe2512ff61.parquet"
    rules = '[[rules]]\npath = "/lake/plain"\ntable = "none"\n[[rules]]\npath = "/lake/own"\ntable = "iceberg"\n'
    larder = start(site, rules, fuse=tmp_path / "mnt", **settings)
    expected = {"t/metadata/version-hint.text": False, f"t/{unique}": True, f"t/{other}": False,
                f"plain/{unique}": False, f"own/{other}": True}

    def read(key):
        return larder.s3.get_object(Bucket="lake", Key=key)["Body"].read()

    for key in expected:
        site.put(key, b"1")
        assert read(key) == b"1"
    hint, following = larder.fuse / "lake/t/metadata/version-hint.text", larder.fuse / "lake/t/metadata/v2.metadata.json"
    assert (hint.read_bytes(), following.exists()) == (b"1", False)
    for key in [*expected, "t/metadata/v2.metadata.json"]:
        site.put(key, b"2")
    assert (following.exists(), hint.read_bytes()) == (True, b"2")
    for key, is_generated in expected.items():
        lasts_a_day = "allows 86400 s" in larder.cli("explain", f"/lake/{key}").stdout
        assert lasts_a_day == (is_generated and not settings), key
    if settings:
        time.sleep(1.1)
        assert {read(key) for key in expected} == {b"2"}


@FULL
def test_a_pin_keeps_the_live_files_through_a_scan_and_a_restart(site):
    (table := Delta(site)).append(rows(0, 2_000, padding=1_000))
    for at in range(12):
        site.put(f"scan/{at}", os.urandom(8 << 20))
    larder = start(site, capacity="40MiB")

    def survives_a_scan(key):
        for at in [*range(12)] * 3:
            larder.s3.get_object(Bucket="lake", Key=f"scan/{at}")["Body"].read()
        return json.loads(larder.cli("--json", "explain", f"/lake/{key}").stdout)["resident_bytes"] >= 4_000_000

    [first] = table.data_files()
    larder.cli("load", "--table", "/lake/t")
    larder.cli("load", "--table", "/lake/t", "--pin")
    until(lambda: pinned(larder) == 2)
    larder.stop()
    larder.start()
    until(lambda: pinned(larder) == 2)
    assert survives_a_scan(first)
    table.open().delete("id = 0")
    [second] = table.data_files()
    larder.cli("load", "--table", "/lake/t", "--pin")
    until(lambda: pinned(larder) == 3)
    assert survives_a_scan(second) and not survives_a_scan(first)
    larder.cli("free", "--recursive", "--unpin", "/lake/t")
    assert "pinned tables" not in larder.cli("status", "--verbose").stdout


def test_a_schedule_follows_commits_and_releases_dead_files(site):
    (table := Delta(site)).append(rows(0))
    [first] = table.data_files()
    larder = start(site, '[[load]]\ntable = "/lake/t"\nevery = "1s"\npin = true\n')
    until(lambda: is_cached(larder, first))
    table.open().delete("id = 0")
    [second] = table.data_files()
    until(lambda: is_cached(larder, second) and not is_cached(larder, first))
    until(lambda: pinned(larder) == 3)


def test_each_node_pins_what_it_owns_and_a_purge_removes_the_pin(site):
    table = Delta(site)
    for first in range(0, 800, 100):
        table.append(rows(first))
    nodes = start_cluster(site)
    for node in nodes:
        table.query(node)
    nodes[0].cli("load", "--table", "/lake/t", "--pin")
    until(lambda: sum(map(pinned, nodes)) == 16)
    nodes[1].cli("purge", "/lake/t")
    for node in nodes:
        assert b"lake" not in (node.state / "pins").read_bytes()


def test_a_list_of_files_is_shared_by_all_nodes(site, tmp_path):
    names = [f"é{at:04}" for at in range(2_100)]
    for name in names[::100]:
        site.put(f"d/{name}", b"x")
    (tmp_path / "list").write_text("\n".join(names))
    nodes = start_cluster(site)
    told = nodes[0].cli("load", "/lake/d", "--files-from", tmp_path / "list", check=False)
    assert "21 files" in told.stderr and "2079 files failed" in told.stderr.replace(",", "")
    [job] = nodes[0].state.glob("jobs/*.json")
    until(lambda: json.loads(job.read_text())["order"]["course"] == "done")
    assert len({it["by"] for it in json.loads(job.read_text())["ranges"]}) > 1
