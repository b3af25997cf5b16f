# SPDX-License-Identifier: Apache-2.0
"""The manual's examples work as they are written."""

import pathlib
import re
import shlex
import subprocess
import sys

import pytest
from support.harness import BINARIES, ROOT, WAIT_S, clean_environment, free_port, is_mounted, until

QUICKSTART = ROOT / "docs/quickstart.md"


def blocks(text, language):
    return re.findall(rf"^```({language})\n(.*?)^```", text, re.DOTALL | re.MULTILINE)


EXAMPLES = [
    pytest.param(example, id=f"{page.stem}-{at}")
    for page in sorted(ROOT.glob("docs/*.md"))
    for at, (_, example) in enumerate(blocks(page.read_text(), "toml"))
]


def test_the_quickstart(minio, tmp_path):
    bucket, port = minio.bucket(), free_port(2)
    text = QUICKSTART.read_text().replace("my-bucket", bucket).replace("9710", str(port))
    environment = clean_environment() | minio.environment() | {
        "HOME": str(tmp_path), "AWS_ENDPOINT_URL": minio.url,
        "LARDER_S3": f"127.0.0.1:{port}", "LARDER_HTTP": f"127.0.0.1:{port + 1}",
    }
    environment["PATH"] = f"{BINARIES}:{pathlib.Path(sys.executable).parent}:{environment['PATH']}"
    (_, start), *steps = blocks(text, "sh|python")
    script = "\n".join(code if language == "sh" else f"python -c {shlex.quote(code)}" for language, code in steps)
    with open(log := tmp_path / "log", "w") as output:
        command = ["bash", "-ec", start.replace("larder up", "exec larder up")]
        server = subprocess.Popen(command, env=environment, stdout=output, stderr=output)
    try:
        until(lambda: "\nready" in log.read_text() or server.poll() is not None)
        assert is_mounted(tmp_path / "mnt"), log.read_text()
        done = subprocess.run(["bash", "-ec", script], env=environment, capture_output=True, text=True, check=False)
    finally:
        server.terminate()
        server.wait(WAIT_S)
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("hello\n") and re.search(r" hello.txt\nb'hello\\n' (hit|revalidated)\n$", done.stdout), done.stdout
    assert minio.s3.get_object(Bucket=bucket, Key="hello.txt")["Body"].read() == b"hello\n"


@pytest.fixture(scope="module")
def named_files(tmp_path_factory):
    """A directory with the certificates and tokens that the examples name."""
    directory = tmp_path_factory.mktemp("files")
    certificate = "openssl req -x509 -newkey ec -pkeyopt group:P-256 -nodes -subj /CN=a -keyout key.pem -out ca.crt"
    script = f"{certificate} && cp ca.crt fullchain.pem && openssl rand -hex 32 | tee token > webhook-token"
    subprocess.run(["sh", "-c", script], cwd=directory, umask=0o077, capture_output=True, check=True)
    return directory


@pytest.mark.parametrize("example", EXAMPLES)
def test_each_configuration_example_is_valid(example, named_files, tmp_path):
    # An example shows only its own tables, which may refer to the mounts and files of a whole configuration.
    mounts = {name for name in ["lake", "old"] if f'[[mount]]\nname = "{name}"' not in example}
    example += "".join(f'[[mount]]\nname = "{it}"\nuri = "s3://{it}"\nwritable = true\n' for it in mounts)
    (file := tmp_path / "larder.toml").write_text(re.sub(r'(?<=_file = ")/.*/', f"{named_files}/", example))
    environment = clean_environment() | {"HOME": str(tmp_path)}
    done = subprocess.run([BINARIES / "larder", "config", "check", file], env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
