# SPDX-License-Identifier: Apache-2.0
"""Follows `docs/alluxio.md` with the real Alluxio. The same programs see the same before the move, after it, and
after a rollback."""

import contextlib
import subprocess
from xml.etree import ElementTree

import pytest
from support.alluxio import MASTER_PORT, PROXY_PORT, Alluxio, only_loopback
from support.hadoop import QUICK_JVM, java
from support.harness import BINARIES, FULL, Larder, clean_environment, s3_client, until
from support.servers import Minio

# Each command of Alluxio starts a JVM.
pytestmark = [FULL, pytest.mark.timeout(900)]

MASTER = f"alluxio://127.0.0.1:{MASTER_PORT}"
# Alluxio's proxy and Larder each create a directory for themselves.
OWN = (".alluxio_s3_api_metadata", ".snapshots-of-larder")
FIND = f"find . -mindepth 1 -name {OWN[0]} -prune -o -name {OWN[1]} -prune -o"
# Alluxio completes a file only after its `close` has returned. The script renames nothing, because
# a restarted master fails at that in an inner mount.
SCRIPT = f"""
{FIND} -printf '%p %y %m %u:%g\\n' | sort
{FIND} -type f -print0 | sort -z | xargs -0 sha256sum
./bin/run
setpriv --reuid nobody --regid nogroup --clear-groups cat a data/secret data/logs/old 2>&1
echo new > data/logs/new; until grep -qs new data/logs/new; do sleep 1; done
cat data/logs/new && rm data/logs/new
(echo x > ref/x) 2>/dev/null || echo refused
"""
FILES = {"a": 0o644, "bin/run": 0o755, "data/secret": 0o600, "data/logs/2027/01": 0o640, "My_Data/é x": 0o644}


def is_a_users(path):
    return not any(it in path for it in OWN)


def observe(top, s3, hadoop_fs):
    shell = subprocess.run(["sh", "-c", SCRIPT], cwd=top, capture_output=True, text=True, timeout=120, check=False)
    s3.put_object(Bucket="data", Key="logs/put", Body=b"put")
    written = (top / "data/logs/put").read_text()
    s3.delete_object(Bucket="data", Key="logs/put")
    buckets = sorted(it["Name"] for it in s3.list_buckets()["Buckets"] if it["Name"] not in OWN)
    keys = [(name, it["Key"]) for name in buckets for it in s3.list_objects_v2(Bucket=name).get("Contents", [])]
    objects = {it: s3.get_object(Bucket=it[0], Key=it[1])["Body"].read() for it in keys if is_a_users(it[1]) and not it[1].endswith("/")}
    paths = sorted(it for it in hadoop_fs("-ls", "-R", "-C", f"{MASTER}/").splitlines() if is_a_users(it))
    return shell.stdout.splitlines(), shell.stderr, written, buckets, objects, paths, hadoop_fs("-cat", f"{MASTER}/data/*/2027/*")


def assert_same(observed, expected):
    for one, other in zip(observed, expected, strict=True):
        assert one == other, set(one) ^ set(other)


def fill(alluxio, logs, ref):
    alluxio.fs("mkdir", "/data"), alluxio.fs("mount", "/data/logs", f"s3://{logs}/"), alluxio.fs("mount", "--readonly", "/ref", f"s3://{ref}/")
    alluxio.fs("chmod", "755", "/data/logs"), alluxio.fs("mkdir", "/empty/inside")
    for name, mode in FILES.items():
        (file := alluxio.fuse / name).parent.mkdir(exist_ok=True)
        file.write_text(f"#!/bin/sh\necho {name}\n"), file.chmod(mode)
    alluxio.fs("chown", "daemon:daemon", "/data/secret"), alluxio.fs("pin", "/data/logs/2027")
    alluxio.fsadmin("pathConf", "add", "--property", "alluxio.user.file.metadata.sync.interval=0", "/bin")


def test_a_migration_and_its_rollback_change_no_path(tmp_path):
    def larder(*words):
        return subprocess.run([BINARIES / "larder", *words], cwd=tmp_path, env=clean_environment(), check=True)

    def shell_of(command):
        def hadoop_fs(*words):
            whole = [*command, *QUICK_JVM, "org.apache.hadoop.fs.FsShell", *words]
            environment = {**clean_environment(), "LC_ALL": "C.UTF-8"}
            return subprocess.run(whole, env=environment, stdout=subprocess.PIPE, text=True, timeout=120, check=True).stdout

        return hadoop_fs

    for name in ("store", "mnt", "node"):
        (tmp_path / name).mkdir()
    with only_loopback(), contextlib.ExitStack() as stack:
        stack.callback((store := Minio(tmp_path / "store")).stop)
        root, logs, ref = store.bucket(), store.bucket(), store.bucket()
        store.s3.put_object(Bucket=logs, Key="old", Body=b"old\n"), store.s3.put_object(Bucket=ref, Key="r", Body=b"r\n")
        stack.callback((alluxio := Alluxio(tmp_path / "alluxio", store, root, tmp_path / "mnt")).stop)
        alluxio.start()
        fill(alluxio, logs, ref)
        proxy = s3_client(f"http://127.0.0.1:{PROXY_PORT}/api/v1/s3", "root", "unused", request_checksum_calculation="when_required")
        with_alluxio = lambda: observe(alluxio.fuse, proxy, shell_of(alluxio.java))
        before = with_alluxio()
        assert {"./data/secret f 600 daemon:daemon", "./empty/inside d 755 root:root", "cat: data/secret: Permission denied"} <= set(before[0])

        path_conf = "".join(f"{it}\n{alluxio.fsadmin('pathConf', 'show', it)}" for it in alluxio.fsadmin("pathConf", "list").split())
        saved = {"mounts": alluxio.fs("mount"), "listing": alluxio.fs("ls", "-R", "/"), "pinned": alluxio.fs("ls", "-R", "-p", "/"), "path-conf": path_conf}
        for name, text in saved.items():
            (tmp_path / name).write_text(text)
        alluxio.stop()
        larder("config", "import-alluxio", alluxio.site, "--mounts", "mounts", "--output", "conf")
        node = Larder(tmp_path / "node", {}, {"LARDER_CONFIG": tmp_path / "conf/larder.toml"})
        stack.callback(node.stop)
        journal = ["import-journal", tmp_path / "listing", "--pinned", tmp_path / "pinned", "--path-conf", tmp_path / "path-conf"]
        config = (file := tmp_path / "conf/larder.toml").read_text()
        file.write_text(config.replace('name = "ref"\n', 'name = "ref"\nwritable = true\n'))
        node.start(), node.cli(*journal, "--apply"), file.write_text(config), node.cli("reload")
        assert "/bin: freshness always" in node.cli("explain", "/bin/run").stdout
        until(lambda: "/data/logs/2027" in node.cli("pins").stdout)
        site = {it.findtext("name"): it.findtext("value") for it in ElementTree.parse(tmp_path / "conf/larder-site.xml").getroot()}
        site |= {"fs.larder.endpoint": node.url, "fs.larder.credentials.file": node.state / "credentials"}
        assert_same(observe(alluxio.fuse, node.s3, shell_of(java(tmp_path, site))), before)

        node.stop(), alluxio.start()
        alluxio.fs("ls", "-R", "-Dalluxio.user.file.metadata.sync.interval=0", "/")
        alluxio.fs("chmod", "-R", "755", "/empty")
        assert_same(with_alluxio(), before)
