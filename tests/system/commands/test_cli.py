# SPDX-License-Identifier: Apache-2.0
"""The command line, as a person and as a script use it."""

import json
import os
import subprocess

from support.harness import free_port


def test_a_round_through_the_commands(origin, bucket, larder):
    body = os.urandom(400_000)
    for key in ("d/one", "d/two", "e"):
        origin.s3.put_object(Bucket=bucket, Key=key, Body=body)
    assert larder.cli("ls", "/lake").stdout.split() == ["d/", "e"]
    assert larder.cli("cat", "/lake/d/one", text=False).stdout == body
    told = json.loads(larder.cli("--json", "stat", "/lake/d/one").stdout)
    assert "400000" in json.dumps(told)
    lines = larder.cli("--json", "load", "/lake").stdout.strip().splitlines()
    last = json.loads(lines[-1])
    assert last["done"] and last["files_loaded"] == 3 and last["files_failed"] == 0
    explained = json.loads(larder.cli("--json", "explain", "/lake/e").stdout)
    assert explained["resident_pages"] == explained["total_pages"] == 13
    larder.cli("free", "--recursive", "/lake/d/")
    explained = json.loads(larder.cli("--json", "explain", "/lake/d/one").stdout)
    assert explained["resident_pages"] == 0
    status = json.loads(larder.cli("--json", "status").stdout)
    assert "lake" in json.dumps(status)
    larder.cli("doctor", check=False)
    for shell in ("bash", "zsh", "fish"):
        assert "larder" in larder.cli("completions", shell).stdout
    assert ".TH" in larder.cli("man").stdout


def test_the_marker_of_a_listed_directory_is_no_subdirectory(origin, bucket, larder):
    for key in ("d/", "d/one"):
        origin.s3.put_object(Bucket=bucket, Key=key)
    assert larder.cli("ls", "/lake/d").stdout.split() == ["./", "one"]


def test_a_wrong_method_gets_the_error_document(larder):
    command = ["curl", "-sw", r"\n%{http_code}", "--unix-socket", larder.state / "larder.sock", "http://larder/v1/reload"]
    body, status = subprocess.check_output(command, text=True).splitlines()
    assert status == "405" and "method" in json.loads(body)["message"]


def test_doctor_tries_another_endpoint_for_a_mount_that_is_served(bucket, larder):
    endpoint = f"http://127.0.0.1:{free_port()}"
    flags = ["--mount", f"lake=s3://{bucket}", "--endpoint", endpoint, "--set", "anonymous=true"]
    assert endpoint in larder.cli("doctor", *flags, check=False).stdout
