# SPDX-License-Identifier: Apache-2.0
"""Alluxio 2.9: a master, a worker, the job service, the S3 proxy and the FUSE mount."""

import contextlib
import os
import socket
import subprocess

from support.hadoop import OLD_JDK, QUICK_JVM
from support.harness import ROOT, clean_environment, is_mounted, until

MASTER_PORT, PROXY_PORT, WORKER_PORT, JOB_WORKER_PORT = 19998, 39999, 29999, 30003
OPENED = ["java.lang", "java.nio", "java.util", "sun.nio.ch", "jdk.internal.misc", "jdk.internal.ref"]
START_S = 240


@contextlib.contextmanager
def only_loopback():
    """Moves this thread, and what it starts, into a network namespace: Alluxio looks for clouds."""
    with open("/proc/thread-self/ns/net") as before:
        os.unshare(os.CLONE_NEWNET)
        try:
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
            yield
        finally:
            os.setns(before.fileno(), os.CLONE_NEWNET)


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Alluxio:
    def __init__(self, directory, store, bucket, fuse):
        self.directory, self.fuse, self.processes = directory, fuse, []
        self.site = directory / "conf/alluxio-site.properties"
        for name in ("conf", "logs", "journal", "cache"):
            (directory / name).mkdir(parents=True)
        hosts = ["master", "worker", "user", "job.master", "job.worker"]
        self.site.write_text(f"""
alluxio.master.update.check.enabled=false
alluxio.master.mount.table.root.ufs=s3://{bucket}/
s3a.accessKeyId={store.access}
s3a.secretKey={store.secret}
alluxio.underfs.s3.endpoint={store.url}
alluxio.underfs.s3.endpoint.region=us-east-1
alluxio.underfs.s3.disable.dns.buckets=true
alluxio.underfs.s3.inherit.acl=false
alluxio.user.file.writetype.default=CACHE_THROUGH
alluxio.master.journal.type=UFS
alluxio.master.metastore=HEAP
alluxio.worker.tieredstore.level0.alias=SSD
alluxio.worker.tieredstore.level0.dirs.path={directory}/cache
alluxio.worker.tieredstore.level0.dirs.quota=1GB
alluxio.fuse.mount.point={fuse}
alluxio.fuse.mount.options=allow_other,default_permissions
alluxio.fuse.auth.policy.class=alluxio.fuse.auth.SystemUserGroupAuthPolicy
alluxio.locality.node=127.0.0.1
""" + "".join(f"alluxio.{it}.hostname=127.0.0.1\n" for it in hosts))
        (directory / "conf/core-site.xml").write_text("<configuration/>")
        # Two of the jars are loggers.
        jars = [str(it) for it in (ROOT / ".tools/alluxio").glob("*.jar") if "slf4j-reload4j" not in it.name]
        self.java = [OLD_JDK / "bin/java", "-Xmx1g", *QUICK_JVM, "-Djava.net.preferIPv4Stack=true"]
        self.java += [f"--add-opens=java.base/{it}=ALL-UNNAMED" for it in OPENED]
        self.java += [f"-Dalluxio.home={directory}", "-cp", ":".join([f"{directory}/conf", *sorted(jars)])]
        self.run("alluxio.cli.Format", "master")

    def run(self, *words):
        done = subprocess.run([*self.java, *words], env=clean_environment(), capture_output=True, text=True, timeout=START_S, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def fs(self, *words):
        """Like `bin/alluxio`, this gives the options `-D` to Java."""
        options = [it for it in words if it.startswith("-D")]
        return self.run(*options, "alluxio.cli.fs.FileSystemShell", *(it for it in words if it not in options))

    def fsadmin(self, *words):
        return self.run("alluxio.cli.fsadmin.FileSystemAdminShell", *words)

    def spawn(self, *words):
        with open(self.directory / "logs/all", "ab") as log:
            command = ["setpriv", "--pdeathsig", "KILL", *self.java, *words]
            self.processes.append(subprocess.Popen(command, env=clean_environment(), stdin=subprocess.DEVNULL, stdout=log, stderr=log))

    def wait_until(self, condition):
        until(condition, START_S, interval=0.5, explain=lambda: (self.directory / "logs/all").read_text()[-4000:])

    def start(self):
        self.spawn("alluxio.master.AlluxioMaster"), self.spawn("alluxio.master.AlluxioJobMaster")
        self.wait_until(lambda: listens(MASTER_PORT))
        for name in ("worker.AlluxioWorker", "worker.AlluxioJobWorker", "proxy.AlluxioProxy"):
            self.spawn(f"alluxio.{name}")
        self.spawn("alluxio.fuse.AlluxioFuse", "-m", self.fuse, "-a", "/")
        self.wait_until(lambda: all(map(listens, [PROXY_PORT, WORKER_PORT, JOB_WORKER_PORT])) and is_mounted(self.fuse))

    def stop(self):
        if is_mounted(self.fuse):
            subprocess.run(["umount", "--lazy", self.fuse], check=True)
        while self.processes:
            (process := self.processes.pop()).terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(20)
            process.kill(), process.wait()
