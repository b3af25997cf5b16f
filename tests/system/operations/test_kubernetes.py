# SPDX-License-Identifier: Apache-2.0
"""The chart and the image on a real kubelet. The tests share one release, and the last ones take it apart.

LARDER_TEST_IMAGE may name a ready archive of the image.
"""

import hashlib
import json
import os
import random
import re
import shutil
import subprocess
import xml.etree.ElementTree

import pytest
from support.harness import FULL, ROOT, s3_client
from support.kubernetes_cluster import STORE, Kubernetes, resource, restarts
from support.named_keys import allow, get
from support.releases import image, static_build  # noqa: F401
from support.stores import mount

pytestmark = [FULL, pytest.mark.timeout(1500), pytest.mark.skipif(os.geteuid() != 0, reason="the cluster needs root")]

CHART = ROOT / "packaging/helm"
WHOLE = {"server": 3, "mount": 1, "csi": 1}
# The example of docs/kubernetes.md.
ISSUER = """
[[issuer]]
url = "https://kubernetes.default.svc.cluster.local"
audience = "larder"
jwks_url = "https://kubernetes.default.svc.cluster.local/openid/v1/jwks"
ca_file = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt"
token_file = "/var/run/secrets/kubernetes.io/serviceaccount/token"
subjects = { "system:serviceaccount:default:ana" = "ana", "system:serviceaccount:default:bob" = "bob" }
"""
SMALL = {"cacheSize": "1Gi", "resources": {"requests": {"cpu": "10m", "memory": "64Mi"}}}
VALUES = {
    "image": {"repository": "localhost/larder", "pullPolicy": "Never"}, "existingSecret": "larder",
    "config": mount("s3://origin", writable=True, shared=True) + ISSUER, "env": [{"name": k, "value": v} for k, v in STORE.items()],
    "server": SMALL, "mount": {**SMALL, "cacheOnly": True},
    "csi": {"enabled": True, "storageClass": {"path": "/lake/ana/volumes"}, "provisioner": {"image": "localhost/csi-provisioner:1"}},
    "ingress": {"enabled": True, "s3Host": "s3.example"}, "networkPolicy": {"enabled": True},
}

# Keeps its working directory, a file for reading and a file for writing open throughout. Each round
# also looks up, lists, reads and writes afresh. Any error ends it.
VERIFIER = """cd /data/verified; exec 3<blocks 4>journal; round=0; set -o pipefail
until [ -e /tmp/stop ]; do
    [ "$(dd bs=8192 count=1 status=none <&3 | uniq)" = "$(printf %07d $round)" ]
    sha256sum -cs /data/verified/sums
    echo $round >&4; echo $round >new-$round; [ "$(cat new-$round)" = $round ]
    [ "$(ls | grep ^new-)" = new-$round ]; rm new-$round
    round=$((round + 1)); echo $round; sleep 0.3
done
exec 4>&-; sync journal"""


def inline(path, **more):
    return {"csi": {"driver": "csi.larder.io", "volumeAttributes": {"path": path}, **more}}


def persistent_volume(name, mode, **more):
    return resource("PersistentVolume", name, spec={"capacity": {"storage": "100Gi"}, "accessModes": [mode], **more})


def helm(cluster, *arguments, values=None):
    return cluster.run("helm", *arguments, "-f", "-", given=json.dumps(values or {}))


def larder(cluster, *arguments, pod="larder-0", given=""):
    return cluster.kubectl("exec", "-i", pod, "--", "larder", *arguments, given=given)


def add_key(cluster, name, *statements):
    policy = json.dumps({"Version": "2012-10-17", "Statement": statements})
    return json.loads(larder(cluster, "--json", "keys", "add", name, "--policy", "/dev/stdin", given=policy))


def states(cluster, pod):
    return [it["state"] for it in json.loads(larder(cluster, "--json", "status", pod=pod))["workers"][0]["nodes"][1:]]


def put(cluster, key, body):
    cluster.s3.put_object(Bucket="origin", Key=key, Body=body)


def stored(cluster, key):
    return cluster.s3.get_object(Bucket="origin", Key=key)["Body"].read()


def refusal(cluster, pod, pattern):
    cluster.until(lambda: re.search(pattern, cluster.events(pod, "FailedMount")))
    assert cluster.get("pod", pod)["status"]["phase"] == "Pending"


def fill_store(cluster):
    """Runs before Larder does, whose cached listings would hide new files for a minute."""
    cluster.s3.create_bucket(Bucket="origin")
    cluster.s3.put_bucket_versioning(Bucket="origin", VersioningConfiguration={"Status": "Enabled"})
    for name in ("ana", "bob"):
        put(cluster, f"{name}/hello", f"for {name}".encode())
    put(cluster, "ana/checkpoint", b"complete")
    content = random.randbytes(300_000)
    put(cluster, "ana/verified/blocks", b"".join(b"%07d\n" % it * 1024 for it in range(6000)))
    put(cluster, "ana/verified/file", content)
    put(cluster, "ana/verified/sums", f"{hashlib.sha256(content).hexdigest()}  /data/verified/file\n")


def install(cluster, archive):
    cluster.run("ctr", "-n", "k8s.io", "images", "import", archive)
    cluster.import_program("csi-provisioner")
    fill_store(cluster)
    # Like a pool of GPU machines: a DaemonSet that does not tolerate this gets no pod.
    cluster.kubectl("taint", "node", "node1", "gpu=true:NoSchedule")
    here = {"required": {"nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["node1"]}]}]}}
    disks = [f"/var/lib/disk-{it}" for it in range(3)]
    cluster.run("mkdir", *disks)
    cluster.apply(resource("Secret", "larder", stringData={"cluster-key": os.urandom(32).hex()}),
                  *(resource("ServiceAccount", it) for it in ("ana", "bob", "stranger")),
                  *(persistent_volume(it[9:], "ReadWriteOnce", local={"path": it}, nodeAffinity=here) for it in disks))
    helm(cluster, "install", "larder", CHART, values=VALUES)
    cluster.until(lambda: cluster.pods("mount") and cluster.pods("csi"))
    cluster.kubectl("taint", "node", "node1", "gpu-")
    cluster.settle(**WHOLE)
    cluster.until(lambda: states(cluster, "larder-0") == ["ok"] * 3)
    for name in ("ana", "bob"):
        listing = allow("s3:ListBucket", "lake", Condition={"StringLike": {"s3:prefix": f"{name}/*"}})
        add_key(cluster, name, allow("s3:*", f"lake/{name}/*"), listing)


@pytest.fixture(scope="module")
def release(request, tmp_path_factory):
    archive = os.environ.get("LARDER_TEST_IMAGE") or request.getfixturevalue("image")
    cluster = Kubernetes(tmp_path_factory.mktemp("k8s"))
    with cluster.running():
        install(cluster, archive)
        yield cluster
    shutil.rmtree(cluster.directory / "lib")


@pytest.fixture
def cluster(release):
    yield release
    # The kubelet removes the logs of deleted pods, so grep may miss some files.
    assert release.attempt("grep", "-rs", "panicked", "/var/log/pods").stdout == ""
    release.kubectl("delete", "pods", "-l", "!app.kubernetes.io/name", "--wait=false")


def test_three_servers_find_each_other_and_serve_through_the_service(cluster):
    servers = [it["metadata"]["name"] for it in cluster.pods("server")]
    assert len(servers) == 3
    for pod in servers:
        cluster.until(lambda: states(cluster, pod) == ["ok"] * 3)  # noqa: B023
    key = add_key(cluster, "app", allow("s3:*"))
    pair = key["access_key_id"], key["secret_access_key"]
    address, content = cluster.get("service", "larder")["spec"]["clusterIP"], random.randbytes(20 << 20)
    s3_client(f"http://{address}:9710", *pair).put_object(Bucket="lake", Key="served", Body=content)
    assert stored(cluster, "served") == content
    for pod in cluster.pods("server"):
        assert get(s3_client(f"http://{pod['status']['podIP']}:9710", *pair), "served") == content
    url = s3_client("http://larder:9710", *pair).generate_presigned_url("get_object", {"Bucket": "lake", "Key": "served"})
    cluster.start_pod("client", "stranger")
    cluster.await_pod("client")
    assert cluster.shell("client", f"wget -qO- '{url}' | sha256sum").split()[0] == hashlib.sha256(content).hexdigest()


def test_a_pod_reads_and_writes_through_a_volume(cluster):
    cluster.start_pod("writer", "ana", data=inline("/lake/ana"), fixed=inline("/lake/ana", readOnly=True))
    cluster.await_pod("writer")
    assert cluster.shell("writer", "cat /data/hello") == "for ana"
    assert cluster.shell("writer", "cd /data; mkdir out; seq 100000 >out/a; mv out/a out/b; sync out/b; ls /fixed/out") == "b\n"
    assert stored(cluster, "ana/out/b").split() == [b"%d" % it for it in range(1, 100_001)]
    assert cluster.shell("writer", "touch /fixed/new; rm -f /fixed/hello").count("Read-only file system") == 2
    uid = cluster.get("pod", "writer")["metadata"]["uid"]
    assert sum(uid in it for it in cluster.mounts()) == 2
    cluster.kubectl("delete", "pod", "writer")
    assert not any(uid in it for it in cluster.mounts())
    assert stored(cluster, "ana/hello") == b"for ana"


def test_an_evicted_writer_leaves_the_stored_file_alone(cluster):
    cluster.start_pod("evicted", "ana", "(printf partial; sleep inf) | tee /data/checkpoint", data=inline("/lake/ana"))
    cluster.start_pod("successor", "ana", data=inline("/lake/ana"))
    cluster.await_pod("evicted")
    cluster.await_pod("successor")
    cluster.until(lambda: cluster.shell("successor", "cat /data/checkpoint") == "partial")
    cluster.kubectl("delete", "pod", "evicted")
    cluster.until(lambda: cluster.shell("successor", "cat /data/checkpoint") == "complete")
    assert stored(cluster, "ana/checkpoint") == b"complete"


def test_static_volumes_are_writable_or_read_only(cluster):
    kinds = {"shared": ("ReadWriteMany", []), "mode": ("ReadOnlyMany", []), "option": ("ReadWriteMany", ["ro"])}
    for name, (mode, options) in kinds.items():
        claim = {"accessModes": [mode], "storageClassName": "", "volumeName": name, "resources": {"requests": {"storage": "1Gi"}}}
        cluster.apply(persistent_volume(name, mode, mountOptions=options, **inline("/lake/ana", volumeHandle=name)),
                      resource("PersistentVolumeClaim", name, spec=claim))
    claims = {it: {"persistentVolumeClaim": {"claimName": it}} for it in kinds}
    cluster.start_pod("static", "ana", mounts=({"name": "shared", "mountPath": "/bound", "readOnly": True},), **claims)
    cluster.start_pod("modest", "ana", data={"persistentVolumeClaim": {"claimName": "shared", "readOnly": True}})
    cluster.await_pod("modest")
    assert "Read-only file system" in cluster.shell("modest", "touch /data/new")
    cluster.await_pod("static")
    assert cluster.shell("static", "echo a >/shared/static; cat /mode/static /option/static") == "a\na\n"
    assert cluster.shell("static", "touch /mode/new /option/new /bound/new").count("Read-only file system") == 3
    # Rights belong to the pod, not to the claim.
    cluster.start_pod("borrower", "bob", shared=claims["shared"])
    refusal(cluster, "borrower", "PermissionDenied")


def test_a_volume_that_would_only_seem_read_only_is_refused(cluster):
    def created(modes, options=(), **csi):
        volume = persistent_volume("seeming", "", accessModes=modes, mountOptions=options, **inline("/lake/ana", volumeHandle="a", **csi))
        done = cluster.attempt("kubectl", "create", "--dry-run=server", "-f", "-", given=json.dumps(volume))
        assert done.returncode == 0 or "add mountOptions [ro]" in done.stderr, done.stderr
        return done.returncode == 0

    one, both = ["ReadWriteMany"], ["ReadWriteMany", "ReadOnlyMany"]
    assert not created(one, readOnly=True) and not created(both) and not created(both, ["noexec"])
    assert created(one, ["noatime,ro"], readOnly=True) and created(both, ["ro"]) and created(both[::-1], readOnly=True)
    assert created(one, readOnly=False) and created(both, driver="another.test")


def test_a_snapshot_is_a_volume(cluster):
    put(cluster, "ana/versioned", b"old")
    larder(cluster, "snapshot", "create", "lake", "v1", "--no-keep")
    put(cluster, "ana/versioned", b"new")
    cluster.start_pod("historian", "ana", data=inline("/lake@v1/ana"))
    cluster.await_pod("historian")
    assert cluster.shell("historian", "cat /data/versioned") == "old"
    assert "Read-only file system" in cluster.shell("historian", "touch /data/new")


def test_two_service_accounts_cannot_reach_each_others_paths(cluster):
    """All pods have the same uid, and each file has been read on this node before."""
    pairs = [("ana", "bob"), ("bob", "ana")]
    for own, other in pairs:
        cluster.start_pod(own, own, data=inline(f"/lake/{own}"))
        cluster.start_pod(f"{own}-at-{other}", own, data=inline(f"/lake/{other}"))
    cluster.start_pod("impostor", "bob", data=inline("", volumeAttributes={"path": "/lake/ana", "key": "ana"}))
    for own, _ in pairs:
        cluster.await_pod(own)
        assert cluster.shell(own, "cat /data/hello") == f"for {own}"
    for own, other in pairs:
        assert "No such file" in cluster.shell(own, f"cat /data/../{other}/hello")
        assert f"for {other}" not in cluster.shell(own, f"ln -s ../{other}/hello /data/link; cat /data/link; rm /data/link")
        refusal(cluster, f"{own}-at-{other}", "PermissionDenied")
    refusal(cluster, "impostor", "PermissionDenied")


def test_a_wrong_path_and_a_missing_key_are_events_with_a_remedy(cluster):
    cluster.start_pod("typo", "ana", data=inline("/lake/ana/helo"))
    cluster.start_pod("pathless", "ana", data=inline("", volumeAttributes={}))
    cluster.start_pod("keyless", "stranger", data=inline("/lake/ana"))
    refusal(cluster, "typo", "NotFound.*/lake/ana/helo.*; ")
    refusal(cluster, "pathless", "InvalidArgument.*set the volume attribute path")
    refusal(cluster, "keyless", "PermissionDenied.*system:serviceaccount:default:stranger.*; .*subjects")
    cluster.start_pod("creator", "ana", data=inline("", volumeAttributes={"path": "/lake/ana/helo", "create": "true"}))
    cluster.await_pod("creator")
    assert cluster.shell("creator", "echo a >/data/a; sync /data/a") == ""
    cluster.await_pod("typo")


@pytest.mark.skipif(not shutil.which("csi-sanity"), reason="csi-sanity is missing")
def test_csi_sanity_accepts_the_services(cluster):
    report, parameters, place = cluster.directory / "sanity.xml", cluster.directory / "sanity.yaml", "/var/lib/kubelet"
    parameters.write_text(json.dumps({"path": "/lake/sanity", "csi.storage.k8s.io/pvc/namespace": "default"}))
    (socket,) = cluster.run("find", f"{place}/plugins_registry", "-type", "s").split()
    publishing = "Node Service should (work|be idempotent)|should remove target path|does not exist on the specified path"
    cluster.run("csi-sanity", f"--csi.endpoint={socket}", f"--csi.mountdir={place}/sanity", f"--csi.stagingdir={place}/sanity-staging",
                f"--csi.testvolumeparameters={parameters}", f"--ginkgo.skip={publishing}", f"--ginkgo.junit-report={report}",
                "--ginkgo.no-color")
    assert [it.get("status") for it in xml.etree.ElementTree.parse(report).iter("testcase")].count("passed") >= 25


def test_a_claim_is_all_that_a_user_writes(cluster):
    def keys():
        return [it["Key"] for it in cluster.s3.list_objects_v2(Bucket="origin", Prefix="ana/volumes/").get("Contents", [])]

    size = {"requests": {"storage": "1Gi"}}
    cluster.apply(resource("PersistentVolumeClaim", "scratch",
                           spec={"storageClassName": "larder", "accessModes": ["ReadWriteMany"], "resources": size}))
    directory = "ana/volumes/default/pvc-" + cluster.get("pvc", "scratch")["metadata"]["uid"]
    cluster.until(lambda: f"{directory}/" in keys())
    cluster.start_pod("claimant", "ana", data={"persistentVolumeClaim": {"claimName": "scratch"}})
    cluster.await_pod("claimant")
    assert cluster.shell("claimant", "mkdir /data/a && echo b >/data/a/b") == ""
    assert stored(cluster, f"{directory}/a/b") == b"b\n"
    cluster.kubectl("delete", "pod/claimant", "pvc/scratch")
    cluster.until(lambda: keys() == [] and "pvc-" not in cluster.kubectl("get", "pv"))


def test_a_reader_sees_no_error_during_an_upgrade_or_when_a_component_is_killed(cluster):
    cluster.start_pod("reader", "ana", VERIFIER, data=inline("/lake/ana"))
    cluster.await_pod("reader")

    def rounds(step):
        phase, lines = cluster.get("pod", "reader")["status"]["phase"], cluster.kubectl("logs", "reader").splitlines()
        assert phase != "Failed" and all(it.isdigit() for it in lines), f"after {step}: {lines[-5:]}"
        return len(lines)

    def survives(step):
        cluster.settle(**WHOLE)
        before = rounds(step)
        cluster.until(lambda: rounds(step) >= before + 2)

    def uids():
        return {it["metadata"]["uid"] for component in WHOLE for it in cluster.pods(component)}

    survives("the start")
    old = uids()
    name = next(it for it in cluster.run("ctr", "-n", "k8s.io", "images", "list", "-q").split() if it.startswith("localhost/larder:"))
    cluster.run("ctr", "-n", "k8s.io", "images", "tag", name, "localhost/larder:next")
    helm(cluster, "upgrade", "larder", CHART, "--reuse-values", "--set", "image.tag=next")
    survives("the upgrade")
    assert not old & uids()
    cluster.start_pod("upgraded", "bob", data=inline("/lake/bob"))
    cluster.await_pod("upgraded")
    for component in ("mount", "csi", "server", "mount"):
        cluster.kill(cluster.pods(component)[0])
        survives(f"killing {component}")
    for component in ("csi", "mount"):
        cluster.kubectl("delete", "pod", cluster.pods(component)[0]["metadata"]["name"])
        survives(f"deleting {component}")
    cluster.run("kill", "-KILL", (cluster.directory / "kubelet.pid").read_text().strip())
    cluster.start_pod("newcomer", "bob", data=inline("/lake/bob"))
    cluster.await_pod("newcomer")
    survives("killing the kubelet")
    assert cluster.shell("newcomer", "cat /data/hello") == "for bob"
    cluster.shell("reader", "touch /tmp/stop")
    cluster.until(lambda: cluster.get("pod", "reader")["status"]["phase"] != "Running")
    assert stored(cluster, "ana/verified/journal").split() == [b"%d" % it for it in range(rounds("the end"))]


def test_a_restarted_container_has_its_volume_again_after_the_mount_was_lost(cluster):
    part = {"name": "data", "mountPath": "/part", "subPath": "verified"}
    cluster.start_pod("survivor", "ana", "while true; do ls /data/; sleep 1; done", "Always", mounts=(part,), data=inline("/lake/ana"))
    cluster.await_pod("survivor")
    cluster.kill(*cluster.pods("csi"), *cluster.pods("mount"))
    cluster.until(lambda: restarts(cluster.get("pod", "survivor")) and cluster.shell("survivor", "cat /data/hello") == "for ana")
    assert "sums" in cluster.shell("survivor", "ls /part/")
    cluster.settle(**WHOLE)


def select_nodes(cluster, component, value):
    patch = {"spec": {"template": {"spec": {"nodeSelector": {"absent": value}}}}}
    cluster.kubectl("patch", "daemonset", f"larder-{component}", "-p", json.dumps(patch))


def test_a_container_that_restarts_while_both_pods_are_down_does_not_write_to_the_machine(cluster):
    cluster.start_pod("root", "ana", "while true; do echo x >/data/beat; sleep 1; done", "Always", user=0, data=inline("/lake/ana"))
    cluster.await_pod("root")
    try:
        for component in ("mount", "csi"):
            select_nodes(cluster, component, "true")
        cluster.until(lambda: not cluster.pods("mount") and not cluster.pods("csi"))
        select_nodes(cluster, "csi", None)
        cluster.until(lambda: "Unavailable" in cluster.events("root", "FailedMount") and cluster.events("root", "Failed"))
        assert cluster.attempt("find", "/var/lib/kubelet/pods", "-xdev", "-name", "beat").stdout == ""
    finally:
        for component in ("mount", "csi"):
            select_nodes(cluster, component, None)
    cluster.until(lambda: cluster.shell("root", "cat /data/hello") == "for ana")
    cluster.kubectl("delete", "pod", "root")
    cluster.settle(**WHOLE)


def test_an_absent_mount_node_is_an_event_until_it_returns(cluster):
    select_nodes(cluster, "mount", "true")
    try:
        cluster.until(lambda: not cluster.pods("mount"))
        cluster.start_pod("early", "ana", data=inline("/lake/ana"))
        refusal(cluster, "early", "Unavailable.*; ")
    finally:
        select_nodes(cluster, "mount", None)
    cluster.await_pod("early")
    assert cluster.shell("early", "cat /data/hello") == "for ana"


def test_uninstalling_leaves_only_the_failing_volumes_of_remaining_pods(cluster):
    cluster.until(lambda: not cluster.get("pods", "-l", "!app.kubernetes.io/name")["items"])
    cluster.start_pod("straggler", "ana", data=inline("/lake/ana"))
    cluster.await_pod("straggler")
    assert any("/pods/" in it for it in cluster.mounts())
    cluster.run("helm", "uninstall", "larder")
    cluster.until(lambda: not any(cluster.pods(it) for it in WHOLE))
    assert ["/pods/" in it for it in cluster.mounts()] == [True], cluster.mounts()
    assert "not connected" in cluster.shell("straggler", "ls /data/")
    assert stored(cluster, "ana/hello") == b"for ana"
    assert not cluster.get("csidrivers")["items"]


def test_a_lone_server_stops_without_a_failed_hook(cluster):
    server = {**SMALL, "replicas": 1, "hostPath": "/var/lib/lone"}
    cluster.run("install", "-d", "-o", "65532", server["hostPath"])
    helm(cluster, "install", "lone", CHART, "--wait", values={**VALUES, "server": server, "csi": {}})
    cluster.kubectl("delete", "pod", "lone-larder-0")
    # Events are written in order, so a failure of the hook comes before that of the next start.
    uid = cluster.until(lambda: cluster.pods("server"))[0]["metadata"]["uid"]
    cluster.until(lambda: cluster.get("events", f"--field-selector=involvedObject.uid={uid},reason=Started")["items"])
    assert cluster.events("lone-larder-0", "FailedPreStopHook") == ""
    cluster.run("helm", "uninstall", "lone")


@pytest.mark.parametrize("reuse", [False, True])
def test_an_upgrade_from_the_released_chart_keeps_the_mount_path_and_the_account(cluster, tmp_path, reuse):
    archive = subprocess.run(["git", "archive", "93d1f48:packaging/helm"], cwd=ROOT, capture_output=True)
    if archive.returncode != 0:
        pytest.skip("the checkout lacks that release")
    subprocess.run(["tar", "-x", "-C", tmp_path], input=archive.stdout, check=True)
    values = {it: VALUES[it] for it in ("image", "existingSecret", "config")}
    values |= {"server": {"replicas": 0}, "mount": {"enabled": True, "pod": {"nodeSelector": {"absent": "true"}}}}
    helm(cluster, "install", "old", tmp_path, values=values)
    for _ in range(2):
        notes = helm(cluster, "upgrade", "old", CHART, *["--reuse-values"] * reuse, values=None if reuse else values)
        pod = cluster.get("daemonset", "old-larder-mount")["spec"]["template"]["spec"]
        assert {it["name"]: it for it in pod["volumes"]}["mount"]["hostPath"]["path"] == "/mnt/larder"
        assert "/mnt/larder/data" in notes and "serviceAccountName" not in pod and pod["tolerations"]
    cluster.run("helm", "uninstall", "old")
