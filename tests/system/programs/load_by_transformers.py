# SPDX-License-Identifier: Apache-2.0
"""Loads models and a dataset from `HF_ENDPOINT`; prints what they give, as JSON."""

import json

import datasets
import huggingface_hub
import transformers

TEXT = "Larder keeps 123 models près de chez vous."

# No task is given, so it comes from the repository's description.
pipeline = transformers.pipeline(model="org/encoder")
tokenizers = [transformers.AutoTokenizer.from_pretrained("org/mistral", fix_mistral_regex=it) for it in (True, False)]
print(json.dumps({
    "task": pipeline.task,
    "ids": pipeline.tokenizer(TEXT)["input_ids"],
    "output": pipeline(TEXT),
    "mistral_ids": [it("x 123")["input_ids"] for it in tokenizers],
    "rows": datasets.load_dataset("org/set", split="train").to_list(),
    "streamed": list(datasets.load_dataset("org/set", split="train", streaming=True)),
    "files": sorted(huggingface_hub.HfFileSystem().glob("datasets/org/set/**")),
}))
