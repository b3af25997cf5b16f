# SPDX-License-Identifier: Apache-2.0
"""The demo behind ./up: a store, a counting proxy, Larder, readers, one table.

    readers ──► Larder (9710) ──► store proxy (9730, counts and delays) ──► store (9720)
       └────────── directly ─────────────▲
"""

import argparse
import configparser
import fcntl
import os
import shutil
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
ROOM = ROOT / ".run" / "demo"
STORE, STORE_HTTP = "127.0.0.1:9720", "127.0.0.1:9723"
PROXY, CONTROL = "127.0.0.1:9730", "127.0.0.1:9731"
S3, HTTP = "127.0.0.1:9710", "127.0.0.1:9711"
RADOSGW = ("larder", "larder-secret")
# What Amazon S3 sends on one connection.
STREAM_MB_PER_SECOND = 85

# The demo must not pick up the user's credentials or proxies.
for name in list(os.environ):
    if name.startswith(("AWS_", "LARDER_")) or name.lower().endswith("_proxy"):
        del os.environ[name]

import data
import readers
from nodes import Nodes
from readers import BUCKET, Endpoint
from servers import Broken, Counter, Server


def main() -> int:
    arguments = argparse.ArgumentParser(prog="up")
    arguments.add_argument("--binaries", type=Path, required=True)
    arguments.add_argument("--store", choices=("larder", "radosgw"), default="larder")
    arguments.add_argument("--delay", default="30ms")
    arguments.add_argument("--nodes", type=int, choices=range(1, 8), default=1)
    arguments.add_argument("--once", action="store_true")
    arguments = arguments.parse_args()
    for ending in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, lambda number, _: sys.exit(128 + number))
    ROOM.mkdir(parents=True, exist_ok=True)
    demo = Demo(arguments)
    try:
        with (ROOM / "lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise Broken("another ./up is running in this directory; stop it first") from None
            try:
                demo.run()
            finally:
                demo.stop()
    except KeyboardInterrupt:
        return 130
    except (Broken, subprocess.SubprocessError) as error:
        print(f"up: {error}", file=sys.stderr)
        return 1
    return 0


class Demo:
    """The demo's processes, in start order."""

    def __init__(self, arguments):
        self.arguments = arguments
        self.larder_binary = arguments.binaries / "larder"
        self.store = Server(ROOM, "store")
        self.proxy = Server(ROOM, "proxy")
        self.larder = Server(ROOM, "larder")
        self.nodes = Nodes(ROOM, self.larder_binary, arguments.nodes)
        self.counter = Counter(CONTROL)
        self.mount = ROOM / "mnt"
        self.rows = []

    def run(self) -> None:
        self.stop()  # clean up after a killed run
        data.make(ROOM / "data")
        print(f"starting the store ({self.arguments.store}), the proxy and Larder", flush=True)
        self.start_radosgw() if self.arguments.store == "radosgw" else self.start_second_larder()
        self.start_proxy()
        self.start_larder()
        self.measure()
        if self.nodes.servers:
            self.measure_nodes()
        self.print_table()
        if not self.arguments.once:
            self.print_addresses()
            self.stay()

    def stay(self) -> None:
        """Blocks until Ctrl-C, SIGTERM, or the exit of a server."""
        while True:
            time.sleep(1)
            for server in (self.larder, self.proxy, self.store):
                if server.process and server.process.poll() is not None:
                    raise Broken(f"the {server.name} exited: {server.last_words()}")

    def stop(self) -> None:
        self.nodes.stop()
        for server in (self.larder, self.proxy, self.store):
            server.stop()
        if (ROOM / "radosgw").exists():
            self.radosgw("stop")
            shutil.rmtree(ROOM / "radosgw", ignore_errors=True)

    # --- the servers -----------------------------------------------------------------------

    def start_second_larder(self) -> None:
        state = ROOM / "store"
        self.store.start([
            self.larder_binary, "up", "--state", state, "--cache", f"{state}/cache:1GiB",
            "--mount", f"{BUCKET}=file://{ROOM}/data", "--s3", STORE, "--http", STORE_HTTP,
        ], STORE, STORE_HTTP)
        self.store.wait_until(f"http://{STORE_HTTP}/readyz")
        # Warm the store's own cache, so that the first reader pays only for the added latency.
        command = [self.larder_binary, "load", f"/{BUCKET}", "--state", state, "--json"]
        subprocess.run(command, check=True, capture_output=True, timeout=300)
        self.store_keys = keys_in(state / "credentials")

    def start_radosgw(self) -> None:
        self.radosgw("start")
        self.store_keys = RADOSGW
        client = Endpoint(STORE, *RADOSGW).client()
        client.create_bucket(Bucket=BUCKET)
        files = [path for path in (ROOM / "data").rglob("*") if path.is_file()]

        def upload(path: Path) -> None:
            key = str(path.relative_to(ROOM / "data"))
            client.upload_file(str(path), BUCKET, key)

        with ThreadPoolExecutor(readers.THREADS) as pool:
            list(pool.map(upload, files))

    def radosgw(self, operation: str) -> None:
        script, port = ROOT / "tests/testbed/radosgw.sh", STORE.rpartition(":")[2]
        command = [script, ROOM / "radosgw", port, operation]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=900)

    def start_proxy(self) -> None:
        requests = ROOM / "requests.log"
        requests.unlink(missing_ok=True)
        self.proxy.start([
            self.arguments.binaries / "store-proxy", "--origin", f"http://{STORE}",
            "--listen", PROXY, "--control", CONTROL, "--delay", self.arguments.delay,
            "--log", requests,
        ], PROXY, CONTROL)
        self.proxy.wait_until(f"http://{CONTROL}/stats")
        self.counter.limit_streams(STREAM_MB_PER_SECOND * 1_000_000)

    def start_larder(self) -> None:
        # Start cold: remove the metadata and the cache, but keep the credentials.
        state = ROOM / "larder"
        for place in (state / "cache", state / "meta"):
            shutil.rmtree(place, ignore_errors=True)
        state.mkdir(mode=0o700, exist_ok=True)
        self.store_keys_file = store_keys = state / "store-keys"
        store_keys.touch(mode=0o600)
        access, secret = self.store_keys
        store_keys.write_text(
            f"[default]\naws_access_key_id = {access}\naws_secret_access_key = {secret}\n"
        )
        settings = state / "larder.toml"
        settings.write_text(
            f'[[mount]]\nname = "{BUCKET}"\nuri = "s3://{BUCKET}"\nendpoint = "http://{PROXY}"\n'
            f'credentials_file = "{store_keys}"\nfreshness = "10m"\nshared = true\n'
        )
        fuse = []
        if os.access("/dev/fuse", os.W_OK):
            try:
                self.mount.mkdir(exist_ok=True)
            except OSError:
                pass  # a stale mount point from a killed run, which Larder cleans up
            fuse = ["--fuse", self.mount]
        else:
            self.mount = None
            print("up: cannot open /dev/fuse; skipping the FUSE mount and its measurements")
        self.larder.start([
            self.larder_binary, "up", "--config", settings, "--state", state,
            "--cache", f"{state}/cache:2GiB", "--s3", S3, "--http", HTTP, *fuse,
            *self.nodes.arguments(1),
        ], S3, HTTP)
        self.larder.wait_until(f"http://{HTTP}/readyz")
        self.larder_keys = keys_in(state / "credentials")

    # --- measurements ----------------------------------------------------------------------

    def measure(self) -> None:
        store = Endpoint(PROXY, *self.store_keys)
        larder = Endpoint(S3, *self.larder_keys)
        epoch = f"an epoch of {data.SHAPE['small']} small files"
        self.read(epoch, "directly", readers.epoch_by_s3, store)
        if self.mount:
            self.read(epoch, "mount, cold", readers.epoch_by_mount, self.mount)
            self.read(epoch, "mount, warm", readers.epoch_by_mount, self.mount)
        else:
            self.read(epoch, "S3, cold", readers.epoch_by_s3, larder)
        self.read(epoch, "S3, warm", readers.epoch_by_s3, larder)

        tpch = f"{len(readers.QUERIES)} TPC-H queries in DuckDB"
        self.read(tpch, "directly", readers.queries_by_s3, store)
        self.read(tpch, "S3, cold", readers.queries_by_s3, larder)
        self.read(tpch, "S3, warm", readers.queries_by_s3, larder)

        megabytes = data.SHAPE["large"] * data.SHAPE["large_bytes"] >> 20
        self.large = large = f"{megabytes} MiB in {data.SHAPE['large']} files"
        self.read(large, "directly", readers.large_by_s3, store)
        if self.mount:
            self.read(large, "mount, cold", readers.large_by_mount, self.mount)
            self.read(large, "mount, warm", readers.large_by_mount, self.mount)
        else:
            self.read(large, "S3, cold", readers.large_by_s3, larder)
        self.read(large, "S3, warm", readers.large_by_s3, larder)

    def measure_nodes(self) -> None:
        """Simulates a cluster on this machine, with a separate cache for each node."""
        for server in self.nodes.servers:
            for place in (ROOM / server.name / "cache", ROOM / server.name / "meta"):
                shutil.rmtree(place, ignore_errors=True)
        print(f"starting {len(self.nodes.servers)} more nodes", flush=True)
        self.nodes.start(self.store_keys_file)
        self.nodes.wait_until_met()
        keys = keys_in(ROOM / "larder" / "cluster-credentials")
        first, second = Endpoint(S3, *keys), Endpoint(self.nodes.address(2), *keys)
        self.read(self.large, "via another node", readers.large_by_s3, second)
        self.nodes.free()
        survivors = [first] if len(self.nodes.servers) == 1 else [first, second]
        self.read(self.large, "a node is killed", self.nodes.read_while_one_dies, survivors)

    def read(self, what: str, how: str, read, place) -> None:
        print(f"reading: {what}, {how}", flush=True)
        self.counter.reset()
        start = time.monotonic()
        cpu_start = time.process_time()
        seen = read(place)
        seconds = time.monotonic() - start
        client_seconds = time.process_time() - cpu_start
        requests = self.counter.requests()
        first = next((row for row in self.rows if row["what"] == what), None)
        if first and first["seen"] != seen:
            raise Broken(f"{what}, {how}: the data differs from the store's")
        self.rows.append({
            "what": what, "how": how, "seen": seen, "seconds": seconds,
            "client_seconds": client_seconds, "requests": requests,
        })

    # --- output ----------------------------------------------------------------------------

    def print_table(self) -> None:
        width = max(len(row["what"]) for row in self.rows)
        line = f"{'workload':{width}}  {'read':16}  seconds  client CPU  store requests"
        print(f"\n{line}\n{'-' * len(line)}")
        before = None
        for row in self.rows:
            what = "" if row["what"] == before else row["what"]
            before = row["what"]
            print(
                f"{what:{width}}  {row['how']:16}  {row['seconds']:7.2f}  "
                f"{row['client_seconds']:10.2f}  {row['requests']:14}"
            )
        print(
            f"\nThe store answers after {self.arguments.delay} and sends {STREAM_MB_PER_SECOND} MB/s "
            "on each connection; the defaults are\n"
            "typical of Amazon S3. All rows of a workload returned the same data. 'client CPU' is "
            "the\nseconds that the reader itself used: no cache makes those shorter.\n"
            f"The requests to the store are in {ROOM}/requests.log.",
            flush=True,
        )

    def print_addresses(self) -> None:
        keys = ROOM / "larder" / "credentials"
        print(f"\nLarder is up: S3 http://{S3}   dashboard http://{HTTP}/")
        if self.mount:
            print(f"files:        {self.mount}/{BUCKET}")
        print(f"try:          AWS_SHARED_CREDENTIALS_FILE={keys} \\")
        print(f"              AWS_ENDPOINT_URL=http://{S3} aws s3 ls s3://{BUCKET}/")
        print(f"              {self.larder_binary} --state {ROOM}/larder status")
        print("Press Ctrl-C to stop everything.", flush=True)


def keys_in(path: Path) -> tuple[str, str]:
    """Returns the credentials of the default profile."""
    profiles = configparser.ConfigParser(interpolation=None)
    profiles.read(path)
    profile = profiles["default"]
    return profile["aws_access_key_id"], profile["aws_secret_access_key"]


if __name__ == "__main__":
    sys.exit(main())
