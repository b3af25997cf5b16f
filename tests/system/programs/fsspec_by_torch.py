# SPDX-License-Identifier: Apache-2.0
"""Uses `larder://` from PyTorch and `datasets`; runs in .tools/torch: SCENARIO URL SCRATCH."""

import io
import sys

import fsspec
import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch.distributed.tensor import Shard, distribute_tensor, init_device_mesh


def save_and_load(url: str, _scratch: str) -> None:
    state = {"weights": torch.arange(10_000_000, dtype=torch.float32), "step": 7}
    with fsspec.open(f"{url}/last.pt", "wb") as file:
        torch.save(state, file)
    try:
        with fsspec.open(f"{url}/last.pt", "wb") as file:
            torch.save({"unpicklable": lambda: 0}, file)
    except Exception:
        print("failed as intended")
    with fsspec.open(f"{url}/last.pt") as file:
        data, _ = file.read(), file.seek(0)
        for loaded in (torch.load(file), torch.load(io.BytesIO(data))):
            assert torch.equal(loaded["weights"], state["weights"]) and loaded["step"] == 7


def checkpoint_on_rank(rank: int, url: str, scratch: str) -> None:
    dist.init_process_group("gloo", f"file://{scratch}/rendezvous", rank=rank, world_size=2)
    mesh = init_device_mesh("cpu", (2,))
    whole = torch.arange(10_000_000, dtype=torch.float32).reshape(1000, -1)

    def state(factor: int, dimension: int = 0) -> dict[str, object]:
        return {"weights": distribute_tensor(whole * factor, mesh, [Shard(dimension)]), "step": factor}

    dcp.save(state(1), checkpoint_id=f"{url}/sync")
    dcp.save(state(2), checkpoint_id=f"{url}/sync")
    dcp.async_save(state(3), checkpoint_id=f"{url}/async").result()
    for name, factor in [("sync", 2), ("async", 3)]:
        loaded = state(0, dimension=1)
        dcp.load(loaded, checkpoint_id=f"{url}/{name}")
        assert torch.equal(loaded["weights"].full_tensor(), whole * factor) and loaded["step"] == factor
    dist.destroy_process_group()


def distributed_checkpoint(url: str, scratch: str) -> None:
    torch.multiprocessing.spawn(checkpoint_on_rank, (url, scratch), nprocs=2)


def hugging_face(url: str, _scratch: str) -> None:
    import datasets

    ids = list(range(400))
    source = datasets.Dataset.from_dict({"id": ids, "text": list(map(str, ids))})
    for at in range(4):
        source.shard(4, at).to_parquet(f"{url}/data/train-{at}.parquet")
    source.to_json(f"{url}/data/all.jsonl.gz", compression="gzip")
    for kind, pattern in [("parquet", "*.parquet"), ("json", "*.jsonl.gz")]:
        loaded = datasets.load_dataset(kind, data_files=f"{url}/data/{pattern}", split="train")
        assert list(loaded["id"]) == ids
        stream = datasets.load_dataset(kind, data_files=f"{url}/data/{pattern}", split="train", streaming=True)
        assert [it["id"] for it in stream] == ids
    stream = datasets.load_dataset("parquet", data_files=f"{url}/data/*.parquet", split="train", streaming=True)
    for method in ("fork", "spawn"):
        loader = torch.utils.data.DataLoader(stream, batch_size=50, num_workers=2, multiprocessing_context=method)
        assert sorted(int(it) for batch in loader for it in batch["id"]) == ids
    datasets.DatasetDict(train=source).save_to_disk(f"{url}/saved", num_shards={"train": 2})
    assert datasets.load_from_disk(f"{url}/saved")["train"].to_dict() == source.to_dict()


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
