# SPDX-License-Identifier: Apache-2.0
"""Finds out who divides the samples and counts the epochs: the sampler, or a framework.

If both divide, most samples are never seen. Lightning, Ray and Ignite leave a `DistributedSampler`
alone. Accelerate wraps every sampler and tells it nothing, so it is recognized on the call stack.
"""

import functools
import inspect
import operator
import os
import sys
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

# The variables in which launchers that set no `RANK` give the number of processes.
_TASK_COUNTS = ("SLURM_STEP_NUM_TASKS", "OMPI_COMM_WORLD_SIZE", "PMI_SIZE")
FRAMEWORKS = ("accelerate.", "lightning.", "lightning_fabric.", "pytorch_lightning.")


class Placement(NamedTuple):
    """The position of this process among the ranks."""

    rank: int
    world_size: int


class OuterShard(NamedTuple):
    """A wrapper that draws the whole order, and keeps a part of it."""

    name: str
    ranks: int
    keeps: Callable[[int], bool]
    """Whether this process reads the sample at a position of the order."""


def group_placement() -> Placement | None:
    """Returns the placement in torch's process group. Uses torch only if it is imported."""
    distributed = sys.modules.get("torch.distributed")
    if distributed is None or not (distributed.is_available() and distributed.is_initialized()):
        return None
    return Placement(distributed.get_rank(), distributed.get_world_size())


def placement(rank: int | None, world_size: int | None, default: Placement | None) -> Placement:
    """Completes the arguments from `default`, or else from the environment."""
    found = default or (os.environ.get("RANK"), os.environ.get("WORLD_SIZE"))
    world_size = int(found[1] or 1) if world_size is None else operator.index(world_size)
    if rank is None and world_size > 1 and found[0] is None:
        raise ValueError(f"the rank is unknown, with a world_size of {world_size}; pass rank")
    if rank is None:
        rank = int(found[0] or 0) if world_size > 1 else 0
    if not 0 <= operator.index(rank) < world_size:
        raise ValueError(f"rank {rank} does not exist with a world_size of {world_size}")
    return Placement(operator.index(rank), world_size)


def unranked_tasks() -> str | None:
    """Returns the variable that says that this is one of several processes without ranks."""
    if group_placement() or "WORLD_SIZE" in os.environ:
        return None
    return next((it for it in _TASK_COUNTS if os.environ.get(it, "1") != "1"), None)


def outer_shard() -> OuterShard | None:
    """Returns the wrapper that is calling the sampler, if it divides the order itself."""
    return next(filter(None, (_shard_of(caller) for caller, _ in _framework_calls())), None)


def counting_loader() -> Any:
    """Returns the loader of Accelerate that is beginning a pass, if any.

    It counts the epochs in `iteration`, and sets them where it can reach the sampler.
    """
    calls = _framework_calls()
    return next((it for it, name in calls if name == "__iter__" and hasattr(it, "iteration")), None)


def outer_epoch() -> int | None:
    """Returns the epoch of a framework that is beginning a pass, and may not have set it."""
    if (loader := counting_loader()) is not None:
        return int(loader.iteration)
    for loop, name in _framework_calls():
        # Lightning's workers draw from here on, before it sets the epoch of a resumed run.
        if name == "setup_data" and hasattr(loop, "epoch_progress"):
            epochs, batches = loop.epoch_progress.current, loop.epoch_loop.batch_progress
            is_finished = epochs.ready > epochs.processed and batches.is_last_batch
            return int(epochs.processed + is_finished)
    return None


def _framework_calls() -> Iterator[tuple[Any, str]]:
    """Yields the object and the name of each method of a framework on the call stack."""
    frame = inspect.currentframe()
    while frame is not None:
        if str(frame.f_globals.get("__name__")).startswith(FRAMEWORKS):
            yield frame.f_locals.get("self"), frame.f_code.co_name
        frame = frame.f_back


def _shard_of(wrapper: Any) -> OuterShard | None:
    name = type(wrapper).__name__
    if name == "BatchSamplerShard" and wrapper.num_processes > 1:
        ranks, own = wrapper.num_processes, wrapper.process_index
        run = (wrapper.batch_size or 1) // (ranks if wrapper.split_batches else 1)
        return OuterShard(name, ranks, lambda position: position // run % ranks == own)
    # One rank reads for all, or the whole order is drawn at once.
    if name == "DataLoaderDispatcher":
        shares_model = getattr(wrapper, "submesh_tp", None) is not None
        return OuterShard(name, 1 if shares_model else wrapper.state.num_processes, lambda _: True)
    if name == "_DatasetSamplerWrapper":
        return OuterShard(name, 1, lambda _: False)
    return None


def distributed_class(cls: type) -> type:
    """Returns a subclass of `cls` that is a `DistributedSampler`, if torch is imported."""
    data = sys.modules.get("torch.utils.data")
    if data is None or issubclass(cls, data.DistributedSampler):
        return cls
    return _combined(cls, data.DistributedSampler)


@functools.cache
def _combined(cls: type, marker: type) -> type:
    # Pickle can't find the new class by its name.
    members = {"__reduce__": lambda self: (_new, (cls,), vars(self)), "__module__": cls.__module__}
    return type(cls.__name__, (cls, marker), members)


def _new(cls: type) -> Any:
    return object.__new__(distributed_class(cls))
