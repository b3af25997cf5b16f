# SPDX-License-Identifier: Apache-2.0
"""Runs one case of test_python_datasets.py with PyTorch: `sample_by_torch.py CASE DIRECTORY`."""

import itertools
import os
import sys

import larder
import torch
from torch.utils.data import DataLoader, DistributedSampler, random_split

BATCH = 8


def text(view):
    return str(view, "utf-8")


def make_dataset():
    return larder.Dataset("/lake/train", transform=text, include="*.txt")


def expected(dataset, epoch, **options):
    sampler = larder.Sampler(dataset, seed=7, prefetch=0, **options)
    sampler.set_epoch(epoch)
    return [dataset.paths[index].removeprefix("/lake/") for index in sampler]


def flat(batches):
    return list(itertools.chain.from_iterable(batches))


def start_methods():
    dataset = make_dataset()
    for method, persistent in [
        ("fork", False),
        ("fork", True),
        ("spawn", True),
        ("forkserver", True),
    ]:
        sampler = larder.Sampler(dataset, seed=7)
        loader = DataLoader(
            dataset,
            BATCH,
            sampler=sampler,
            num_workers=2,
            multiprocessing_context=method,
            persistent_workers=persistent,
        )
        for epoch in range(2):
            sampler.set_epoch(epoch)
            assert flat(loader) == expected(dataset, epoch)
            assert dataset[0] == "train/cat-2/00.txt"
    part, _ = random_split(larder.Dataset("/lake/train", label="directory"), [0.5, 0.5])
    for contents, labels in DataLoader(part, BATCH, sampler=larder.Sampler(part), num_workers=1):
        assert [it.decode().split("/")[1] for it in contents] == [
            part.dataset.classes[it] for it in labels
        ]


def errors():
    try:
        list(DataLoader(larder.Dataset(["/lake/none"]), num_workers=1))
    except FileNotFoundError as error:
        assert "/lake/none" in str(error)
    else:
        raise AssertionError("a missing file was read")


def resume():
    dataset, state, seen = make_dataset(), None, []
    for steps in [3, 4, 100, 100]:
        sampler = larder.Sampler(dataset, seed=7)
        if state:
            sampler.load_state_dict(state)
        loader = DataLoader(dataset, BATCH, sampler=sampler, num_workers=2)
        for step, batch in enumerate(itertools.islice(loader, steps), 1):
            seen += batch
            state = sampler.state_dict(consumed=step * BATCH)
    assert seen == expected(dataset, 0)


def stateful():
    from torchdata.stateful_dataloader import StatefulDataLoader

    dataset = make_dataset()
    first, second = expected(dataset, 0), expected(dataset, 1)
    # The checkpoint is within the epoch, at its last step, or after its loop.
    for workers, batch, steps in itertools.product([0, 2], [7, 8], [3, "last", None]):

        def make(workers=workers, batch=batch, **options):
            sampler = larder.Sampler(dataset, seed=7)
            options.update(sampler=sampler, num_workers=workers)
            return sampler, StatefulDataLoader(dataset, batch, **options)

        _, loader = make()
        seen = flat(itertools.islice(loader, len(loader) if steps == "last" else steps))
        state = loader.state_dict()
        for start in {3: [0], "last": [0, 1], None: [1]}[steps]:
            sampler, loader = make()
            loader.load_state_dict(state)
            rest = []
            for epoch in range(start, 2):
                sampler.set_epoch(epoch)
                rest += flat(loader)
            assert seen + rest == first + second, (workers, batch, steps, start)
    # With drop_last, the last step of an epoch comes before the end of the sampler.
    for workers in [0, 2]:
        _, loader = make(workers, BATCH, drop_last=True)
        count = len(flat(itertools.islice(loader, len(loader))))
        state = loader.state_dict()
        sampler, loader = make(workers, BATCH, drop_last=True)
        loader.load_state_dict(state)
        sampler.set_epoch(1)
        assert count < len(second) and flat(loader) == second[:count], workers


def train(rank):
    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    torch.distributed.init_process_group(
        "gloo", f"file://{sys.argv[2]}/group", rank=rank, world_size=2
    )
    dataset, gathered = make_dataset(), [None, None]
    sampler = larder.Sampler(dataset, seed=7)
    assert len(sampler) == len(DistributedSampler(dataset))
    loader = DataLoader(
        dataset, BATCH, sampler=sampler, num_workers=1, multiprocessing_context="fork"
    )
    torch.distributed.all_gather_object(gathered, flat(loader))
    assert flat(zip(*gathered, strict=True))[: len(dataset)] == expected(dataset, 0, world_size=1)
    torch.distributed.destroy_process_group()


def ranks():
    torch.multiprocessing.spawn(train, nprocs=2)


if __name__ == "__main__":
    globals()[sys.argv[1]]()
    print("ok")
