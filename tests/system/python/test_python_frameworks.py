# SPDX-License-Identifier: Apache-2.0
"""Frameworks on `larder://`, the example that trains a model, and the guide."""

import json
import os
import re
import subprocess
import sys

import pytest
from support.fsspec_lake import running_lake
from support.harness import FULL, ROOT, clean_environment, free_port

pytestmark = [FULL, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def cloud(package, minio, tmp_path_factory):
    with running_lake(minio, tmp_path_factory.mktemp("frameworks")) as running:
        yield running
        assert running.uploads() == []


@pytest.fixture
def python(cloud, package_path, tmp_path):
    environment = {
        **clean_environment(), "PYTHONPATH": package_path, "LARDER_STATE": cloud.larder.state,
        "GLOO_SOCKET_IFNAME": "lo", "OMP_NUM_THREADS": "1", "HOME": tmp_path,
        # HF_HUB_OFFLINE would block larder:// too. These keep `datasets` on the loopback.
        "HF_ENDPOINT": cloud.larder.http, "HF_UPDATE_DOWNLOAD_COUNTS": "0", "HF_HUB_DISABLE_TELEMETRY": "1",
        # These keep Ray on the loopback. Nothing listens at the proxy's port.
        "RAY_USAGE_STATS_ENABLED": "0", "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0", "no_proxy": "127.0.0.1",
        **dict.fromkeys(["http_proxy", "https_proxy"], f"http://127.0.0.1:{free_port()}"),
        "AWS_ENDPOINT_URL": cloud.store.url, **cloud.store.environment(),
    }

    def run(script, *arguments, interpreter=ROOT / ".tools/torch/bin/python", launcher=()):
        command = [interpreter, *launcher, ROOT / script, *arguments]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=500)
        assert done.returncode == 0, done.stderr[-6000:]
        assert "never closed" not in done.stderr
        return done.stdout

    return run


@pytest.fixture
def scenario(cloud, python, tmp_path):
    def run(name):
        root = cloud.directory()
        output = python("tests/system/programs/fsspec_by_torch.py", name, f"larder://{root}", tmp_path)
        return output, {key: len(body) for key, body in cloud.stored(root).items() if body}

    return run


def test_torch_save_and_load(scenario):
    output, sizes = scenario("save_and_load")
    assert "failed as intended" in output and sizes["last.pt"] > 40_000_000


def test_distributed_checkpoints_of_two_ranks(scenario):
    files = (".metadata", "__0_0.distcp", "__1_0.distcp")
    assert set(scenario("distributed_checkpoint")[1]) == {f"{it}/{file}" for it in ("sync", "async") for file in files}


def test_datasets_of_hugging_face(scenario):
    assert "saved/train/data-00001-of-00002.arrow" in scenario("hugging_face")[1]


def train_on_two_ranks(cloud, python, case, directory):
    cloud.filesystem().pipe({f"lake/numbers/{it:03}": b"%d" % it for it in range(60)})
    torchrun = ["-m", "torch.distributed.run", "--nproc-per-node=2", "--master-addr=127.0.0.1", f"--master-port={free_port()}"]
    python("tests/system/programs/train_by_frameworks.py", case, directory, launcher=torchrun)


@pytest.mark.parametrize("case", ["lightning", "accelerate", "trainer"])
def test_a_resumed_run_continues_with_the_same_samples(cloud, python, tmp_path, case):
    train_on_two_ranks(cloud, python, f"resume_{case}", tmp_path)  # which compares them


@pytest.mark.parametrize("case", ["lightning", "accelerate", "accelerate_split", "accelerate_dispatch", "trainer", "slurm"])
def test_two_ranks_see_each_sample_once_an_epoch(cloud, python, tmp_path, case):
    train_on_two_ranks(cloud, python, case, tmp_path)
    ranks = [json.loads((tmp_path / f"rank-{it}.json").read_text()) for it in range(2)]
    epochs = [ranks[0]["seen"][it] + ranks[1]["seen"][it] for it in range(2)]
    assert epochs[0] != epochs[1] and sorted(epochs[0]) == sorted(epochs[1]) == list(range(60))
    # When it dispatches, the first rank reads for both.
    read = [epochs[0] + epochs[1], []] if "dispatch" in case else [it["seen"][0] + it["seen"][1] for it in ranks]
    assert [sorted(it["announced"]) for it in ranks] == list(map(sorted, read))


@pytest.mark.parametrize("caller", ["pandas", "polars", "zarr", "dask", "ray", "datasets", "lightning"])
def test_a_caller_of_fsspec_does_the_same_as_with_s3fs(cloud, python, caller, request):
    if caller == "ray" and "LARDER_TEST_ISOLATED" not in os.environ:
        # Ray asks the clouds' metadata services as it starts, so the test runs again without a network.
        isolated = ["unshare", "--net", "sh", "-ec", 'ip link set lo up; LARDER_TEST_ISOLATED=1 exec "$@"', "-"]
        own = {name: it for name, it in os.environ.items() if not name.startswith("PYTEST_")}
        subprocess.run([*isolated, sys.executable, "-m", "pytest", f"{__file__}::{request.node.name}"], env=own, check=True)
        return
    roots = cloud.directory(), cloud.directory()
    urls = f"larder://{roots[0]}", roots[1].replace("lake", f"s3://{cloud.bucket}")
    ours, theirs = json.loads(python("tests/system/programs/fsspec_callers.py", caller, *urls).splitlines()[-1])
    assert ours == theirs and all(ours)
    # Ray numbers its files by the dataset, and Dask names them at random.
    files = [sorted(re.sub(r"[^/]*_\d{6}|[0-9a-f]{32}", "", key) for key in cloud.stored(it) if not f"/{key}".endswith("/"))
             for it in roots]
    assert files[0] == files[1]


def test_datasets_streams_tar_shards(cloud, python):
    output = python("tests/system/programs/fsspec_callers.py", "tar_shards", f"larder://{cloud.directory()}")
    assert json.loads(output.splitlines()[-1]) == [[f"{shard}{at}" for shard in range(2) for at in range(6)]]


def test_the_example_learns_and_resumes(cloud, python):
    def train(checkpoint, steps, *options):
        output = python("python/examples/train.py", "/lake@shapes/shapes", f"larder://lake/runs/{checkpoint}",
                        "--steps", str(steps), *options)
        return re.findall(r"step (\d+): loss ([\d.]+), accuracy ([\d.]+)", output)

    whole = train("whole.pt", 60, "--make-data")
    assert float(whole[0][2]) < 0.7 and float(whole[-1][2]) > 0.9
    # The snapshot keeps the data.
    cloud.filesystem().rm("lake/shapes", recursive=True)
    assert train("resumed.pt", 30, "--make-data") + train("resumed.pt", 60) == whole


def test_the_snippets_of_the_guide(cloud, python, tmp_path):
    snippets = re.findall(r"```python\n(.*?)```", (ROOT / "docs/training.md").read_text(), re.DOTALL)
    # No environment has both Polars and torch.
    middle = next(at for at, it in enumerate(snippets) if "import datasets" in it)
    # Arrow's threads can abort an interpreter that is shutting down: apache/arrow#34314.
    (tmp_path / "tables.py").write_text("".join(snippets[:middle]) + "import os; os._exit(0)\n")
    (tmp_path / "models.py").write_text("".join(snippets[middle:]))
    python(tmp_path / "tables.py", interpreter=sys.executable)
    python(tmp_path / "models.py")
    assert cloud.filesystem().cat("lake/train.csv") == b"text,split\na,train\nb,train\n"
    assert ".metadata" in cloud.stored("lake/runs/step-200")
