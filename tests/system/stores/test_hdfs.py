# SPDX-License-Identifier: Apache-2.0
"""HDFS with two NameNodes, by its own protocol and by WebHDFS."""

import subprocess

import pytest
from support.harness import FULL, clean_environment
from support.hdfs import hdfs
from support.named_keys import code, get
from support.stores import conforms, mount, refusal, serving

pytestmark = FULL


@pytest.mark.timeout(600)
def test_both_protocols_conform(tmp_path):
    with hdfs(tmp_path) as (environment, web, _):
        for uri, more in [("hdfs://both/lake", {"trust_times": True}), ("webhdfs://both/web", {"endpoint": ",".join(web[::-1])})]:
            conforms(uri, environment, **more)


def test_open_files_snapshots_and_a_namenode_that_dies(make_larder, bucket, stored, tmp_path):
    with hdfs(tmp_path) as (environment, web, order):
        make = lambda config: make_larder({"s3": f"s3://{bucket}"}, writable=["s3"], config=config, environment=environment)
        larder = make(mount("hdfs://both/kept", trust_times=True, freshness="always", writable=True)
                      + mount("hdfs://both/kept", "summed", writable=True, endpoint=",".join(web)))
        larder.start()
        order("begin")
        assert "is being written" in larder.cli("cat", "/lake/f", check=False).stderr
        order("close")
        assert get(larder.s3, "f") == b"half and half"
        order("snapshot")
        (standby := make(mount(f"webhdfs://{web[1][7:]}/kept"))).start()
        assert "in standby" in standby.cli("cat", "/lake/f", check=False).stderr
        assert "/none does not exist" in refusal(make(mount("hdfs://both/none", trust_times=True)))
        assert ".snapshot/v/" in larder.cli("snapshot", "create", "summed", "v").stdout
        order("fail")
        assert code(larder.s3.put_object, Bucket="lake", Key="f", Body=b"new") == "ok"
        larder.cli("sync", "/summed", "/s3")
        larder.cli("verify", "/summed", "/s3")
        assert stored() == {"f": b"new"} and larder.cli("cat", "/summed@v/f").stdout == "half and half"
        (old := make(mount("hdfs://both/kept/.snapshot/s", trust_times=True))).start()
        assert get(old.s3, "f") == b"half and half" and "the mount is immutable" in old.cli("explain", "/lake/f").stdout


def test_kerberos_by_keytab_and_by_ticket_with_encryption(make_larder, tmp_path):
    with hdfs(tmp_path, "kerberos") as (environment, _, _):
        environment.update(KRB5_CONFIG=next(tmp_path.glob("*/krb5.conf")), KRB5CCNAME=tmp_path / "ticket")
        make = lambda **more: make_larder({}, config=mount("hdfs://both/lake", trust_times=True, **more), environment=environment)
        assert "run kinit" in refusal(make())
        (writer := make(writable=True, profile="hdfs/localhost@EXAMPLE.COM", credentials_file=tmp_path / "keytab")).start()
        writer.s3.put_object(Bucket="lake", Key="f", Body=b"secret" * 99_999)
        subprocess.run(["kinit", "-kt", tmp_path / "keytab", "hdfs/localhost"], env=clean_environment() | environment, check=True)
        (reader := make()).start()
        assert get(reader.s3, "f") == b"secret" * 99_999


def test_checksums_of_a_gateway_spare_the_reading(make_larder):
    def answer(request):
        place = request.path.split("/")[3][0]
        file = {"pathSuffix": "f", "type": "FILE", "length": 2 << 20, "modificationTime": ord(place), "permission": "644"}
        return 200, {}, {
            "GETFILESTATUS": {"FileStatus": file},
            "GETFILECHECKSUM": {"FileChecksum": {"algorithm": "COMPOSITE-CRC32C", "bytes": f"{place == 'c':08x}"}},
            "LISTSTATUS_BATCH": {"DirectoryListing": {"partialListing": {"FileStatuses": {"FileStatus": [file]}}, "remainingEntries": 0}},
            "OPEN": place.encode() * (2 << 20),
        }[request.path.split("op=")[1].split("&")[0]]

    with serving(answer) as url:
        (larder := make_larder({it * 3: f"webhdfs://{url[7:]}/{it}" for it in "abc"})).start()
        assert [larder.cli("verify", "/aaa", it, check=False).returncode for it in ("/bbb", "/ccc")] == [0, 1]


def test_a_file_is_no_mount_and_a_failing_gateway_ends_no_start(make_larder):
    file = {"pathSuffix": "", "type": "FILE", "length": 1, "modificationTime": 1, "permission": "644"}
    listing = {"DirectoryListing": {"partialListing": {"FileStatuses": {"FileStatus": [file]}}, "remainingEntries": 0}}
    trouble = [(500, {}, b"<html>")]
    with serving(lambda _: trouble.pop() if trouble else (200, {}, listing)) as url:
        assert "/f is a file; mount its parent directory" in refusal(make_larder({"lake": f"webhdfs://{url[7:]}/f"}))
