# SPDX-License-Identifier: Apache-2.0
"""A cluster of tests/testbed/kubernetes.sh with an S3 store, and what tests do there."""

import contextlib
import ctypes
import json
import os
import pathlib
import subprocess
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

from support.harness import ROOT, WAIT_S, s3_client, until
from support.servers import program

SCRIPT = ROOT / "tests/testbed/kubernetes.sh"
STORE = {"AWS_ENDPOINT_URL": "http://10.88.0.1:9000", "AWS_REGION": "us-east-1", "AWS_EC2_METADATA_DISABLED": "true",
         "AWS_ACCESS_KEY_ID": "larder", "AWS_SECRET_ACCESS_KEY": "larder-secret"}
CLONE_NEWNET = 0x4000_0000
# The kubelet and the controllers back off for up to two minutes.
PATIENCE_S = 300
T = TypeVar("T")
Resource = dict[str, Any]


def resource(kind: str, name: str, **fields: Any) -> Resource:
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}


class Kubernetes:
    """Commands run on the node, in the Kubernetes namespace `default`."""

    def __init__(self, directory: pathlib.Path) -> None:
        self.directory = directory
        self.s3 = s3_client(STORE["AWS_ENDPOINT_URL"], STORE["AWS_ACCESS_KEY_ID"], STORE["AWS_SECRET_ACCESS_KEY"])

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Starts the cluster and the store. Meanwhile this thread is in the node's network."""
        command = ["setpriv", "--pdeathsig", "KILL", SCRIPT, "run", self.directory]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL) as holder, contextlib.ExitStack() as stack:
            stack.callback(holder.kill)
            self.until(lambda: (self.directory / "ready").exists() or holder.poll() is not None)
            assert holder.poll() is None, (self.directory / "log/boot").read_text()[-2000:]
            stack.callback(self.stop, holder, init := self.init())
            stack.enter_context(network_of(init))
            self.start_store()
            yield

    def init(self) -> int:
        holder = int((self.directory / "pid").read_text())
        return int(pathlib.Path(f"/proc/{holder}/task/{holder}/children").read_text())

    def stop(self, holder: subprocess.Popen[bytes], init: int) -> None:
        """The holder exits once every process of the cluster has ended."""
        subprocess.run(["kill", str(init)])
        holder.wait(2 * WAIT_S)

    def start_store(self) -> None:
        variables = [f"MINIO_ROOT_USER={STORE['AWS_ACCESS_KEY_ID']}", f"MINIO_ROOT_PASSWORD={STORE['AWS_SECRET_ACCESS_KEY']}",
                     "MINIO_BROWSER=off", "MINIO_UPDATE=off"]
        self.run("env", *variables, "sh", "-c", '"$0" server --address 10.88.0.1:9000 /var/lib/store >~/log/minio 2>&1 &', program("minio"))
        self.until(lambda: self.attempt("curl", "-f", STORE["AWS_ENDPOINT_URL"] + "/minio/health/cluster").returncode == 0)

    def attempt(self, *command: object, given: str = "") -> subprocess.CompletedProcess[str]:
        words = [str(it) for it in (SCRIPT, "enter", self.directory, *command)]
        return subprocess.run(words, input=given, capture_output=True, text=True, timeout=2 * PATIENCE_S)

    def run(self, *command: object, given: str = "") -> str:
        done = self.attempt(*command, given=given)
        assert done.returncode == 0, f"{command}: {done.stdout[-4000:]}{done.stderr[-4000:]}"
        return done.stdout

    def kubectl(self, *arguments: object, given: str = "") -> str:
        return self.run("kubectl", *arguments, given=given)

    def get(self, *arguments: str) -> Resource:
        return json.loads(self.kubectl("get", "-o", "json", *arguments))

    def apply(self, *resources: Resource) -> None:
        self.kubectl("apply", "-f", "-", given=json.dumps({"apiVersion": "v1", "kind": "List", "items": resources}))

    def until(self, condition: Callable[[], T]) -> T:
        """Polls slowly, because each look starts kubectl."""
        return until(condition, PATIENCE_S, interval=1,
                     explain=lambda: self.attempt("kubectl", "get", "pods,events").stdout[-8000:])

    def import_program(self, name: str) -> None:
        """Makes the image localhost/NAME:1 of a static program."""
        subprocess.run([SCRIPT, "import", self.directory, program(name)], check=True, capture_output=True, timeout=PATIENCE_S)

    def pods(self, component: str) -> list[Resource]:
        return self.get("pods", "-l", f"app.kubernetes.io/component={component}")["items"]

    def settle(self, **counts: int) -> None:
        """Waits until each component has this many pods, which are all ready and up to date."""
        for it in self.kubectl("get", "statefulsets,daemonsets", "-o", "name").split():
            self.kubectl("rollout", "status", it, f"--timeout={PATIENCE_S}s")
        for component, count in counts.items():
            self.until(lambda: [is_ready(it) for it in self.pods(component)] == [True] * count)  # noqa: B023

    def start_pod(self, name: str, account: str, script: str = "sleep inf", restart: str = "Never", user: int = 1000,
                  mounts: tuple[Resource, ...] = (), **volumes: Resource) -> None:
        """An unprivileged shell that has each volume at /NAME, and the further `mounts`."""
        container = {"name": "shell", "image": "localhost/busybox:1", "command": ["sh", "-ec", script],
                     "volumeMounts": [{"name": it, "mountPath": f"/{it}"} for it in volumes] + list(mounts)}
        self.apply(resource("Pod", name, spec={
            "serviceAccountName": account, "restartPolicy": restart, "terminationGracePeriodSeconds": 1,
            "securityContext": {"runAsUser": user, "fsGroup": 2000}, "containers": [container],
            "volumes": [{"name": it, **source} for it, source in volumes.items()]}))

    def await_pod(self, name: str) -> None:
        self.until(lambda: self.get("pod", name)["status"]["phase"] != "Pending")

    def shell(self, pod: str, script: str) -> str:
        """Everything that the script prints, also if it fails."""
        return self.attempt("kubectl", "exec", pod, "--", "sh", "-c", f"exec 2>&1; {script}").stdout

    def events(self, pod: str, reason: str) -> str:
        found = self.get("events", f"--field-selector=involvedObject.name={pod},reason={reason}")
        return "\n".join(it["message"] for it in found["items"])

    def kill(self, *pods: Resource) -> None:
        """Sends SIGKILL to their containers at once, and waits for the next ones."""
        names = [it["status"]["containerStatuses"][0]["containerID"].rpartition("/")[2] for it in pods]
        tasks = [it.split() for it in self.run("ctr", "-n", "k8s.io", "tasks", "list").splitlines()]
        self.run("kill", "-KILL", *(pid for name, pid, _ in tasks if name in names))
        self.until(lambda: all(restarts(self.get("pod", it["metadata"]["name"])) > restarts(it) for it in pods))

    def mounts(self) -> list[str]:
        """The node's mounts of Larder, without those that it has inherited from the machine's /tmp."""
        lines = self.run("cat", "/proc/1/mountinfo").splitlines()
        points = [it.split()[4] for it in lines if " - fuse.larder " in it]
        return [it for it in points if not it.startswith("/tmp/")]


def restarts(pod: Resource) -> int:
    return pod["status"]["containerStatuses"][0]["restartCount"]


def is_ready(pod: Resource) -> bool:
    containers = pod["status"].get("containerStatuses", [])
    return "deletionTimestamp" not in pod["metadata"] and [it["ready"] for it in containers] == [True]


@contextlib.contextmanager
def network_of(pid: int) -> Iterator[None]:
    def enter(namespace: int) -> None:
        if ctypes.CDLL(None, use_errno=True).setns(namespace, CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))

    with open("/proc/thread-self/ns/net") as own, open(f"/proc/{pid}/ns/net") as other:
        enter(other.fileno())
        try:
            yield
        finally:
            enter(own.fileno())
