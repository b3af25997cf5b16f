# SPDX-License-Identifier: Apache-2.0
"""Finds the data-parallel rank of a process that may hold only a part of a model.

The ranks of one *replica* share a model by tensor, context or pipeline parallelism, and need the
same batches. Lightning, Accelerate and Transformers describe that with the names of a
`DeviceMesh`'s dimensions. They pass the mesh to no sampler, and torch keeps no list of meshes, so
the garbage collector finds them. Torch is used only if it is imported.
"""

import functools
import gc
import re
import sys
from collections.abc import Iterable, Iterator
from typing import Any

from ._ranks import FRAMEWORKS, Placement

# The words in the names of mesh dimensions and process groups.
_SAME_BATCH = {"tp", "cp", "pp", "tensor", "context", "pipeline"}
_OWN_BATCH = {"dp", "ddp", "fsdp", "hsdp", "efsdp", "data", "batch", "ep", "etp", "expert"}
# Some kinds of sequence parallelism split one batch, and others take turns with each rank's.
_AMBIGUOUS = {"sp", "sequence"}
_NEUTRAL = {"mesh", "group", "model", "parallel", "and"}

_MESH = "torch.distributed.device_mesh.DeviceMesh"
_STRATEGIES = (
    "lightning.fabric.strategies.ParallelStrategy",
    "lightning.pytorch.strategies.ParallelStrategy",
    "lightning_fabric.strategies.ParallelStrategy",
    "pytorch_lightning.strategies.ParallelStrategy",
)


def replica_placement(process: Placement) -> Placement:
    """Returns the placement of this process's replica, given its own in the process group.

    Raises `ValueError` if ranks share a model in a way that does not tell.
    """
    if process.world_size == 1:
        return process
    # A search visits every object, and a loop may ask for its length at each step. Each mesh
    # holds a reference to its class, so a new one changes the count.
    return _search(process, sys.getrefcount(_imported(_MESH) or _search))


def forget() -> None:
    """Makes the next call of `replica_placement` search again."""
    _search.cache_clear()


@functools.lru_cache(maxsize=1)
def _search(process: Placement, _mesh_references: int) -> Placement:
    if told := _told_by_strategy(process):
        return told
    meshes = list(filter(_has_this_rank, _instances(_subclasses(_MESH))))
    leaders = _leaders(meshes, process.world_size)
    own = leaders[process.rank]
    for cause, ranks in _signs_of_sharing(meshes, process.rank):
        if any(rank >= len(leaders) or leaders[rank] != own for rank in ranks):
            raise ValueError(
                f"cannot tell which ranks need the same samples: {cause} suggests that several "
                "share one model; pass the data-parallel rank and the number of data-parallel "
                "groups to Sampler as rank and world_size"
            )
    replicas = sorted(set(leaders))
    return Placement(replicas.index(own), len(replicas))


def _told_by_strategy(process: Placement) -> Placement | None:
    """Asks a Lightning strategy that has its own way to divide the samples, and maybe no mesh."""
    custom = [
        cls
        for cls in _subclasses(*_STRATEGIES)
        if (getter := getattr(cls.distributed_sampler_kwargs, "fget", None))
        and not getter.__module__.startswith(FRAMEWORKS)
    ]
    for strategy in _instances(custom):
        try:
            told = strategy.distributed_sampler_kwargs or {}
        except (AssertionError, AttributeError, RuntimeError):
            continue  # It is not set up.
        if "rank" in told and told.get("num_replicas", process.world_size) < process.world_size:
            return Placement(told["rank"], told["num_replicas"])
    return None


def _leaders(meshes: Iterable[Any], world_size: int) -> list[int]:
    """Returns the lowest rank of each rank's replica.

    A program may have several views of its ranks, of which only one names a dimension. So two
    ranks belong together if any mesh of all ranks says so.
    """
    parents = list(range(world_size))

    def leader(rank: int) -> int:
        while parents[rank] != rank:
            rank = parents[rank]
        return rank

    for mesh in meshes:
        for dimension, name in enumerate(mesh.mesh_dim_names or ()):
            if mesh.size() == world_size and _is_named(name, _SAME_BATCH):
                for ranks in _rows(mesh, dimension):
                    lowest, *others = sorted(set(map(leader, ranks)))
                    for other in others:
                        parents[other] = lowest
    return list(map(leader, range(world_size)))


def _signs_of_sharing(meshes: Iterable[Any], rank: int) -> Iterator[tuple[str, list[int]]]:
    """Yields what suggests that `rank` shares a model, and with which ranks."""

    def peers(mesh: Any, dimension: int) -> list[int]:
        return next((it for it in _rows(mesh, dimension) if rank in it), [])

    for mesh in meshes:
        for dimension, name in enumerate(mesh.mesh_dim_names or ()):
            if _is_named(name, _SAME_BATCH | _AMBIGUOUS):
                yield f"the mesh dimension {name!r}", peers(mesh, dimension)
    if meshes:
        for mesh, dimension in _parameter_dimensions():
            yield "a parameter that is sharded without FSDP", peers(mesh, dimension)
    distributed = sys.modules["torch.distributed"]
    for stage in _instances(_subclasses("torch.distributed.pipelining.stage._PipelineStageBase")):
        group = stage.group or distributed.group.WORLD
        yield "a pipeline stage", distributed.get_process_group_ranks(group)
    # Megatron describes its groups, and those of a mesh outlive it.
    world = _imported("torch.distributed.distributed_c10d._world")
    for group in list(getattr(world, "pg_map", ())):
        if _is_named(name := getattr(group, "group_desc", ""), _SAME_BATCH):
            yield f"the process group {name!r}", distributed.get_process_group_ranks(group)


def _parameter_dimensions() -> set[tuple[Any, int]]:
    """Returns the mesh dimensions that shard parameters, except those of data parallelism."""
    fsdp = "torch.distributed.fsdp.FSDPModule", "torch.distributed._composable.fsdp.FSDPModule"
    # FSDP makes a subclass for each module that it shards, and takes the outermost dimension.
    skipped = 1 if any(it.__name__ != "FSDPModule" for it in _subclasses(*fsdp)) else 0
    parameter, found = _imported("torch.nn.Parameter"), set()
    for tensor in _instances(_subclasses("torch.distributed.tensor.DTensor")):
        if isinstance(tensor, parameter) and _has_this_rank(mesh := tensor.device_mesh):
            sharded = [at for at, it in enumerate(tensor.placements) if not it.is_replicate()]
            names = mesh.mesh_dim_names or [""] * mesh.ndim
            found |= {(mesh, at) for at in sharded[skipped:] if not _words(names[at]) & _OWN_BATCH}
    return found


def _has_this_rank(mesh: Any) -> bool:
    try:
        return mesh.get_coordinate() is not None
    except AttributeError:  # It is XLA's, or its constructor has not finished.
        return False


def _rows(mesh: Any, dimension: int) -> list[list[int]]:
    """Returns the groups of ranks whose coordinates differ only in `dimension`."""
    return list(mesh.mesh.movedim(dimension, -1).reshape(-1, mesh.size(dimension)).tolist())


def _is_named(name: str, kinds: set[str]) -> bool:
    words = _words(name) - _NEUTRAL
    return bool(words) and words <= kinds


def _words(name: str) -> set[str]:
    return set(re.findall("[a-z]+", str(name).lower()))


def _imported(path: str) -> Any:
    module, _, name = path.rpartition(".")
    return getattr(sys.modules.get(module), name, None)


def _subclasses(*paths: str) -> list[Any]:
    """Returns those of the named classes that are imported, and all their subclasses."""
    classes = [it for it in map(_imported, paths) if isinstance(it, type)]
    for cls in classes:
        classes.extend(type.__subclasses__(cls))
    return classes


def _instances(classes: list[Any]) -> list[Any]:
    return [it for it in gc.get_referrers(*classes) if type(it) in classes] if classes else []
