# SPDX-License-Identifier: Apache-2.0
"""`transformers` and `datasets` get the same through Larder as from the hub."""

import io
import json
import random
import subprocess

import pyarrow
import pyarrow.parquet
import pytest
from support.harness import FULL, ROOT, clean_environment
from support.hub_mock import Repository
from support.hub_site import hub, new_larder  # noqa: F401
from support.stores import mount

MODEL = ROOT / ".tools/models/all-MiniLM-L6-v2"


def mistral_tokenizer():
    """Its pattern keeps digits together, and the repaired one splits them. `transformers` repairs
    only large vocabularies."""
    tokens = ["x", "Ġ", "1", "2", "3", "12", "123", *(f"filler{at}" for at in range(100_001))]
    byte_level = {"type": "ByteLevel", "add_prefix_space": False, "trim_offsets": True, "use_regex": False}
    split = {"type": "Split", "pattern": {"Regex": r"\p{L}+|\p{N}+|\s+"}, "behavior": "Isolated", "invert": False}
    model = {"type": "BPE", "vocab": {it: at for at, it in enumerate(tokens)}, "merges": [["1", "2"], ["12", "3"]]}
    files = {
        "tokenizer.json": {"version": "1.0", "added_tokens": [], "model": model, "decoder": byte_level,
                           "pre_tokenizer": {"type": "Sequence", "pretokenizers": [split, byte_level]}},
        "tokenizer_config.json": {"tokenizer_class": "PreTrainedTokenizerFast"},
        "config.json": {"model_type": "mistral", "transformers_version": "4.50.0"},
    }
    return {name: json.dumps(it).encode() for name, it in files.items()}


def load(endpoint, home):
    command = [ROOT / ".tools/torch/bin/python", ROOT / "tests/system/programs/load_by_transformers.py"]
    environment = {**clean_environment(), "HF_ENDPOINT": endpoint, "HF_HOME": home, "HF_HUB_DISABLE_TELEMETRY": "1",
                   "HF_UPDATE_DOWNLOAD_COUNTS": "0", "OMP_NUM_THREADS": "1"}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=400)
    assert done.returncode == 0, done.stderr[-4000:]
    return json.loads(done.stdout)


@FULL
@pytest.mark.timeout(900)
def test_token_ids_and_outputs_equal_those_of_a_direct_load(hub, new_larder, tmp_path):  # noqa: F811
    numbers = random.Random(3)
    rows = [{"id": at, "text": numbers.randbytes(100).hex()} for at in range(2_000)]
    pyarrow.parquet.write_table(pyarrow.Table.from_pylist(rows), table := io.BytesIO(), row_group_size=500)
    encoder = {it.name: it.read_bytes() for it in MODEL.iterdir() if it.is_file()}
    hub.repositories = {
        "models/org/encoder": Repository(encoder, pipeline_tag="feature-extraction", library_name="transformers"),
        "models/org/mistral": Repository(mistral_tokenizer(), tags=["base_model:mistralai/Mistral-Small"]),
        "datasets/org/set": Repository({"README.md": b"# A set\n", "data/train-00000-of-00001.parquet": table.getvalue()}),
    }
    config = "".join(mount(f"hf://{it}", it.split("/")[-1], endpoint=hub.url, anonymous=True) for it in hub.repositories)
    (larder := new_larder({}, config=config)).start()

    through = load(larder.http, tmp_path / "through")
    assert hub.count("/org/encoder/resolve/") <= 2 * len(encoder)
    assert through == load(hub.url, tmp_path / "direct")
    assert through["rows"] == through["streamed"] == rows
    assert through["mistral_ids"] == [[0, 1, 2, 3, 4], [0, 1, 6]]
    assert (through["task"], len(through["output"][0]), len(through["output"][0][0])) == (
        "feature-extraction", len(through["ids"]), 384)
