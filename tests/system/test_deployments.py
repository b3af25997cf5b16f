# SPDX-License-Identifier: Apache-2.0
"""The chart, the board and the alerts, before the checkers of their worlds. No Kubernetes runs."""

import json
import pathlib
import re
import shutil
import subprocess

import kubernetes_validate
import pytest
import yaml
from conftest import FULL, ROOT, call, free_port
from named_keys import get
from nodes import others, until
from stores import mount

pytestmark = FULL


@pytest.mark.skipif(not (shutil.which("helm") and shutil.which("kubeconform")), reason="helm or kubeconform is missing")
def test_the_chart_is_valid_and_its_commands_make_a_cluster(make_larder, origin, bucket, disk, tmp_path):
    def render(**more):
        values = {"image": {"repository": "larder"}, "existingSecret": "s", "config": mount(f"s3://{bucket}"), **more}
        command = ["helm", "template", "a", ROOT / "packaging/helm", "-f", "-"]
        return subprocess.run(command, input=json.dumps(values), capture_output=True, text=True)

    assert "replica" in render(server={"replica": 2}).stderr and "existingSecret" in render(existingSecret="").stderr
    on, pod = {"enabled": True}, {"tolerations": [{"operator": "Exists"}]}
    full = render(server={"hostPath": "/a"}, mount={**on, "pod": pod}, fluid=on, env=[{"name": "A"}],
                  serviceMonitor={**on, "endpoint": {"interval": "5s"}}, httpScheme="HTTPS")
    schemas = max(pathlib.Path(kubernetes_validate.__path__[0]).glob("*/*-local-strict"))
    for name in ["configmap", "service", "statefulset-apps", "daemonset-apps", "poddisruptionbudget-policy"]:
        # Each with its definitions, which would else be asked for on the web.
        own = json.loads((schemas / f"{name}-v1.json").read_text().replace("/api/_definitions.json", ""))
        (tmp_path / f"{name}-v1.json").write_text(json.dumps(json.loads((schemas / "_definitions.json").read_text()) | own))
    for rendered in (render(), full):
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
