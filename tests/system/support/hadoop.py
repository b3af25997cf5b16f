# SPDX-License-Identifier: Apache-2.0
"""Hadoop's jars and settings."""

import subprocess

from support.harness import ROOT, clean_environment

TOOLS = ROOT / ".tools" / "hadoop"
JARS = TOOLS / "s3a"
LARDER_JAR = ROOT / "hadoop" / "target" / "larder-hadoop.jar"
# Hadoop 3.3 and Spark 3.5 run on no later Java.
OLD_JDK = ROOT / ".tools" / "jdk-17"
QUICK_JVM = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]


def settings(larder):
    """What `docs/clients.md` says to set."""
    return {
        "fs.s3a.endpoint": larder.url,
        "fs.s3a.endpoint.region": "us-east-1",
        "fs.s3a.path.style.access": "true",
        "fs.s3a.aws.credentials.provider": "org.apache.hadoop.fs.s3a.SimpleAWSCredentialsProvider",
        "fs.s3a.access.key": larder.access,
        "fs.s3a.secret.key": larder.secret,
    }


def java(directory, site):
    """The command `java` with Hadoop, whose settings are `site`."""
    jars = next(TOOLS.glob("lib/python3*/site-packages/pyspark/jars"))
    properties = "".join(f"<property><name>{name}</name><value>{value}</value></property>"
                         for name, value in site.items())
    (directory / "core-site.xml").write_text(f"<configuration>{properties}</configuration>")
    return ["java", "-cp", f"{directory}:{JARS}/*:{jars}/*:{LARDER_JAR}"]


# What fails in the same way straight at radosgw, and why.
NOT_KEPT = {
    "BulkDelete.testBulkDeleteParentDirectoryWithDirectories": "S3A reports no directory it left",
    "BulkDelete.testBulkDeleteParentDirectoryWithFiles": "S3A reports no directory it left",
    "MultipartUploader.testDirectoryInTheWay": "in S3 a file can have the name of a directory",
    "MultipartUploader.testMultipartUploadAbort": "radosgw refuses to abort an upload twice",
    "MultipartUploader.testSingleUpload": "radosgw tells no ETag when an upload is completed",
    "Rename.testRenameDirIntoExistingDir": "S3A replaces only empty directories",
    "Rename.testRenameFileUnderFileSubdir": "in S3 a file can have files below it",
    "RootDirectory.testRmNonEmptyRootDirNonRecursive": "S3A answers false instead of an error",
    "VectoredRead.testNegativeOffsetRange": "the analytics stream has another exception for it",
}


def contract_tuning(stream):
    """Settings of S3A with which listings have many pages, and failures come soon."""
    return {"input.stream.type": stream, "paging.maximum": 3, "retry.interval": "20ms",
            "retry.limit": 2}


def contract(directory, site, scheme, classes=()):
    """Runs the contract tests, and returns the outcome, name and reason of each."""
    source = ROOT / "tests/system/programs/hadoop/Contract.java"
    command = java(directory, {**site, "hadoop.tmp.dir": directory / "tmp"})
    command += [*QUICK_JVM, f"-Dscheme={scheme}", source, *classes]
    run = {"timeout": 400, "capture_output": True, "text": True, "env": clean_environment()}
    done = subprocess.run(command, cwd=directory, **run)
    assert done.returncode == 0, done.stderr[-4000:]
    return [line.split(" ", 2) for line in done.stdout.splitlines()]
