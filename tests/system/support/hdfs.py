# SPDX-License-Identifier: Apache-2.0
"""A small HDFS cluster."""

import contextlib
import getpass
import subprocess

from support.harness import ROOT


@contextlib.contextmanager
def hdfs(home, *kind):
    """The variables of a client, the web addresses, and what gives it orders."""
    command = ["java", "-XX:TieredStopAtLevel=1", "--add-opens=java.base/java.lang=ALL-UNNAMED",
               "--add-exports=java.security.jgss/sun.security.krb5=ALL-UNNAMED",
               "-cp", f"{ROOT}/.tools/hdfs/*", ROOT / "tests/system/programs/hdfs/Cluster.java", home, *kind]
    with subprocess.Popen(command, cwd=home, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as java:
        def order(word):
            print(word, file=java.stdin, flush=True)
            return next(line for line in java.stdout if line.startswith("done")).split()[1:]

        try:
            yield {"HADOOP_CONF_DIR": str(home), "HADOOP_USER_NAME": getpass.getuser()}, order(""), order
        finally:
            java.kill()
