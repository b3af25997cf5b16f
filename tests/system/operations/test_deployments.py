# SPDX-License-Identifier: Apache-2.0
"""The chart, the board and the alerts, before the checkers of their worlds. No Kubernetes runs."""

import json
import pathlib
import re
import shutil
import subprocess
import tomllib

import kubernetes_validate
import pytest
import yaml
from support.harness import FULL, ROOT, call, free_port
from support.named_keys import get
from support.nodes import others, until
from support.stores import mount

pytestmark = FULL


CHART = ROOT / "packaging/helm"
ON = {"enabled": True}
HELM = pytest.mark.skipif(not shutil.which("helm"), reason="helm is missing")


def render(chart=CHART, *options, **more):
    values = {"image": {"repository": "larder"}, "existingSecret": "s", "config": mount("s3://bucket"), **more}
    return subprocess.run(["helm", "template", "a", chart, *options, "-f", "-"], input=json.dumps(values), capture_output=True, text=True)


def resources(*options, **more):
    """What the chart makes, by kind and the end of the name: `DaemonSet-mount`."""
    done = render(*options, **more)
    assert done.returncode == 0, done.stderr
    return {it["kind"] + it["metadata"]["name"].removeprefix("a-larder"): it for it in yaml.safe_load_all(done.stdout) if it}


def pod_of(workload):
    return workload["spec"]["template"]["spec"]


def arguments(workload):
    return pod_of(workload)["containers"][0]["args"]


@HELM
@pytest.mark.skipif(not shutil.which("kubeconform"), reason="kubeconform is missing")
def test_the_chart_is_valid_and_its_commands_make_a_cluster(make_larder, origin, bucket, disk, tmp_path):
    assert "replica" in render(server={"replica": 2}).stderr and "existingSecret" in render(existingSecret="").stderr
    pod = {"tolerations": [{"key": "gpu", "operator": "Exists"}]}
    full = render(config=mount(f"s3://{bucket}"), server={"hostPath": "/a", "cacheSize": "1Gi"}, mount={**ON, "pod": pod, "cacheSize": 10**9},
                  fluid=ON, env=[{"name": "A"}], serviceMonitor={**ON, "endpoint": {"interval": "5s"}}, httpScheme="HTTPS")
    exposed = render(csi=ON, networkPolicy={**ON, "clients": [{"podSelector": {}}]}, service={"type": "LoadBalancer"},
                     ingress={**ON, "s3Host": "a", "httpHost": "b", "className": "c", "tls": [{"secretName": "d"}]})
    schemas = max(pathlib.Path(kubernetes_validate.__path__[0]).glob("*/*-local-strict"))
    for name in ["configmap", "service", "statefulset-apps", "daemonset-apps", "poddisruptionbudget-policy", "serviceaccount",
                 "resourcequota", "csidriver-storage", "ingress-networking", "networkpolicy-networking"]:
        # Each with its definitions, which would else be asked for on the web.
        own = json.loads((schemas / f"{name}-v1.json").read_text().replace("/api/_definitions.json", ""))
        (tmp_path / f"{name}-v1.json").write_text(json.dumps(json.loads((schemas / "_definitions.json").read_text()) | own))
    for rendered in (render(), full, exposed):
        assert rendered.returncode == 0, rendered.stderr
        subprocess.run(["kubeconform", "-strict", "-skip", "ThinRuntimeProfile,ServiceMonitor", "-schema-location",
                        str(tmp_path) + "/{{.ResourceKind}}{{.KindSuffix}}.json"], input=rendered.stdout, text=True, check=True)
    made = {it["kind"]: it for it in yaml.safe_load_all(full.stdout)}
    assert made["DaemonSet"]["spec"]["template"]["spec"]["tolerations"] == pod["tolerations"]
    assert made["ServiceMonitor"]["spec"]["endpoints"] == [{"port": "metrics", "scheme": "https", "interval": "5s"}]
    assert full.stdout.count("scheme: HTTPS") == full.stdout.count("httpGet") == 7
    (disk.path / "cluster-key").write_text("a secret of the cluster that is long enough")
    (disk.path / "larder.toml").write_text(made["ConfigMap"]["data"]["larder.toml"])
    nodes, seed = [make_larder({}), make_larder({})], free_port()
    for node, kind, port in zip(nodes, ["StatefulSet", "DaemonSet"], [seed, free_port()], strict=True):
        words = " ".join(made[kind]["spec"]["template"]["spec"]["containers"][0]["args"])
        for there, here in [("a-larder-peers.default.svc:9712", f"127.0.0.1:{seed}"), (r"(?<==)\S+:9712", f"127.0.0.1:{port}"),
                            (r"/etc/larder/\w+|/mnt/larder", disk.path), ("/var/lib/larder", node.directory)]:
            words = re.sub(there, str(here), words)
        command = [node.binary, *words.split(), "--state", node.state, *node.command()[-4:]]
        node.command = command.copy
        node.start()
    until(lambda: others(nodes[0]) == ["ok"])
    origin.s3.put_object(Bucket=bucket, Key="a", Body=b"a")
    assert (disk.path / "data/lake/a").read_bytes() == b"a"
    nodes[1].stop()


@HELM
def test_the_values_of_the_released_chart_are_enough(tmp_path):
    """`helm upgrade --reuse-values` puts them in the place of values.yaml."""
    released = subprocess.run(["git", "show", "93d1f48:packaging/helm/values.yaml"], cwd=ROOT, capture_output=True)
    if released.returncode != 0:
        pytest.skip("the checkout lacks that release")
    (shutil.copytree(CHART, tmp_path / "chart") / "values.yaml").write_bytes(released.stdout)
    assert "--cache=/var/lib/larder/cache:90GiB" in arguments(resources(tmp_path / "chart")["StatefulSet"])
    made = resources(tmp_path / "chart", csi=ON, fluid=ON, ingress={**ON, "s3Host": "a"}, networkPolicy=ON)
    for it in ("DaemonSet-mount", "DaemonSet-csi"):
        assert {"name": "mount", "hostPath": {"path": "/mnt/larder", "type": "DirectoryOrCreate"}} in pod_of(made[it])["volumes"]
    assert "CSIDrivercsi.larder.io" in made and "--kubelet-dir=/var/lib/kubelet" in arguments(made["DaemonSet-csi"])


@HELM
def test_sizes_are_quantities_and_the_cache_fits_its_claim():
    def server(size, claim, **more):
        return {"cacheSize": size, "claim": {"resources": {"requests": {"storage": claim}}}, **more}

    for size, claim, flag in [("90Gi", "100G", "90GiB"), ("90GiB", "90Gi", "90GiB"), ("1.5T", "1.5Ti", "1.5TB"),
                              ("2e9", 2**31, "2000000000B"), ("1048576Ki", "1Gi", "1073741824B")]:
        assert f"--cache=/var/lib/larder/cache:{flag}" in arguments(resources(server=server(size, claim))["StatefulSet"])
    for size, claim in [("100Gi", "100G"), ("1TiB", "1000Gi"), ("2G", 10**9)]:
        assert "is larger than the claim" in render(server=server(size, claim)).stderr
    assert render(server=server("1Ti", "1Gi", hostPath="/a")).returncode == 0
    assert "cacheSize" in render(server={"cacheSize": "90 gigs"}).stderr and "not a size" in render(server={"cacheSize": "1.2.3Gi"}).stderr


@HELM
def test_a_storage_class_brings_a_provisioner_that_runs_beside_a_driver():
    storage = {"storageClass": {"path": "/lake/volumes"}}
    assert "Deployment-provisioner" not in resources(csi=ON) and "needs csi.enabled" in render(csi=storage).stderr
    made = resources(csi={**ON, **storage}, mount={"pod": {"nodeSelector": {"pool": "gpu"}}})
    assert made["StorageClass"]["parameters"] == {"path": "/lake/volumes"}
    pod = pod_of(made["Deployment-provisioner"])
    # With the driver's tolerations it would never leave a machine that has failed.
    assert pod["nodeSelector"] == {"pool": "gpu"} and "tolerations" not in pod


@HELM
def test_the_driver_runs_wherever_the_mount_does():
    made = resources(csi=ON, mount={"cacheOnly": True})
    assert {"--keep-mount", "--cache-only"} <= set(arguments(made["DaemonSet-mount"])) - set(arguments(made["StatefulSet"]))
    plain = resources(mount=ON)["DaemonSet-mount"]
    assert "--keep-mount" not in arguments(plain) and pod_of(plain)["hostPID"]
    for pod in (pod_of(made["DaemonSet-mount"]), pod_of(made["DaemonSet-csi"])):
        assert (pod["tolerations"], pod["priorityClassName"]) == ([{"operator": "Exists"}], "system-node-critical")
        assert "fargate" in json.dumps(pod["affinity"]["nodeAffinity"])
        assert all(it["hostPath"]["path"].startswith("/var/lib/") for it in pod["volumes"] if "hostPath" in it)
    for name, value in {"DaemonSet-mount": "false", "DaemonSet-csi": "false", "StatefulSet": None}.items():
        assert made[name]["spec"]["template"]["metadata"]["annotations"].get("cluster-autoscaler.kubernetes.io/enable-ds-eviction") == value
    assert not made["Service-peers"]["spec"]["selector"].items() <= made["DaemonSet-csi"]["spec"]["template"]["metadata"]["labels"].items()
    assert "ResourceQuota-critical" in made and "ResourceQuota-critical" not in resources(CHART, "-n", "kube-system", csi=ON)
    own = {"tolerations": [], "priorityClassName": "", "nodeSelector": {"pool": "gpu"}}
    made = resources(csi=ON, mount={"pod": own, "settings": 'keep_for = "1h"'})
    assert own.items() <= pod_of(made["DaemonSet-csi"]).items() and "ResourceQuota-critical" not in made
    assert tomllib.loads(made["ConfigMap"]["data"]["larder.toml"])["fuse"]["keep_for"] == "1h"


@HELM
def test_accounts_and_affinity_have_defaults_that_yield_to_the_values():
    role = {"eks.amazonaws.com/role-arn": "a"}
    made = resources(serviceAccount={"annotations": role}, mount=ON, server={"pod": {"affinity": {"nodeAffinity": {}}}})
    assert made["ServiceAccount"]["metadata"]["annotations"] == role
    assert pod_of(made["StatefulSet"])["serviceAccountName"] == pod_of(made["DaemonSet-mount"])["serviceAccountName"] == "a-larder"
    assert pod_of(made["StatefulSet"])["affinity"].keys() == {"nodeAffinity", "podAntiAffinity"}
    made = resources(server={"pod": {"serviceAccountName": "a-larder", "affinity": {"podAntiAffinity": {}}}})
    assert "ServiceAccount" not in made and pod_of(made["StatefulSet"])["affinity"] == {"podAntiAffinity": {}}
    made = resources(serviceAccount={"create": False, "name": "a-larder"}, server={"hostPath": "/a"})
    assert "ServiceAccount" not in made and pod_of(made["StatefulSet"])["serviceAccountName"] == "a-larder"
    assert list(pod_of(made["StatefulSet"])["affinity"]["podAntiAffinity"]) == ["requiredDuringSchedulingIgnoredDuringExecution"]


@HELM
def test_only_what_is_named_is_exposed():
    made = resources(service={"type": "NodePort"}, ingress={**ON, "s3Host": "s3.example"}, networkPolicy=ON)
    assert made["Service"]["spec"]["type"] == "NodePort" and "ingress.s3Host" in render(ingress=ON).stderr
    (rule,) = made["Ingress"]["spec"]["rules"]
    assert (rule["host"], rule["http"]["paths"][0]["backend"]["service"]["port"]) == ("s3.example", {"name": "s3"})
    peers, clients = made["NetworkPolicy"]["spec"]["ingress"]
    assert peers == {"ports": [{"port": 9712}], "from": [{"podSelector": {"matchLabels": made["Service-peers"]["spec"]["selector"]}}]}
    assert clients == {"ports": [{"port": 9710}, {"port": 9711}]}


def variables(workload):
    return {it["name"]: it.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath") for it in pod_of(workload)["containers"][0]["env"]}


@HELM
def test_zones_are_off_unless_the_values_ask_for_them():
    for version in ("1.30.0", "1.35.0"):
        rendered = render(CHART, "--kube-version", version, csi=ON, fluid=ON)
        assert rendered.returncode == 0 and not re.search("zone|trafficDistribution|topology-mode", rendered.stdout, re.IGNORECASE)


@HELM
@pytest.mark.parametrize(("version", "reads_node", "distribution"), [
    ("1.35.0", False, "PreferSameZone"), ("1.34.1-eks-1", True, "PreferSameZone"), ("1.31.0-gke.1", True, "PreferClose"), ("1.30.9", True, None)])
def test_pods_get_their_zone_and_the_service_stays_in_it(version, reads_node, distribution):
    made = resources(CHART, "--kube-version", version, zones=ON, csi=ON)
    for workload in (made["StatefulSet"], made["DaemonSet-mount"]):
        assert variables(workload)["LARDER_ZONE"] == "metadata.labels['topology.kubernetes.io/zone']"
        assert ("--zone-from-node=$(NODE_NAME)" in arguments(workload)) == (variables(workload).get("NODE_NAME") == "spec.nodeName") == reads_node
    assert ("ClusterRole.default.zone" in made) == ("ClusterRoleBinding.default.zone" in made) == reads_node
    assert made["Service"]["spec"].get("trafficDistribution") == distribution
    assert made["Service"]["metadata"]["annotations"] == ({} if distribution else {"service.kubernetes.io/topology-mode": "Auto"})
    assert [it["topologyKey"] for it in pod_of(made["StatefulSet"])["topologySpreadConstraints"]] == ["topology.kubernetes.io/zone"]


@HELM
def test_the_defaults_of_zones_yield_to_the_values():
    by_node = {**ON, "source": "node"}
    made = resources(zones=by_node, mount=ON, service={"spec": {"trafficDistribution": "PreferSameNode"}},
                     server={"pod": {"serviceAccountName": "own", "topologySpreadConstraints": []}})
    assert made["Service"]["spec"]["trafficDistribution"] == "PreferSameNode" and pod_of(made["StatefulSet"])["topologySpreadConstraints"] == []
    assert made["ClusterRole.default.zone"]["rules"] == [{"apiGroups": [""], "resources": ["nodes"], "verbs": ["get"]}]
    assert [it["name"] for it in made["ClusterRoleBinding.default.zone"]["subjects"]] == ["own", "default"]
    assert "ClusterRole.default.zone" not in resources(zones={**by_node, "createRole": False})
    assert "can't read their Node" in render(zones=by_node, fluid=ON).stderr
    assert "LARDER_ZONE" in str(resources(zones={**ON, "source": "pod"}, fluid=ON)["ThinRuntimeProfile"])


def test_board_and_alerts_are_promql_over_metrics_that_there_are(make_larder, origin, bucket, tmp_path):
    (larder := make_larder({}, config=mount(f"s3://{bucket}", price_per_gib=1))).start()
    origin.s3.put_object(Bucket=bucket, Key="a", Body=b"a")
    get(larder.s3, "a")
    alerts, board = (ROOT / "packaging/monitoring" / it for it in ("alerts.yaml", "grafana.json"))
    queries = [it["expr"] for panel in json.loads(board.read_text())["panels"] for it in panel["targets"]]
    rules = [{"record": f"panel{at}", "expr": it.replace("$__rate_interval", "5m")} for at, it in enumerate(queries)]
    (tmp_path / "board").write_text(yaml.dump({"groups": [{"name": "board", "rules": rules}]}))
    subprocess.run(["promtool", "check", "rules", alerts, tmp_path / "board"], check=True)
    there = re.findall(r"(?m)^larder_\w+", call(f"{larder.http}/metrics"))
    assert set(re.findall(r"larder_\w+", alerts.read_text() + board.read_text())) - set(there) == set()


@HELM
def test_pods_are_labelled_for_the_workload_identity_of_azure():
    for annotation, label in [("azure.workload.identity/client-id", "true"), ("eks.amazonaws.com/role-arn", None)]:
        made = resources(mount=ON, serviceAccount={"annotations": {annotation: "x"}})
        for name in ("StatefulSet", "DaemonSet-mount"):
            assert made[name]["spec"]["template"]["metadata"]["labels"].get("azure.workload.identity/use") == label
