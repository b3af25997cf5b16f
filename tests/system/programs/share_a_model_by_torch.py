# SPDX-License-Identifier: Apache-2.0
"""Runs one case of test_python_model_parallel.py: `share_a_model_by_torch.py CASE RANKS DIRECTORY PORT`.

Prints, for each rank, the samples that it got or the error that it met.
"""

import gc
import json
import os
import sys
from collections.abc import Iterable
from typing import Any

import larder
import torch
from torch import distributed
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
from torch.distributed.tensor.parallel import ColwiseParallel, parallelize_module
from torch.utils.data import DataLoader

CASE, RANKS, DIRECTORY, PORT = sys.argv[1], int(sys.argv[2]), sys.argv[3], sys.argv[4]
DATA = range(8)
# What a training program would hold until its end.
KEPT: list[Any] = []


def make_loader(**options: int) -> DataLoader:
    return DataLoader(DATA, 2, sampler=larder.Sampler(DATA, shuffle=False, **options))


def drawn(loader: Iterable[torch.Tensor] | None = None) -> list[int]:
    loader = make_loader() if loader is None else loader
    length, batches = len(loader), list(loader)
    assert len(batches) == length
    return torch.cat(batches).tolist()


def make_mesh(**sizes: int) -> Any:
    KEPT.append(init_device_mesh("cpu", tuple(sizes.values()), mesh_dim_names=tuple(sizes)))
    return KEPT[-1]


def make_model() -> torch.nn.Module:
    KEPT.append(torch.nn.Linear(4, 4))
    return KEPT[-1]


def fabric(strategy: Any = None) -> list[int]:
    from lightning.fabric import Fabric
    from lightning.fabric.strategies import ModelParallelStrategy

    strategy = strategy or ModelParallelStrategy(lambda model, _: model, RANKS // 2, 2)
    fabric, loader = Fabric(accelerator="cpu", devices=RANKS, strategy=strategy), make_loader()
    fabric.launch()
    return drawn(fabric.setup_dataloaders(loader))


def own_strategy() -> list[int]:
    from lightning.fabric.strategies import DDPStrategy

    class Pairs(DDPStrategy):
        @property
        def distributed_sampler_kwargs(self) -> dict[str, int]:
            return {"num_replicas": self.world_size // 2, "rank": self.global_rank // 2}

    return fabric(Pairs())


def lightning() -> list[int]:
    import lightning

    class Model(lightning.LightningModule):
        def configure_model(self) -> None:
            self.layer = torch.nn.Linear(1, 1)

        def training_step(self, batch: torch.Tensor) -> torch.Tensor:
            seen.extend(batch.tolist())
            return self.layer(batch[:, None].float()).mean()

        def configure_optimizers(self) -> torch.optim.Optimizer:
            return torch.optim.SGD(self.parameters(), lr=0.0)

    seen: list[int] = []
    strategy = lightning.pytorch.strategies.ModelParallelStrategy(RANKS // 2, 2)
    lightning.Trainer(accelerator="cpu", devices=RANKS, strategy=strategy, max_epochs=1, logger=False,
                      enable_checkpointing=False, enable_progress_bar=False).fit(Model(), make_loader())
    return seen


def prepared(**options: bool) -> tuple[larder.Sampler, DataLoader]:
    from accelerate import PartialState
    from accelerate.data_loader import prepare_data_loader
    from accelerate.parallelism_config import ParallelismConfig

    # `Accelerator` makes these calls, but only on GPUs.
    device, loader = PartialState(cpu=True).device, make_loader()
    KEPT.append(mesh := ParallelismConfig(dp_shard_size=RANKS // 2, tp_size=2).get_device_mesh("cpu"))
    return loader.sampler, prepare_data_loader(loader, device, put_on_device=True, torch_device_mesh=mesh, **options)


def accelerate() -> list[int]:
    return drawn(prepared()[1])


accelerate_in_pairs = accelerate


def accelerate_dispatch() -> list[int]:
    """Resumes after one batch, from the state of the rank that reads for all."""
    sampler, loader = prepared(dispatch_batches=True)
    seen, states = next(iter(loader)).tolist(), [sampler.state_dict(consumed=2)]
    distributed.broadcast_object_list(states)
    sampler.load_state_dict(states[0])
    return seen + torch.cat(list(loader)).tolist()


def transformers() -> list[int]:
    import transformers
    from transformers.distributed import DistributedConfig

    sizes = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 2}
    path = f"{DIRECTORY}/model"
    if distributed.get_rank() == 0:
        transformers.LlamaForCausalLM(transformers.LlamaConfig(vocab_size=8, **sizes)).save_pretrained(path)
    distributed.barrier()
    config = DistributedConfig(tp_size=2)
    KEPT.append(transformers.LlamaForCausalLM.from_pretrained(path, distributed_config=config))
    return drawn()


def late_mesh() -> list[int]:
    loader = make_loader()
    next(iter(loader))
    make_mesh(cp=2)
    return drawn(loader)


def pipeline_outermost() -> list[int]:
    make_mesh(pp=2, dp=2)
    return drawn()


def two_views() -> list[int]:
    make_mesh(batch=2, cp=2)
    fully_shard(make_model(), mesh=make_mesh(fsdp=4, tp=1)["fsdp"])
    return drawn()


def rank_alone() -> list[int]:
    return drawn(make_loader(rank=make_mesh(dp=2, tp=2).get_local_rank("dp")))


def resume_with_tensor_parallelism() -> list[int]:
    """Continues an epoch of which all ranks have taken one sample each."""
    first, loader = larder.Sampler(DATA, shuffle=False), make_loader()
    next(iter(first))
    make_mesh(dp=2, tp=2)
    loader.sampler.load_state_dict(first.state_dict())
    return torch.cat(list(loader)).tolist()


def fsdp() -> list[int]:
    fully_shard(make_model(), mesh=init_device_mesh("cpu", (RANKS,)))
    return drawn()


def hsdp() -> list[int]:
    fully_shard(make_model(), mesh=make_mesh(outer=2, inner=2))
    return drawn()


def experts() -> list[int]:
    parallelize_module(make_model(), make_mesh(ep=2), ColwiseParallel())
    return drawn()


def unnamed_mesh() -> list[int]:
    parallelize_module(make_model(), init_device_mesh("cpu", (RANKS,)), ColwiseParallel())
    return drawn()


def unknown_names() -> list[int]:
    mesh = make_mesh(outer=2, inner=2)
    fully_shard(parallelize_module(make_model(), mesh["inner"], ColwiseParallel()), mesh=mesh["outer"])
    return drawn()


def sequence() -> list[int]:
    make_mesh(sp=2)
    return drawn()


def pipeline_stage() -> list[int]:
    from torch.distributed.pipelining import PipelineStage

    KEPT.append(PipelineStage(make_model(), distributed.get_rank(), RANKS, torch.device("cpu")))
    return drawn()


def described_group() -> list[int]:
    distributed.new_group(group_desc="TENSOR_MODEL_PARALLEL_GROUP")
    return drawn()


def frozen_mesh() -> list[int]:
    make_mesh(dp=2, tp=2)
    gc.freeze()
    return drawn()


def remedy() -> list[int]:
    make_mesh(sp=2)
    return drawn(make_loader(rank=0, world_size=1))


def run(rank: int) -> None:
    os.environ.update(RANK=str(rank), LOCAL_RANK=str(rank), WORLD_SIZE=str(RANKS), LOCAL_WORLD_SIZE=str(RANKS),
                      MASTER_ADDR="127.0.0.1", MASTER_PORT=PORT, TORCHELASTIC_RUN_ID="test")
    distributed.init_process_group("gloo", f"file://{DIRECTORY}/group", rank=rank, world_size=RANKS)
    try:
        outcome = globals()[CASE]()
    except ValueError as error:
        outcome = str(error)
    distributed.all_gather_object(outcomes := [None] * RANKS, outcome)
    if rank == 0:
        print(json.dumps(outcomes), flush=True)
    distributed.barrier()


if __name__ == "__main__":
    torch.multiprocessing.start_processes(run, nprocs=RANKS, start_method="fork")
