# SPDX-License-Identifier: Apache-2.0
"""Mounts are added, changed and removed while a node runs: by `larder mount` and by a reload."""

import errno
import http.client
import json
import os
import signal
import tarfile
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError
from support import peer_port
from support.harness import FULL, ROOT, contents, free_port, until
from support.nodes import Cluster


def filled(minio, **bodies):
    bucket = minio.bucket()
    for key, body in bodies.items():
        minio.s3.put_object(Bucket=bucket, Key=key, Body=body)
    return bucket


def read(node, mount, key):
    return node.s3.get_object(Bucket=mount, Key=key)["Body"].read()


def buckets(node):
    return [it["Name"] for it in node.s3.list_buckets()["Buckets"]]


def listed(node):
    lines = node.cli("mount", "list", "--json").stdout.splitlines()
    return {it["name"]: it for it in map(json.loads, lines)}


def refusal(node, *arguments):
    done = node.cli("mount", *arguments, check=False)
    assert done.returncode != 0, done.stdout
    return done.stderr


def table(name, uri, more=""):
    return f'[[mount]]\nname = "{name}"\nuri = "{uri}"\n{more}\n'


@pytest.fixture
def node(larder_on, minio, tmp_path):
    """A node without mounts, with a FUSE mount and an access log."""
    config = f'[access_log]\nfile = "{tmp_path}/access.log"\n'
    running = larder_on(minio, {}, fuse=tmp_path / "mnt", config=config)
    running.start()
    return running


@pytest.fixture
def cluster(larder_on, minio, tmp_path):
    (key := tmp_path / "key").write_text("a secret of the cluster that is long enough\n")
    return Cluster(lambda mounts, **options: larder_on(minio, mounts, **options), key, {})


def test_a_mount_is_added_changed_and_removed(node, minio, tmp_path):
    body = os.urandom(12 << 20)
    bucket = filled(minio, large=body)
    assert os.listdir(node.fuse) == buckets(node) == []
    node.cli("mount", "add", "lake", f"s3://{bucket}", "--set", "freshness=10m")
    assert os.listdir(node.fuse) == buckets(node) == ["lake"]
    with pytest.raises(OSError) as refused:
        (node.fuse / "lake/new").write_bytes(b"new")
    assert refused.value.errno == errno.EROFS

    with open(node.fuse / "lake/large", "rb", buffering=0) as file:
        start = file.read(1)
        node.cli("mount", "set", "lake", "--writable", "--set", "max_concurrent_requests=9")
        assert start + file.readall() == body, "an open file survives new settings"
    (node.fuse / "lake/new").write_bytes(b"new")
    assert minio.s3.get_object(Bucket=bucket, Key="new")["Body"].read() == b"new"

    node.cli("mount", "set", "lake", "--unset", "freshness")
    node.stop()
    assert f'mount[0].uri = "s3://{bucket}"  # command' in node.cli("config", "show").stdout
    node.start()
    mount = listed(node)["lake"]
    assert (mount["origin"], mount["settings"]) == ("command", {"max_concurrent_requests": 9, "writable": True})
    assert (node.fuse / "lake/new").read_bytes() == b"new"

    node.cli("mount", "remove", "lake")
    assert os.listdir(node.fuse) == buckets(node) == []
    assert not (node.fuse / "lake/new").exists()
    with pytest.raises(ClientError, match="NoSuchBucket"):
        read(node, "lake", "new")
    node.stop()
    lines = map(json.loads, (tmp_path / "access.log").read_text().splitlines())
    verbs = [it["request"]["verb"] for it in lines if it["operation"] == "CONTROL.POST.MOUNTS"]
    assert verbs == ["add", "set", "set", "remove"]


def test_a_bad_change_is_refused_and_no_secret_is_repeated(node, minio, tmp_path):
    good = f"s3://{filled(minio, a=b'a')}"
    (wrong := tmp_path / "wrong").write_text("[default]\naws_access_key_id = who\naws_secret_access_key = hunter2\n")
    wrong.chmod(0o600)
    for arguments, why in [
        (["s3://no-such-bucket"], "no-such-bucket"),
        ([good, "--set", f"credentials_file={wrong}"], "nothing was changed"),
        ([good, "--set", "secret_access_key=hunter2"], "never holds secrets"),
        ([good, "--set", "endpoint=http://who:hunter2@127.0.0.1:1"], "never holds secrets"),
        (["s3://who:hunter2/more@bucket"], "never holds secrets"),
        (["https://127.0.0.1:1/files?sig=hunter2"], "never holds secrets"),
        ([good, "--set", "freshness=soon"], "freshness"),
        ([good, "--set", f"endpoint={node.url}"], "this Larder itself"),
        ([f"file://{node.fuse}/inside"], "Larder's own mount point"),
        ([f"file://{tmp_path}/missing"], "missing"),
    ]:
        said = refusal(node, "add", "lake", *arguments)
        assert why in said and "hunter2" not in said, said
    assert listed(node) == {}
    assert "no mount lake" in refusal(node, "remove", "lake")
    node.cli("mount", "add", "lake", good)
    assert "already exists" in refusal(node, "add", "lake", good)
    assert "no-such-bucket" in refusal(node, "set", "lake", "s3://no-such-bucket")
    assert read(node, "lake", "a") == b"a"
    node.stop()
    for file in (node.log, tmp_path / "access.log", node.state / "mounts"):
        assert "hunter2" not in file.read_text()


def test_a_reused_name_shows_nothing_of_the_previous_store(node, minio):
    old, new = filled(minio, both=b"old", only=b"1"), filled(minio, both=b"newer", fresh=b"2")

    def check(body, present, absent):
        assert (node.fuse / "lake/both").stat().st_size == len(body)
        assert node.s3.head_object(Bucket="lake", Key="both")["ContentLength"] == len(body)
        assert read(node, "lake", "both") == (node.fuse / "lake/both").read_bytes() == body
        keys = [it["Key"] for it in node.s3.list_objects_v2(Bucket="lake")["Contents"]]
        assert keys == sorted(os.listdir(node.fuse / "lake")) == ["both", present]
        assert (node.fuse / "lake" / present).exists() and not (node.fuse / "lake" / absent).exists()
        with pytest.raises(ClientError, match="NoSuchKey"):
            read(node, "lake", absent)

    node.cli("mount", "add", "lake", f"s3://{old}", "--set", "freshness=immutable")
    check(b"old", "only", "fresh")
    # An open file keeps its name in the kernel's cache.
    with open(node.fuse / "lake/both", "rb"):
        node.cli("mount", "set", "lake", f"s3://{new}")
        check(b"newer", "fresh", "only")
    node.cli("mount", "remove", "lake")
    node.stop()
    node.config += table("lake", f"s3://{old}", 'freshness = "immutable"')
    node.start()
    check(b"old", "only", "fresh")


def test_pending_uploads_never_reach_another_store(node, tmp_path):
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
    node.cli("mount", "add", "files", f"file://{tmp_path}/old", "--writable")
    file = os.open(node.fuse / "files/draft", os.O_WRONLY | os.O_CREAT)
    os.write(file, b"precious")
    upload = {"Bucket": "files", "Key": "parted"}
    upload["UploadId"] = node.s3.create_multipart_upload(**upload)["UploadId"]
    etag = node.s3.upload_part(**upload, PartNumber=1, Body=b"part")["ETag"]
    for change in (["remove", "files"], ["set", "files", f"file://{tmp_path}/new"], ["set", "files", "--unset", "writable"]):
        assert "/files/draft is being written" in refusal(node, *change)

    node.cli("mount", "set", "files", f"file://{tmp_path}/new", "--force")
    with pytest.raises(OSError):
        os.close(file)
    with pytest.raises(ClientError, match="NoSuchUpload"):
        node.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
    until(lambda: contents(node.state, "staging/**/draft") == [b"precious"])
    assert os.listdir(tmp_path / "new") == []


def test_saved_mounts_and_locations_of_format_1_are_read(larder_on, minio, tmp_path):
    (files := tmp_path / "files").mkdir()
    node = larder_on(minio, {"files": f"file://{files}"}, writable=["files"], fuse=tmp_path / "mnt")
    with tarfile.open(ROOT / "tests/system/formats/mounts-1.tar.gz") as archive:
        archive.extractall(node.state)
    [upload] = (node.state / "uploads").iterdir()
    upload.touch()  # or it has expired
    node.start()
    assert {name: it["origin"] for name, it in listed(node).items()} == {"files": "flag", "kept": "command"}
    assert listed(node)["kept"]["settings"] == {"freshness": "10m"}
    with pytest.raises(ClientError, match="another store"):
        node.s3.upload_part(Bucket="files", Key="parted", UploadId=upload.name, PartNumber=1, Body=b"")
    assert contents(node.state, "staging/**/draft") == [b"precious"]


def test_a_mount_with_an_unfinished_job_stays(node, minio, tmp_path):
    node.cli("mount", "add", "lake", f"s3://{filled(minio, large=os.urandom(8 << 20))}")
    node.cli("sync", "/lake", f"file://{tmp_path}/copy", "--bwlimit", "64KiB", "--detach")
    said = refusal(node, "remove", "lake")
    node.cli("jobs", "stop", said.split("larder jobs stop ")[1].split("`")[0])
    node.cli("mount", "remove", "lake")


def test_reads_go_on_while_all_sources_change_the_table(node, minio):
    bucket = filled(minio, a=b"a")
    node.cli("mount", "add", "lake", f"s3://{bucket}", "--writable")
    node.cli("snapshot", "create", "lake", "v1", "--no-keep")
    node.cli("mount", "add", "*", "s3://", "--writable")
    done = threading.Event()

    def keep_reading():
        while not done.is_set():
            assert read(node, "lake", "a") == read(node, bucket, "a") == b"a"
            assert (node.fuse / "lake@v1/a").read_bytes() == b"a"

    with ThreadPoolExecutor(4) as pool:
        reader = pool.submit(keep_reading)
        made = [pool.submit(node.s3.create_bucket, Bucket=f"{bucket}-{at}") for at in range(4)]
        made += [pool.submit(node.cli, "mount", "add", f"more{at}", f"s3://{bucket}") for at in range(4)]
        try:
            for at in range(4):
                node.cli("mount", "set", "lake", "--set", f"freshness={at + 1}s")
            [it.result() for it in made]
            node.cli("mount", "set", "*", "--set", "freshness=5s")
        finally:
            done.set()
        reader.result()
    assert {f"{start}{at}" for start in (f"{bucket}-", "more") for at in range(4)} <= set(buckets(node))
    assert listed(node)[bucket]["origin"] == "bucket"
    node.cli("mount", "remove", "*")
    node.cli("mount", "remove", "lake")
    assert buckets(node) == [f"more{at}" for at in range(4)]


def test_a_reload_applies_mounts_and_the_file_wins(larder_on, minio):
    one, two = (f"s3://{filled(minio, a=body)}" for body in (b"1", b"2"))
    node = larder_on(minio, {"flag": one}, config=table("first", one, 'freshness = "1h"') + table("gone", one))
    node.start()
    assert read(node, "first", "a") == b"1"
    assert "configuration file" in refusal(node, "set", "first", "--writable")
    assert "arguments of `larder up`" in refusal(node, "remove", "flag")
    node.cli("mount", "add", "both", one)

    minio.s3.put_object(Bucket=one.removeprefix("s3://"), Key="a", Body=b"3")
    tables = table("first", one, 'freshness = "always"') + table("both", two) + table("bad", "s3://no-such-bucket")
    (node.directory / "larder.toml").write_text(tables)
    node.process.send_signal(signal.SIGHUP)
    node.wait_for_log("mount bad")
    assert {name: it["origin"] for name, it in listed(node).items()} == {"both": "file", "first": "file", "flag": "flag"}
    assert (read(node, "first", "a"), read(node, "both", "a")) == (b"3", b"2")
    assert "file (overrides the cluster's)" in node.cli("mount", "list").stdout

    (node.directory / "larder.toml").write_text("# no mounts\n")
    node.process.send_signal(signal.SIGHUP)
    until(lambda: buckets(node) == ["both", "flag"])
    assert read(node, "both", "a") == b"3"


def test_changes_reach_every_node_and_one_that_was_down(cluster, minio):
    one, two = (f"s3://{filled(minio, a=body)}" for body in (b"1", b"22"))
    cluster.mounted = True
    first, second, third = (cluster.add() for _ in range(3))
    cluster.agree()
    first.cli("mount", "add", "lake", one, "--shared")
    second.cli("mount", "add", "gone", one, "--shared")
    for node in cluster.nodes:
        assert read(node, "lake", "a") == (node.fuse / "gone/a").read_bytes() == b"1"

    third.stop()
    address = third.config.split('"')[1]
    assert address in refusal(second, "set", "lake", two)
    assert address in refusal(first, "remove", "gone")
    assert read(first, "lake", "a") == (second.fuse / "lake/a").read_bytes() == b"22"
    third.start()
    assert os.listdir(third.fuse) == ["lake"] and read(third, "lake", "a") == b"22"
    cluster.agree()

    # Of two commands for one name only one succeeds; a command for another name is not affected.
    adds = [(first, "same", one), (second, "same", two), (third, "other", one)]
    with ThreadPoolExecutor(3) as pool:
        done = list(pool.map(lambda it: it[0].cli("mount", "add", *it[1:], check=False), adds))
    [winner] = [uri for (_, _, uri), it in zip(adds[:2], done[:2], strict=True) if it.returncode == 0]
    assert done[2].returncode == 0 and "not shared" in done[2].stderr
    for node in cluster.nodes:
        assert {name: it["uri"] for name, it in listed(node).items()} == {"lake": two, "other": one, "same": winner}


def test_each_node_tests_a_change_with_its_own_credentials(cluster, minio):
    uri = f"s3://{filled(minio, a=b'1')}"
    first = cluster.add()
    cluster.options["environment"] = {"AWS_SECRET_ACCESS_KEY": "another"}
    second = cluster.add()
    cluster.agree()
    address = second.config.split('"')[1]
    assert f"node {address}: mount lake" in refusal(first, "add", "lake", uri)
    assert listed(first) == listed(second) == {}


def test_a_joining_node_names_the_flag_that_shares_a_local_store(larder_on, minio):
    uri, address = f"s3://{filled(minio, a=b'1')}", f"127.0.0.1:{free_port()}"
    config = f'[cluster]\nlisten = "{address}"\n' + table("lake", uri)
    (first := larder_on(minio, {}, config=config)).start()
    joining = f'[cluster]\nlisten = "127.0.0.1:{free_port()}"\njoin = ["{address}"]\n'
    (second := larder_on(minio, {}, config=joining)).start()
    second.wait_for_log("--shared")
    (first.directory / "larder.toml").write_text(config + "shared = true\n")
    first.process.send_signal(signal.SIGHUP)
    until(lambda: buckets(second) == ["lake"])
    assert listed(second)["lake"]["origin"] == "cluster" and read(second, "lake", "a") == b"1"


def peer_config(address, *seeds):
    return f'[cluster]\nlisten = "{address}"\njoin = {json.dumps(seeds)}\n'


def test_a_cluster_on_loopback_shares_mounts_without_a_given_key(larder_on, minio):
    uri, address = f"s3://{filled(minio, a=b'1')}", f"127.0.0.1:{free_port()}"
    (first := larder_on(minio, {})).start()
    first.cli("mount", "add", "saved", uri, "--shared")
    first.stop()
    first.config = peer_config(address)
    first.start()
    (second := larder_on(minio, {}, config=peer_config(f"127.0.0.1:{free_port()}", address))).start()
    assert (buckets(first), buckets(second)) == (["saved"], ["saved"])


def test_nodes_that_join_without_mounts_wait_for_the_seed(larder_on, minio, tmp_path):
    (key := tmp_path / "key").write_text("0123456789abcdef" * 4)
    plain = f'key_file = "{key}"\ntls = false\n'
    seed, one, two = (f"127.0.0.1:{free_port()}" for _ in range(3))
    joiners = [larder_on(minio, {}, config=peer_config(own, other, seed) + plain).spawn() for own, other in [(one, two), (two, one)]]
    for node in joiners:
        node.wait_for_log("node is reachable")
    for address in (one, two):
        assert "has not received any mounts" in peer_port.post(address, key, "/v1/mount-change", "Informed")[1]
    assert not any(node.ready() for node in joiners)
    larder_on(minio, {}, config=peer_config(seed) + plain + table("lake", f"s3://{minio.bucket()}", "shared = true")).start()
    for node in joiners:
        until(node.ready)
        assert list(listed(node)) == ["lake"]


@FULL
def test_a_node_that_joins_without_mounts_fails_if_nobody_answers(larder_on, minio):
    node = larder_on(minio, {}, config=peer_config(*(f"127.0.0.1:{free_port()}" for _ in range(2)))).spawn()
    assert node.process.wait(120) > 0
    node.wait_for_log("reported the cluster's mounts within 60 s")


def test_a_rule_for_a_removed_mount_does_not_block_reloads(larder_on, minio):
    uri = f"s3://{minio.bucket()}"
    (node := larder_on(minio, {"lake": uri}, config="")).start()
    node.cli("mount", "add", "gone", uri)
    node.cli("mount", "remove", "gone")
    (node.directory / "larder.toml").write_text('[[rules]]\npath = "/gone"\ncache = false\n')
    node.cli("reload")
    node.cli("mount", "add", "gone", uri)
    assert "never cached" in node.cli("status", "--verbose").stdout


def test_a_first_configured_mount_leaves_the_mounts_of_the_cluster(cluster, minio):
    uri = f"s3://{minio.bucket()}"
    cluster.more = "writable = true"
    cluster.add({"lake": uri})
    cluster.more, cluster.mounted = "", True
    second = cluster.add()
    (second.directory / "larder.toml").write_text(second.config + table("own", uri))
    with open(second.fuse / "lake/draft", "wb", buffering=0) as file:
        # A child process would flush the file when it closes its copy of the descriptor.
        file.write(b"precious")
        second.process.send_signal(signal.SIGHUP)
        second.wait_for_log("reloaded")
        assert buckets(second) == ["lake", "own"]
    assert read(second, "own", "draft") == b"precious"


def test_a_reload_waits_for_uploads_on_the_nodes_that_adopt_the_mount(cluster, minio):
    old, new = minio.bucket(), minio.bucket()
    cluster.more = "writable = true"
    first = cluster.add({"lake": f"s3://{old}"})
    cluster.more, cluster.mounted = "", True
    second = cluster.add()
    cluster.agree()
    (first.directory / "larder.toml").write_text(first.config.replace(old, new))
    with open(second.fuse / "lake/draft", "wb", buffering=0) as file:
        file.write(b"precious")
        first.process.send_signal(signal.SIGHUP)
        first.wait_for_log("reloaded")
        first.wait_for_log("/lake/draft is being written")
    until(lambda: first.cli("reload", check=False).returncode == 0)
    assert minio.s3.get_object(Bucket=old, Key="draft")["Body"].read() == b"precious"
    until(lambda: listed(second)["lake"]["uri"] == f"s3://{new}")


def test_a_reload_keeps_a_location_if_the_new_one_does_not_respond(larder_on, minio):
    (node := larder_on(minio, {}, config=table("lake", f"s3://{filled(minio, a=b'1')}"))).start()
    (node.directory / "larder.toml").write_text(node.config + f'endpoint = "http://127.0.0.1:{free_port()}"\n')
    done = node.cli("reload", check=False)
    assert done.returncode == 1 and "does not respond" in done.stdout + done.stderr
    assert read(node, "lake", "a") == b"1"


def test_a_write_in_flight_fails_if_its_mount_moves(node, minio):
    node.cli("mount", "add", "lake", f"s3://{minio.bucket()}", "--writable")
    url = node.s3.generate_presigned_url("put_object", Params={"Bucket": "lake", "Key": "x"})
    connection = http.client.HTTPConnection(node.host, node.s3_port)
    connection.putrequest("PUT", url.removeprefix(node.url))
    connection.putheader("content-length", 64 << 20)
    connection.endheaders()
    # This exceeds the socket buffers, so Larder has begun the write when it returns.
    connection.send(bytes(48 << 20))
    node.cli("mount", "set", "lake", f"s3://{minio.bucket()}")
    connection.send(bytes(16 << 20))
    assert connection.getresponse().status == 503
    connection.close()


def test_nodes_agree_as_soon_as_a_command_ends(cluster, minio):
    first, _ = cluster.add(), cluster.add()
    cluster.agree()
    for verb in ("add", "set", "set"):
        first.cli("mount", verb, "lake", f"s3://{minio.bucket()}", "--shared")
        status = first.cli("status", "--json", check=False).stdout
        assert "different location" not in status and "no shared mount" not in status


def test_doctor_reports_a_mount_that_cannot_be_applied(node, tmp_path):
    (files := tmp_path / "files").mkdir()
    node.cli("mount", "add", "files", f"file://{files}")
    node.stop()
    node.fuse = files
    node.start()
    until(lambda: listed(node)["files"].get("problem"))
    done = node.cli("doctor", check=False)
    assert done.returncode == 1 and "files: its definition is not in effect" in done.stdout


def test_adding_a_writable_mount_warns_if_the_store_denies_writes(node, minio):
    bucket = minio.bucket()
    may_read = {"Effect": "Allow", "Principal": "*", "Action": ["s3:GetObject", "s3:ListBucket"],
                "Resource": [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"]}
    minio.s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [may_read]}))
    adding = [f"s3://{bucket}", "--writable"]
    assert "denied a test write" in node.cli("mount", "add", "public", *adding, "--set", "anonymous=true").stderr
    node.cli("mount", "add", "public2", *adding, "--set", "anonymous=true")
    assert node.cli("doctor", check=False).stdout.count("writes or deletes will fail") == 2
    assert "denied" not in node.cli("mount", "add", "own", *adding).stderr


@pytest.mark.parametrize("changed_by", ["command", "file"])
def test_a_restart_binds_no_file_to_another_store(node, minio, changed_by):
    body = os.urandom(100_000)
    old, new = filled(minio, same=body, both=b"old", only=b"1"), filled(minio, same=body, both=b"newer")
    immutable, config = 'freshness = "immutable"', node.directory / "larder.toml"
    if changed_by == "command":
        node.cli("mount", "add", "lake", f"s3://{old}", "--set", "freshness=immutable")
    else:
        config.write_text(table("lake", f"s3://{old}", immutable))
        node.cli("reload")
    assert (node.fuse / "lake/only").exists()
    with open(node.fuse / "lake/same", "rb") as same, open(node.fuse / "lake/both", "rb"):
        if changed_by == "command":
            node.cli("mount", "set", "lake", f"s3://{new}")
        else:
            config.write_text(table("lake", f"s3://{new}", immutable))
        assert "the mount was kept" in node.cli("restart").stdout
        # The kernel may have had the file's pages since the open.
        os.posix_fadvise(same.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        with pytest.raises(OSError, match="Stale"):
            os.pread(same.fileno(), 10, 0)
        assert (node.fuse / "lake/both").stat().st_size == 5 and not (node.fuse / "lake/only").exists()
        assert (node.fuse / "lake/same").read_bytes() == body
