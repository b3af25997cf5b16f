# SPDX-License-Identifier: Apache-2.0
"""The manual's examples of configuration are valid. `test_guides.py` runs its commands."""

import re
import subprocess

import pytest
from support.harness import BINARIES, ROOT, clean_environment


def blocks(text, language):
    return re.findall(rf"^```({language})\n(.*?)^```", text, re.DOTALL | re.MULTILINE)


EXAMPLES = [
    pytest.param(example, id=f"{page.stem}-{at}")
    for page in sorted([*ROOT.glob("docs/*.md"), *ROOT.glob("docs/recipes/*.md")])
    for at, (_, example) in enumerate(blocks(page.read_text(), "toml"))
]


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
