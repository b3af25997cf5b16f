# SPDX-License-Identifier: Apache-2.0
"""Real parts for the system tests: an S3 server, the store proxy that counts, and Larder itself.

Everything listens on free ports of the loopback, lives in a scratch directory, and is ended by
its process id whatever happens to the test.
"""

import configparser
import contextlib
import ctypes
import fcntl
import itertools
import json
import os
import pathlib
import select
import signal
import socket
import subprocess
import time
import urllib.request

import boto3
import pytest
from botocore.config import Config

ROOT = pathlib.Path(__file__).resolve().parents[3]
BINARIES = pathlib.Path(os.environ.get("LARDER_TEST_BINARIES", ROOT / "target" / "debug"))
# Tests mostly wait, so up to eight processes run them, each with its own ports.
WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0")[2:])
IS_WORKER = "PYTEST_XDIST_WORKER" in os.environ
RUN_PID = os.getppid() if IS_WORKER else os.getpid()
WAIT_S = 30
# What takes a minute by its nature runs with `./check --full`.
FULL = pytest.mark.skipif("LARDER_TEST_FULL" not in os.environ, reason="./check --full runs it")
KERNEL = tuple(int(it) for it in os.uname().release.split("-")[0].split(".")[:2])
ON_RADOSGW = pytest.mark.parametrize("origin", ["radosgw"], indirect=True)
# Below those that the kernel gives to clients. Two runs at once begin at different ones.
OWN_PORTS = range(10_000 + WORKER * 2_800, 12_800 + WORKER * 2_800)
PORTS = itertools.islice(itertools.cycle(OWN_PORTS), os.getpid() % 7 * 400, None)


def rounds(quick, full):
    """How often a test repeats itself in `./check`, and in `./check --full`."""
    return full if "LARDER_TEST_FULL" in os.environ else quick


def free_port(count=1):
    """The first of `count` ports in a row that are free now, and nobody else's later."""
    while True:
        ports = [next(PORTS) for _ in range(count)]
        assert ports[-1] < 32_768, "there are ports for eight workers at most"
        if ports == sorted(ports) and all(is_free(port) for port in ports):
            return ports[0]


def is_free(port):
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
        return True


def s3_client(url, access, secret, read_timeout=90, **options):
    config = Config(
        signature_version="s3v4",
        s3={"addressing_style": "path"},
        retries={"max_attempts": 0},
        max_pool_connections=128,
        read_timeout=read_timeout,
        **options,
    )
    return boto3.client(
        "s3", endpoint_url=url, aws_access_key_id=access, aws_secret_access_key=secret,
        region_name="us-east-1", config=config,
    )


def call(url, method="GET", body=None):
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, method=method, data=data)
    with urllib.request.urlopen(request, timeout=WAIT_S) as reply:
        return reply.read().decode()


def start_testbed(script, directory, port, **environment):
    """Starts a server of `tests/testbed`, which is stopped when the run ends, however it ends."""
    command = ["bash", ROOT / "tests" / "testbed" / script, directory, str(port)]
    watcher = 'tail --pid="$0" -s 0.2 -f /dev/null; "$@" stop; rm -rf "$3"'
    quiet = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
    subprocess.run(["setsid", "--fork", "sh", "-c", watcher, str(RUN_PID), *command], check=True, **quiet)
    subprocess.run([*command, "start"], check=True, timeout=900, stdout=subprocess.DEVNULL, env=os.environ | environment)


class Origin:
    """radosgw: keeps every key apart and checks signatures."""

    name = "radosgw"
    access, secret = "larder", "larder-secret"

    def __init__(self, directory):
        """Joins the Ceph in `directory`, which all workers share, as a user of its own."""
        self.directory, self.access = directory, f"larder-{WORKER}"
        directory.mkdir(exist_ok=True)
        with open(directory / "lock", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not (directory / "pid").exists():
                start_testbed("radosgw.sh", directory, free_port(3))
        self.port = int((directory / "port").read_text())
        self.url = f"http://127.0.0.1:{self.port}"
        self.add_user(self.access, "--access-key", self.access, "--secret-key", self.secret, "--caps", "user-policy=*")
        self.s3 = s3_client(self.url, self.access, self.secret)
        self.buckets = 0
        self.tokens = None

    def bucket(self):
        self.buckets += 1
        name = f"origin-{WORKER}-{self.buckets}"
        self.s3.create_bucket(Bucket=name)
        return name

    def uploads(self, bucket):
        """The unfinished uploads. MinIO lists those of all buckets, but has their parts in only one."""
        found = []
        for entry in self.s3.list_multipart_uploads(Bucket=bucket).get("Uploads", []):
            upload = {"Key": entry["Key"], "UploadId": entry["UploadId"]}
            # Ceph answers NoSuchKey for an upload that is being aborted.
            with contextlib.suppress(self.s3.exceptions.NoSuchUpload, self.s3.exceptions.NoSuchKey):
                self.s3.list_parts(Bucket=bucket, MaxParts=1, **upload)
                found.append(upload)
        return found

    def empty(self, bucket):
        """Gives its memory back, of which all tests together would take more than there is."""
        for page in self.s3.get_paginator("list_objects_v2").paginate(Bucket=bucket):
            keys = [{"Key": entry["Key"]} for entry in page.get("Contents", [])]
            if keys:
                self.s3.delete_objects(Bucket=bucket, Delete={"Objects": keys, "Quiet": True})

    def add_user(self, name, *options):
        """The pair of another user, who may nothing in the buckets of the first."""
        command = ["radosgw-admin", "-c", self.directory / "ceph/ceph.conf", "user", "create"]
        told = subprocess.check_output([*command, "--uid", name, "--display-name", name, *options])
        key = json.loads(told)["keys"][0]
        return {"AccessKeyId": key["access_key"], "SecretAccessKey": key["secret_key"]}

    def temporary_keys(self):
        """A set of keys with a session token, valid for 15 minutes."""
        if self.tokens is None:
            policy = {"Effect": "Allow", "Action": ["sts:*", "s3:*"], "Resource": ["*"]}
            document = json.dumps({"Version": "2012-10-17", "Statement": [policy]})
            self.client("iam").put_user_policy(
                UserName=self.access, PolicyName="tokens", PolicyDocument=document
            )
            self.tokens = self.client("sts")
        return self.tokens.get_session_token(DurationSeconds=900)["Credentials"]

    def client(self, service):
        return boto3.client(
            service, endpoint_url=self.url, aws_access_key_id=self.access,
            aws_secret_access_key=self.secret, region_name="us-east-1",
        )

    def environment(self):
        return {
            "AWS_ACCESS_KEY_ID": self.access,
            "AWS_SECRET_ACCESS_KEY": self.secret,
            "AWS_REGION": "us-east-1",
        }


class Proxy:
    """The store proxy: what Larder really asks of the store is counted here."""

    def __init__(self, origin_url, log):
        command = [BINARIES / "store-proxy", "--origin", origin_url, "--log", log]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        told = json.loads(self.process.stdout.readline())
        self.url, self.control = f"http://{told['listen']}", f"http://{told['control']}"
        self.log = log

    def stats(self):
        return json.loads(call(f"{self.control}/stats"))

    def reset(self):
        call(f"{self.control}/reset", "POST")

    def delay(self, **wish):
        call(f"{self.control}/delay", "POST", wish)

    def faults(self, *rules):
        call(f"{self.control}/faults", "POST", list(rules))

    def requests(self):
        return self.stats()["requests"]

    def bytes(self):
        return self.stats()["reply_bytes"]

    def stop(self):
        self.process.terminate()
        self.process.wait(WAIT_S)


class Larder:
    """One Larder with its own state, cache and ports."""

    host = "127.0.0.1"

    def __init__(self, directory, mounts, environment, **options):
        self.directory = pathlib.Path(directory)
        self.state, self.cache = self.directory / "state", self.directory / "cache"
        self.mounts, self.environment = mounts, environment
        self.capacity = options.pop("capacity", "1GiB")
        self.config = options.pop("config", None)
        self.fuse = options.pop("fuse", None)
        self.writable = options.pop("writable", [])
        # What starts it, for example as another user; and the binary that this user can reach.
        self.prefix = options.pop("prefix", [])
        self.binary = options.pop("binary", BINARIES / "larder")
        assert not options, options
        self.log = self.directory / "larder.log"
        self.process = None

    def command(self):
        if self.keeper() is None or not hasattr(self, "s3_port"):
            self.s3_port, self.http_port = free_port(), free_port()
        command = [*self.prefix, self.binary, "up", "--state", self.state]
        command += ["--cache", f"{self.cache}:{self.capacity}"]
        for name, uri in self.mounts.items():
            command += ["--mount", f"{name}={uri}"]
        for name in self.writable:
            command += ["--writable", name]
        command += ["--s3", f"127.0.0.1:{self.s3_port}", "--http", f"127.0.0.1:{self.http_port}"]
        if self.config is not None:
            path = self.directory / "larder.toml"
            path.write_text(self.config)
            command += ["--config", path]
        if self.fuse is not None:
            with contextlib.suppress(FileExistsError):  # also where a dead mount lies there
                os.mkdir(self.fuse)
            command += ["--fuse", self.fuse]
        return command

    def spawn(self):
        command = self.command()
        environment = {**clean_environment(), **self.environment}
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(
                command, stdout=log, stderr=log, stdin=subprocess.DEVNULL, env=environment
            )
        return self

    def start(self):
        """Starts it and answers how many seconds it took until it was ready."""
        begun = time.monotonic()
        self.spawn()

        def explain():
            return f"larder did not get ready:\n{self.log.read_text()[-4000:]}"

        def is_ready():
            if self.ready():
                return True
            if self.process.poll() is not None:
                raise AssertionError(explain())
            return False

        until(is_ready, explain=explain, interval=0.02)
        self.url = f"http://{self.host}:{self.s3_port}"
        self.http = f"http://{self.host}:{self.http_port}"
        keys = configparser.ConfigParser()
        keys.read(self.state / "credentials")
        self.access = keys["default"]["aws_access_key_id"]
        self.secret = keys["default"]["aws_secret_access_key"]
        self.s3 = s3_client(self.url, self.access, self.secret)
        seconds = time.monotonic() - begun
        self.settle()
        return seconds

    def settle(self):
        """Waits until every store has answered the one question of a start, which is asked
        behind: from here on a test may count requests. A store that is down is not waited for
        for long."""

        def have_answered():
            status = json.loads(call(f"{self.http}/api/v1/status"))
            mounts = [mount for worker in status["workers"] for mount in worker["mounts"]]
            return all(mount["store_requests"] or mount["last_error"] for mount in mounts)

        with contextlib.suppress(AssertionError):
            until(have_answered, 5, interval=0.02)

    def ready(self):
        try:
            call(f"http://{self.host}:{self.http_port}/readyz")
            return True
        except OSError:
            return False

    def wait_for_log(self, text, seconds=WAIT_S):
        """Waits until the log contains `text`. A separate thread writes the log, so a line can
        appear after the reply to the request that caused it."""
        __tracebackhide__ = True
        until(lambda: text in self.log.read_text(), seconds,
              explain=lambda: f"the log lacks {text!r}:\n{self.log.read_text()[-4000:]}")

    def metric(self, name, **labels):
        """The sum of a metric over all label sets that fit."""
        total = 0.0
        for line in call(f"{self.http}/metrics").splitlines():
            head, _, value = line.rpartition(" ")
            bare, _, told = head.partition("{")
            fits = all(f'{key}="{wish}"' in told for key, wish in labels.items())
            if bare == name and fits:
                total += float(value)
        return total

    def cli(self, *arguments, check=True, text=True):
        command = [BINARIES / "larder", "--state", self.state, *arguments]
        done = subprocess.run(
            command, capture_output=True, timeout=120, env=clean_environment(), text=text
        )
        if check:
            assert done.returncode == 0, done.stderr
        return done

    def aws_environment(self):
        return {
            **clean_environment(),
            "AWS_ENDPOINT_URL": self.url,
            "AWS_SHARED_CREDENTIALS_FILE": str(self.state / "credentials"),
            "AWS_REGION": "us-east-1",
            "AWS_EC2_METADATA_DISABLED": "true",
        }

    def keeper(self):
        """The process id of its keeper, if one is running."""
        with contextlib.suppress(OSError, ValueError):
            pid = int((self.state / "keeper.lock").read_text())
            if b"\0keep\0" in pathlib.Path(f"/proc/{pid}/cmdline").read_bytes():
                return pid
        return None

    def kill_keeper(self):
        """Returns once the keeper has closed its descriptors."""
        if (pid := self.keeper()) is not None:
            with contextlib.suppress(ProcessLookupError), open(pidfd_open(pid), "rb", buffering=0) as handle:
                os.kill(pid, signal.SIGKILL)
                assert select.select([handle], [], [], WAIT_S)[0]

    def crash(self):
        """Kills the server only: the next start adopts its mount and its ports."""
        self.process.send_signal(signal.SIGKILL)
        self.process.wait(WAIT_S)

    def kill(self):
        """Kills the server and its keeper, which leaves a dead mount."""
        self.crash()
        self.kill_keeper()

    def stop(self):
        if self.process is None or self.process.poll() is not None:
            self.kill_keeper()
            return
        self.process.terminate()
        try:
            self.process.wait(WAIT_S)
        except subprocess.TimeoutExpired:
            self.kill()
            raise


def pidfd_open(pid):
    """pidfd_open(2), which portable builds of Python lack."""
    handle = ctypes.CDLL(None, use_errno=True).syscall(434, pid, 0)
    if handle < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return handle


def until(condition, seconds=WAIT_S, *, progress=lambda: None, explain=None, ignoring=(), interval=0.05):
    """Polls `condition`, and returns its first true result.

    Fails after `seconds` without progress, which is any change of what `progress` returns. So a
    slow machine does not fail a long wait, and a stall is reported early. The message includes
    what `explain` returns. An exception of the types in `ignoring` counts as a false result.
    """
    __tracebackhide__ = True
    last_progress = None
    deadline = time.monotonic() + seconds
    while True:
        # Read first, so that the condition is checked once more if this process is stalled.
        is_overdue = time.monotonic() >= deadline
        cause = None
        try:
            if result := condition():
                return result
        except ignoring as error:
            cause = error
        if (current := progress()) != last_progress:
            last_progress = current
            deadline = time.monotonic() + seconds
        elif is_overdue:
            reason = explain() if explain else "the condition is still false"
            raise AssertionError(f"no progress for {seconds} s: {reason}") from cause
        time.sleep(interval)


def contents(top, pattern):
    """The bytes of the matching files below `top`, which a running node may move or remove."""
    while True:
        with contextlib.suppress(FileNotFoundError):
            return [it.read_bytes() for it in top.glob(pattern) if it.is_file()]


def is_mounted(path):
    """Whether something is mounted there; does not touch the place, which may hang."""
    table = pathlib.Path("/proc/self/mountinfo").read_text()
    return any(line.split()[4] == str(path) for line in table.splitlines())


def clean_environment():
    keep = ("PATH", "HOME", "LANG", "TMPDIR", "SSL_CERT_FILE")
    kept = {key: os.environ[key] for key in keep if key in os.environ}
    # No test asks the machine that it runs on who it is.
    return {**kept, "AWS_EC2_METADATA_DISABLED": "true"}


def stop_all(larders):
    for larder in larders:
        larder.stop()
        if larder.fuse is not None and is_mounted(larder.fuse):
            # Killed by its test: a dead mount would hang whoever looks below the scratch folder.
            subprocess.run(["fusermount3", "-u", "-z", str(larder.fuse)], check=False)
        log = larder.log.read_text() if larder.log.exists() else ""
        assert "panicked" not in log, log[-4000:]
