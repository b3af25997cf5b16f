# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""What `status` and `doctor` say that a mount has is what it does."""

import json

import pytest
from support.harness import KERNEL
from support.hosts import host, make_host  # noqa: F401
from support.units import service, with_rights_of

UNIT = service("larder-mount")
USER, SERVICE_USER = 1000, 4320
OLD_KERNEL = {"passthrough", "crash recovery"}
AS_THE_UNIT = " ".join(with_rights_of(UNIT, SERVICE_USER))
AFTER_THE_UNIT = UNIT["ExecStartPost"].lstrip("-+").replace("$$", "\\$")

pytestmark = pytest.mark.skipif(KERNEL < (6, 18), reason="compares with a kernel that has all features")


@pytest.mark.parametrize(("prefix", "cache", "afterwards", "missing"), [
    ("", "cache", "true", set()),
    ("", "/run/cache", "true", set()),
    ("setarch --uname-2.6", "cache", "true", OLD_KERNEL),
    (AS_THE_UNIT, "cache", "true", {"read-ahead"}),
    (AS_THE_UNIT, "cache", AFTER_THE_UNIT, set()),
    (" ".join(with_rights_of(UNIT, SERVICE_USER, without="CAP_SYS_PTRACE")), "cache", AFTER_THE_UNIT, {"passthrough", "name cache"}),
    (" ".join(with_rights_of(UNIT, SERVICE_USER, without="CAP_DAC_READ_SEARCH")), "cache", AFTER_THE_UNIT, {"passthrough", "name cache"}),
], ids=["root", "own cache disk", "old kernel", "the unit's rights", "the unit", "no tracing", "no reading"])
def test_the_reported_features_are_those_in_effect(host, origin, bucket, prefix, cache, afterwards, missing):
    origin.s3.put_object(Bucket=bucket, Key="file", Body=bytes(4 << 20))
    host.run(f"mkdir -p /mnt/larder /run/cache; chown {SERVICE_USER} . /mnt/larder /run/cache; chmod 755 .")
    host.environment["LARDER_STATE"] = str(host.home / "state")
    flags = f"--mount lake=s3://{bucket} --writable lake --fuse /mnt/larder --allow-other --cache {cache}:64MiB"
    host.run(f"{prefix} larder up --detach --s3 127.0.0.1:0 --http 127.0.0.1:0 {flags}; {afterwards}; larder load /lake")
    doctor, status = host.run("larder doctor"), json.loads(host.run("larder status --json"))
    assert {it["name"] for it in status["fuse_features"] if it["missing"]} == missing
    for name in missing:
        assert f"no {name} (" in doctor and name in host.run("larder status")

    def metric(*words):
        (address,) = [it["address"] for it in status["faces"] if it["face"] == "http"]
        lines = host.run(f"curl -s {address}/metrics").splitlines()
        return sum(float(it.split()[-1]) for it in lines if it.startswith("larder_") and all(word in it for word in words))

    host.run("for _ in $(seq 30); do cat /mnt/larder/lake/file >/dev/null; sleep 0.05; done", USER)
    assert (metric("passthrough", "bytes") == 0) == ("passthrough" in missing)
    before = metric("face_requests_total", '"lookup"')
    host.run("stat $(yes /mnt/larder/lake/file | head -n 200)", USER)
    assert (metric("face_requests_total", '"lookup"') - before >= 200) == ("name cache" in missing)
    read_ahead = host.run("cat /sys/class/bdi/$(mountpoint -d /mnt/larder)/read_ahead_kb")
    assert (int(read_ahead) < 4096) == ("read-ahead" in missing)


def test_root_in_a_user_namespace_is_not_promised_passthrough(host):
    said = host.attempt("mkdir mnt; unshare --map-root-user --mount larder doctor --fuse mnt", 65534).stdout
    assert "no passthrough" in said and "root on the host" in said


def test_the_unit_reads_no_file_that_its_user_may_not(host):
    host.run(f"mkdir /mnt/larder /run/files; echo x >/run/files/secret; chmod 600 /run/files/secret; chown {SERVICE_USER} . /mnt/larder")
    host.environment["LARDER_STATE"] = str(host.home / "state")
    flags = "--s3 127.0.0.1:0 --http 127.0.0.1:0 --mount files=file:///run/files --writable files --fuse /mnt/larder --allow-other"
    host.run(f"{AS_THE_UNIT} larder up --detach {flags}")
    for step in ["true", "larder restart"]:
        host.run(step)
        for command in ["cat /mnt/larder/files/secret", "larder cat /files/secret"]:
            assert "denied" in host.attempt(command).stderr
        effective = host.run(f"grep -h CapEff /proc/{host.servers()[0]}/task/*/status | sort -u")
        assert int(effective.split()[1], 16) & 1 << 2 == 0 and len(effective.splitlines()) == 1
