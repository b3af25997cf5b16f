# SPDX-License-Identifier: Apache-2.0
"""`Sampler`: a distributed, resumable order of samples that Larder prefetches."""

import collections
import operator
import os
from collections.abc import Callable, Iterator, Mapping, Sequence, Sized
from dataclasses import dataclass
from typing import Any

from . import _ranks, _replicas
from ._announcer import Announcer
from ._batch import WireEntry
from ._dataset import Dataset
from ._permutation import Permutation
from ._ranks import OuterShard, Placement

_STATE_VERSION = 2
_CHUNK_MAX = 256


@dataclass
class _Cursor:
    """The progress of one pass.

    The ranks take turns in the permutation from `offset` on, which is 0 unless the epoch was begun
    with another number of ranks. `start` and `position` count these turns.
    """

    epoch: int
    world_size: int
    offset: int = 0
    start: int = 0
    position: int = 0
    # The turns for each sample of this rank: more than one if a wrapper divides them.
    stride: int = 1

    def restart(self, epoch: int) -> None:
        """Moves to the beginning of `epoch`."""
        self.epoch, self.offset, self.start, self.position = epoch, 0, 0, 0

    def for_ranks(self, world_size: int, size: int) -> _Cursor:
        """Returns a cursor that starts at this one's position."""
        position, offset = self.position, self.offset
        if world_size != self.world_size:
            position, offset = divmod(min(offset + position * self.world_size, size), world_size)
        return _Cursor(self.epoch, world_size, offset, position, position)


class Sampler:
    """The indices of one rank, for the argument `sampler` of PyTorch's `DataLoader`.

    All ranks compute the same permutation from `seed` and the epoch, and take turns in it.

    Args:
        dataset: A `Dataset` or a `Subset` of one. Anything else with a length is not prefetched.
        seed: The same number on all ranks.
        rank: This process's data-parallel rank. The default is that of `torch.distributed` when
            the sampler is used, or `RANK`, or 0. Ranks that share a model along a dimension of a
            `DeviceMesh`, such as `tp`, count as one.
        world_size: The number of such ranks, with defaults like those of `rank`.
        shuffle: Whether to permute the samples.
        drop_last: Whether to give the ranks equal counts by leaving out the last samples of the
            permutation, instead of repeating the first.
        prefetch: How many samples to announce ahead of the one that is drawn; 0 for none.
    """

    def __init__(
        self,
        dataset: Sized,
        *,
        seed: int = 0,
        rank: int | None = None,
        world_size: int | None = None,
        shuffle: bool = True,
        drop_last: bool = False,
        prefetch: int = 2048,
    ) -> None:
        if operator.index(prefetch) < 0:
            raise ValueError(f"prefetch must be 0 or more samples, not {prefetch}")
        # Without arguments, the process group may be made later, as Lightning's is.
        self._is_placed = not (rank is None and world_size is None)
        default = _ranks.group_placement()
        if default and world_size != 1 and (rank is None) != (world_size is None):
            default = _replicas.replica_placement(default)
        is_known = self._is_placed or "RANK" in os.environ or default
        self._initial_placement = _ranks.placement(rank, world_size, default) if is_known else None
        if world_size != 1:
            self.__class__ = _ranks.distributed_class(type(self))
        self._dataset, self._size = dataset, len(dataset)
        self._seed, self._prefetch = operator.index(seed), operator.index(prefetch)
        self._shuffle, self._drop_last = bool(shuffle), bool(drop_last)
        self._queue = f"sampler-{os.urandom(8).hex()}"
        # Where the next pass begins.
        self._next = _Cursor(0, 1)
        self._requested_epoch: int | None = None
        # Whether the epoch was set or restored since a pass has ended.
        self._is_epoch_chosen = False
        self._cursor: _Cursor | None = None

    @property
    def epoch(self) -> int:
        """The epoch of the next pass, from `set_epoch` or `load_state_dict`."""
        return self._next.epoch

    @property
    def rank(self) -> int:
        """This process's data-parallel rank."""
        return self._placement(None).rank

    @property
    def num_replicas(self) -> int:
        """The number of ranks, under the name that `DistributedSampler` has for it."""
        return self._placement(None).world_size

    def __len__(self) -> int:
        """Returns the number of indices in a whole epoch, which is the same on all ranks."""
        return self._turns(self._placement(_ranks.outer_shard()).world_size, 0)

    def __iter__(self) -> Iterator[int]:
        _replicas.forget()
        shard = _ranks.outer_shard()
        rank, world_size = self._placement(shard)
        if not self._is_placed and (variable := _ranks.unranked_tasks()):
            raise RuntimeError(
                f"{variable} is set, but no rank is, so each process would get all samples; join "
                "a process group first, or pass rank and world_size (1 for independent runs)"
            )
        if not self._is_epoch_chosen and (epoch := _ranks.outer_epoch()) is not None:
            self.set_epoch(epoch)
        self._cursor = self._next.for_ranks(world_size, self._size)
        self._cursor.stride = shard.ranks if shard else 1
        return _Pass(self, self._cursor, rank, shard)

    def set_epoch(self, epoch: int) -> None:
        """Selects the permutation. A restored position is kept if it is in this epoch."""
        if self._is_epoch_chosen and (loader := _ranks.counting_loader()) is not None:
            # The program's choice outranks a count that begins at 0 in each run.
            loader.iteration = self.epoch
            return
        self._requested_epoch = epoch = operator.index(epoch)
        self._is_epoch_chosen = True
        if epoch != self.epoch:
            self._next = _Cursor(epoch, 1)
            # A resumed Lightning run makes its iterator first.
            if self._cursor and self._cursor.position == self._cursor.start:
                self._cursor.restart(epoch)
            else:
                self._cursor = None

    def state_dict(self, consumed: int | None = None) -> dict[str, int]:
        """Returns the position, which is valid for every rank that has come as far.

        A `DataLoader` with workers draws indices before the training loop needs them. Pass the
        number of samples that the loop has `consumed` since it began to iterate, or use
        torchdata's `StatefulDataLoader`, which keeps track itself.
        """
        # Between passes, any number of ranks describes the position.
        processes = (None if self._is_placed else _ranks.group_placement()) or self._placement(None)
        cursor = self._cursor or self._next.for_ranks(processes.world_size, self._size)
        position = cursor.position
        if consumed is not None:
            if operator.index(consumed) < 0:
                raise ValueError(f"consumed must be 0 or more samples, not {consumed}")
            # The last batch may be short.
            position = min(cursor.start + operator.index(consumed) * cursor.stride, position)
        return self._layout() | {
            "version": _STATE_VERSION,
            "seed": self._seed,
            "epoch": cursor.epoch,
            "world_size": cursor.world_size,
            "offset": cursor.offset,
            "position": position,
        }

    def load_state_dict(self, state: Mapping[str, int]) -> None:
        """Restores the seed and the epoch. The next pass yields the rest of that epoch.

        The number of ranks may have changed.
        """
        layout = self._layout()
        if missing := {*layout, "version", "seed", "epoch", "world_size", "position"} - set(state):
            raise ValueError(f"this is not a sampler's state: it lacks {min(missing)!r}")
        if state["version"] not in (1, _STATE_VERSION):
            raise ValueError(f"the state's version {state['version']} is unknown; upgrade larder")
        for name, value in layout.items():
            if state[name] != value:
                raise ValueError(
                    f"the saved {name} is {state[name]}, but this sampler's is {value}, so the "
                    "order would differ; use the same files and arguments, or start a new epoch "
                    "with set_epoch"
                )
        epoch, world_size, position = (int(state[it]) for it in ("epoch", "world_size", "position"))
        offset = int(state.get("offset", 0))
        if not (0 <= offset < world_size and 0 <= position <= self._turns(world_size, offset)):
            raise ValueError(f"the saved position {position} is outside of the epoch")
        self._seed, self._cursor, self._is_epoch_chosen = int(state["seed"]), None, True
        self._next = _Cursor(epoch, world_size, offset, position, position)

    def _placement(self, shard: OuterShard | None) -> Placement:
        """Returns the turn of this process, which is the only one if `shard` divides the order."""
        initial = self._initial_placement
        if initial is None or not self._is_placed:
            if shard:
                return Placement(0, 1)
            if process := _ranks.group_placement():
                return _replicas.replica_placement(process)
            return initial or _ranks.placement(None, None, None)
        if shard and initial.world_size > 1:
            raise ValueError(
                f"{shard.name} divides the samples among the ranks again, so most would be left "
                "out; make the Sampler without rank and world_size"
            )
        return initial

    def _turns(self, world_size: int, offset: int) -> int:
        """Returns the number of samples that each rank takes from `offset` on."""
        return (self._size - offset + (0 if self._drop_last else world_size - 1)) // world_size

    def _layout(self) -> dict[str, int]:
        """Returns what must be unchanged for a position to keep its meaning."""
        source = _source_of(self._dataset)
        return {
            "dataset_size": self._size,
            "dataset_fingerprint": source[0]._table.fingerprint if source else 0,
            "shuffle": self._shuffle,
            "drop_last": self._drop_last,
        }

    def _indices(self, cursor: _Cursor, rank: int, shard: OuterShard | None) -> Iterator[int]:
        """Yields this rank's indices, and announces them up to `prefetch` ahead."""
        size, step, first = self._size, cursor.world_size, cursor.offset + rank
        start, end = cursor.position, self._turns(step, cursor.offset)
        permute: Callable[[int], int] = (
            Permutation(size, self._seed, cursor.epoch) if self._shuffle else int
        )
        window = self._prefetch * cursor.stride or _CHUNK_MAX
        chunk_size = max(min(window // 4, _CHUNK_MAX), 1)
        announcer = self._announcer(window // chunk_size)
        ahead: collections.deque[int] = collections.deque()
        while ahead or start < end:
            if start < end and len(ahead) + chunk_size <= window:
                stop = min(start + window - len(ahead), end)
                chunk = [permute((it * step + first) % size) for it in range(start, stop)]
                ahead.extend(chunk)
                if shard:
                    chunk = [it for at, it in enumerate(chunk, start) if shard.keeps(at)]
                start = stop
                if announcer is not None and chunk:
                    announcer.submit(chunk)
            yield ahead.popleft()

    def _announcer(self, chunks_max: int) -> Announcer | None:
        source = _source_of(self._dataset)
        if source is None or not self._prefetch:
            return None
        dataset, selections = source

        def entries_at(indices: Sequence[int]) -> Sequence[WireEntry]:
            for selection in selections:
                indices = [selection[it] for it in indices]
            return dataset._table.entries(dataset._table.resolve(indices))

        transport = dataset.client._transport
        return Announcer(transport, entries_at, queue=self._queue, chunks_max=chunks_max)


class _Pass:
    """An iterator over a sampler.

    It clears a restored position only at its end, because a `DataLoader` creates iterators that
    it never uses, and scripts look at a first batch. `StatefulDataLoader` calls its other methods.
    """

    def __init__(
        self, sampler: Sampler, cursor: _Cursor, rank: int, shard: OuterShard | None
    ) -> None:
        self._sampler, self._cursor, self._rank, self._shard = sampler, cursor, rank, shard
        self._indices: Iterator[int] | None = None

    def __iter__(self) -> _Pass:
        return self

    def __next__(self) -> int:
        cursor = self._cursor
        if self._indices is None:
            self._indices = self._sampler._indices(cursor, self._rank, self._shard)
        try:
            index = next(self._indices)
        except StopIteration:
            if self._sampler._cursor is cursor:
                self._sampler._next = _Cursor(cursor.epoch, 1)
                self._sampler._is_epoch_chosen = False
            raise
        cursor.position += 1
        return index

    def state_dict(self) -> dict[str, int]:
        return {"epoch": self._cursor.epoch, "position": self._cursor.position}

    def load_state_dict(self, state: Mapping[str, int]) -> None:
        """Makes the position that the sampler has just restored apply to this pass alone.

        `StatefulDataLoader` restores its state only when the loop begins to iterate. That is
        after the loop has called `set_epoch`, whose effect must not be lost. The position does
        not tell whether the saved epoch is complete, because the loader may drop its last batch.
        """
        sampler, cursor = self._sampler, self._cursor
        epoch = state["epoch"]
        requested = epoch if sampler._requested_epoch is None else sampler._requested_epoch
        if requested < epoch:
            raise ValueError(
                f"the loader's state is from epoch {epoch}, but the loop has called "
                f"set_epoch({requested}) and would repeat samples; save the epoch beside the "
                "loader's state, and continue from it"
            )
        if requested > epoch:
            cursor.restart(requested)
        sampler._next, self._indices = _Cursor(requested, 1), None


def _source_of(dataset: Any) -> tuple[Dataset, list[Sequence[int]]] | None:
    """Returns the `Dataset` behind any `Subset`s, with their indices from the outside in."""
    selections = []
    while not isinstance(dataset, Dataset):
        if not (hasattr(dataset, "dataset") and hasattr(dataset, "indices")):
            return None
        selections.append(dataset.indices)
        dataset = dataset.dataset
    return dataset, selections
