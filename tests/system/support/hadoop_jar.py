# SPDX-License-Identifier: Apache-2.0
"""Calls Hadoop's API with Larder's jar."""

import contextlib
import subprocess

from support.hadoop import LARDER_JAR, OLD_JDK, QUICK_JVM, java
from support.harness import ROOT, clean_environment

SOURCES = ROOT / "tests/system/programs/hadoop"
MASTER = "alluxio://master.invalid:19998"


def settings(larder, *schemes, **mounts):
    """What `docs/hadoop.md` says to set."""
    site = {"fs.larder.endpoint": larder.url}
    site["fs.larder.credentials.file"] = larder.state / "credentials"
    for scheme in schemes:
        site[f"fs.{scheme}.impl"] = "io.larder.hadoop.LarderFileSystem"
        site[f"fs.AbstractFileSystem.{scheme}.impl"] = "io.larder.hadoop.LarderFs"
    return site | {f"fs.larder.mount.{name}": uris for name, uris in mounts.items()}


class HadoopError(Exception):
    pass


@contextlib.contextmanager
def hadoop(directory, site, version="3.5"):
    """A function that makes a call of Calls.java, and returns its results or raises."""
    command = java(directory, {**site, "hadoop.tmp.dir": directory / "tmp"})
    if version == "3.3":
        command[0] = OLD_JDK / "bin/java"
        command[-1] = f"{directory}:{ROOT}/.tools/hadoop-3.3/*:{LARDER_JAR}"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "encoding": "utf-8"}
    command += [*QUICK_JVM, SOURCES / "Calls.java"]
    with subprocess.Popen(command, env=clean_environment(), **pipes) as process:
        def call(*words):
            print(*words, sep="\t", file=process.stdin, flush=True)
            outcome, *results = process.stdout.readline().rstrip("\n").split("\t")
            if outcome != "ok":
                raise HadoopError(*results)
            return results

        try:
            yield call
        finally:
            process.kill()
