# SPDX-License-Identifier: Apache-2.0
"""What each kind of store has to show, and servers to show it with."""

import contextlib
import http.server
import json
import os
import subprocess
import threading

import pyarrow
import pyarrow.fs
import pyarrow.parquet
import pytest
from conftest import BINARIES, ROOT, WAIT_S, clean_environment, free_port
from named_keys import code, get


def mount(uri, name="lake", **settings):
    pairs = {"name": name, "uri": uri, **settings}.items()
    return "[[mount]]\n" + "".join(f"{key} = {json.dumps(value, default=str)}\n" for key, value in pairs)


def run_suite(name, environment):
    """Runs tests of larder-ufs as they were built last; answers what they print."""
    built = [it for it in (BINARIES / "deps").glob("it-*.d") if "larder-ufs/tests" in it.read_text()]
    program = max((it.with_suffix("") for it in built if it.with_suffix("").exists()), key=os.path.getmtime)
    environment = {**clean_environment(), **environment}
    done = subprocess.run([program, name, "--include-ignored"], env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout[-2000:]
    return done.stdout


def conforms(uri, environment, **settings):
    config = json.dumps({"uri": uri, "s3": settings})
    assert "1 passed" in run_suite("another_real_store", {**environment, "LARDER_TEST_STORE": config})


@contextlib.contextmanager
def started(script, directory):
    """The address of a server of the testbed."""
    command = ["bash", ROOT / "tests/testbed" / script, directory, str(free_port())]
    subprocess.run(command, check=True, timeout=900)
    try:
        yield f"http://127.0.0.1:{command[-1]}"
    finally:
        subprocess.run([*command, "stop"], check=True)


@contextlib.contextmanager
def serving(answer):
    """The address of a server whose status, headers and body come from `answer(request)`."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.body = self.rfile.read(int(self.headers.get("content-length", 0)))
            status, headers, body = answer(self)
            body = body if isinstance(body, bytes) else json.dumps(body).encode()
            self.send_response_only(status)
            for name, value in {"content-length": len(body), **headers}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else body)

        do_HEAD = do_POST = do_PUT = do_DELETE = do_GET

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def refusal(larder):
    """The sentence with which a start ends."""
    assert larder.spawn().process.wait(WAIT_S) != 0
    return larder.log.read_text().splitlines()[-1]


def is_a_whole_store(larder, scratch):
    """Writes by all faces of a Larder whose mount `lake` is empty, and reads cold."""
    larder.start()
    s3, lake, body = larder.s3, larder.fuse / "lake", os.urandom(70 << 20)
    (scratch / "tree/a").mkdir(parents=True)
    for name, content in {"a/x": b"1", "a-b": b"", "a0 ü+": body}.items():
        (scratch / "tree" / name).write_bytes(content)
    larder.cli("sync", f"file://{scratch}/tree", "/lake/t")
    (lake / "t/a/x").write_text("2")
    (lake / "t/a/x").rename(lake / "t/a/y")
    (lake / "t/a").rename(lake / "t/b")
    assert code(s3.put_object, Bucket="lake", Key="t/a-b", IfNoneMatch="*") == "PreconditionFailed"
    larder.cli("free", "--recursive", "/lake/")
    keys = [it["Key"] for it in s3.list_objects_v2(Bucket="lake")["Contents"]]
    assert keys == ["t/a-b", "t/a0 ü+", "t/b/y"]
    assert [get(s3, key) for key in keys] == [b"", body, b"2"]

    table = pyarrow.table({name: [os.urandom(100) for _ in range(20_000)] for name in "abcd"})
    pyarrow.parquet.write_table(table, lake / "table")
    larder.cli("free", "/lake/table")
    fetched = lambda: json.loads(larder.cli("--json", "status").stdout)["workers"][0]["mounts"][0]["store_read_bytes"]
    by_s3 = pyarrow.fs.S3FileSystem(access_key=larder.access, secret_key=larder.secret,
                                    endpoint_override=larder.url, region="us-east-1")
    before = fetched()
    assert pyarrow.parquet.read_table("lake/table", columns=["b"], filesystem=by_s3) == table.select(["b"])
    assert fetched() - before < 1.1 * (lake / "table").stat().st_size / 4

    larder.cli("free", "/lake/t/a0 ü+")
    with open(lake / "t/a0 ü+", "rb", buffering=0) as file:
        assert file.read(10) == body[:10]
        s3.put_object(Bucket="lake", Key="t/a0 ü+", Body=bytes(len(body)))
        with pytest.raises(OSError, match="Stale"):
            os.pread(file.fileno(), 10, 50 << 20)
    subprocess.run(["rm", "-r", lake / "t", lake / "table"], check=True)
    assert s3.list_objects_v2(Bucket="lake")["KeyCount"] == 0
