# SPDX-License-Identifier: Apache-2.0
"""`larder.Dataset` and `larder.Sampler`, alone and in PyTorch's `DataLoader`."""

import collections
import errno
import itertools
import json
import pickle
import random
import re
import tracemalloc
import types
import warnings

import pytest
from support.harness import FULL, ROOT, until
from support.python_nodes import Relay, keys_of, node_over_directory, run_script, write_files

KEYS = [f"train/{name}/{at:02}.txt" for name in ["cat", "cat-2", "dog"] for at in range(35)]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with node_over_directory(tmp_path_factory.mktemp("node")) as node:
        others = ["train/README", "train-2/a.txt"]
        write_files(node.store, {key: key.encode() for key in KEYS + others})
        (node.store / "train" / "empty").mkdir()
        node.start()
        yield node


@pytest.fixture
def lake(package, node):
    return package.Client(state=node.state)


def announced(relay):
    """The paths of the prefetch requests that have passed the relay."""
    lists = re.findall(rb'"entries":(\[[^]]*\]),"queue"', bytes(relay.sent))
    return [path for it in lists for path in json.loads(it)]


def test_a_dataset_has_the_files_of_a_directory_in_order(package, lake):
    dataset = package.Dataset("/lake/train", client=lake)
    keys = sorted([*KEYS, "train/README"])
    assert list(dataset.paths) == [f"/lake/{key}" for key in keys]
    assert dataset.__getitems__([3, -1, 3]) == [keys[at].encode() for at in (3, -1, 3)]
    assert type(dataset[0]) is bytes
    with pytest.raises(IndexError):
        dataset[len(keys)]
    chosen = package.Dataset("/lake/train/", include=["dog/0*", "*/34.txt"], client=lake)
    assert len(chosen) == 13
    for empty in [{"source": "/lake/tra"}, {"source": "/lake/train", "include": "*.jpg"}]:
        with pytest.raises(FileNotFoundError, match="found no files"):
            package.Dataset(**empty, client=lake)


def test_samples_are_transformed_and_labelled(package, lake):
    dataset = package.Dataset("/lake/train", transform=len, label="directory", client=lake)
    assert dataset.classes == ["cat", "cat-2", "dog"] and len(dataset) == len(KEYS)
    expected = [(len(key), dataset.classes.index(key.split("/")[1])) for key in sorted(KEYS)]
    assert pickle.loads(pickle.dumps(dataset)).__getitems__(range(len(KEYS))) == expected
    path = "/lake/train/README"
    entries = [path, (path, 6, 4), (path, 6, None), path]
    ranges = package.Dataset(entries, transform=lambda it: {"x": it[1:]}, label=len, client=lake)
    contents = [b"rain/README", b"EAD", b"EADME", b"rain/README"]
    assert pickle.loads(pickle.dumps(list(ranges))) == [({"x": it}, len(path)) for it in contents]
    with pytest.raises(ZeroDivisionError, match=path):
        package.Dataset([path], transform=lambda _: 1 / 0, client=lake)[0]


def test_listings_slices_and_lists_are_accepted(package, lake):
    files, contents = list(lake.list("/lake/train/dog")), [key.encode() for key in KEYS[70:]]
    assert lake.read_many(files) == contents
    dataset = package.Dataset(files, client=lake)
    assert dataset[-3::2] == contents[-3::2] and dataset[40:] == []
    # A DataLoader passes a list if its sampler is a BatchSampler.
    assert dataset[[4, 1]] == [contents[4], contents[1]]
    crops = package.Dataset(files, transform=lambda it: [it[:2], [it[2:5]], 7], client=lake)
    assert pickle.loads(pickle.dumps(crops[0])) == [b"tr", [b"ain"], 7]


def test_common_mistakes_are_explained(package, lake):
    dataset = lambda source="/lake/train", client=lake, **options: package.Dataset(
        source, client=client, **options
    )
    for mistake, kind, words in [
        (lambda: dataset("/lake/train/*.txt"), FileNotFoundError, "pattern as `include`"),
        (lambda: dataset("/lake@typo/train"), FileNotFoundError, "larder snapshot list"),
        (lambda: dataset(["s3://lake/a"]), ValueError, "use /MOUNT/KEY"),
        (lambda: dataset(transform=[len]), TypeError, "transform must be"),
        (lambda: dataset(client="http://127.0.0.1:9710"), TypeError, "client must be"),
        (lambda: lake.read("s3://lake/a"), ValueError, "use /MOUNT/KEY"),
        (lambda: lake.read("/lake@typo/a"), FileNotFoundError, "larder snapshot list"),
        (lambda: lake.create_snapshot("/lake/train", "V 1"), ValueError, "not a snapshot name"),
        (lambda: package.Client(timeout=None), ValueError, "timeout must be"),
    ]:
        with pytest.raises(kind, match=words):
            mistake()
    assert dataset(["lake/s3://a"]).paths[0] == "/lake/s3://a"


def test_a_batch_does_not_bypass_a_subclass(package, lake):
    class Upper(package.Dataset):
        def __getitem__(self, index):
            return super().__getitem__(index).upper()

    assert Upper(["/lake/train/README"], client=lake).__getitems__([0]) == [b"TRAIN/README"]


def test_paths_are_not_stored_as_objects(package, lake):
    tracemalloc.start()
    dataset = package.Dataset((f"/lake/{at:08}.jpg" for at in range(20_000)), client=lake)
    size = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    assert size < len(dataset) * (len(dataset.paths[0]) + 16)


def test_ranks_share_one_permutation_equally(package):
    for size, world_size, drop_last in itertools.product(
        [0, 1, 5, 256, 1001], [1, 3, 8], [False, True]
    ):
        order = list(package.Sampler(range(size), seed=7, rank=0, world_size=1))
        assert sorted(order) == list(range(size))
        options = {"seed": 7, "world_size": world_size, "drop_last": drop_last}
        samplers = [
            package.Sampler(range(size), rank=rank, **options) for rank in range(world_size)
        ]
        merged = [index for turn in zip(*samplers, strict=True) for index in turn]
        assert len(merged) == len(samplers[0]) * world_size
        assert 0 <= (size - len(merged) if drop_last else len(merged) - size) < world_size
        assert merged == (order * world_size)[: len(merged)]


def test_the_order_is_fixed_by_seed_and_epoch_and_is_uniform(package):
    # Saved states depend on these orders.
    sampler, before = package.Sampler(range(10), seed=7), random.getstate()
    assert list(sampler) == list(sampler) == [9, 4, 5, 6, 2, 0, 7, 8, 3, 1]
    assert list(itertools.islice(package.Sampler(range(10**7), seed=-1), 3)) == [
        7583642,
        6916648,
        9168175,
    ]
    assert list(package.Sampler(range(4), shuffle=False)) == [0, 1, 2, 3]
    assert random.getstate() == before
    sampler, orders = package.Sampler(range(3)), collections.Counter()
    for epoch in range(600):
        sampler.set_epoch(epoch)
        orders[tuple(sampler)] += 1
    assert len(orders) == 6 and all(70 < count < 130 for count in orders.values())


def test_the_rank_comes_from_the_environment(package, monkeypatch):
    with pytest.raises(ValueError, match="pass rank"):
        package.Sampler(range(9), world_size=2)
    monkeypatch.setenv("RANK", "1")
    monkeypatch.setenv("WORLD_SIZE", "3")
    assert list(package.Sampler(range(9), shuffle=False)) == [1, 4, 7]
    assert len(package.Sampler(range(9), world_size=1)) == 9
    with pytest.raises(ValueError, match="does not exist"):
        package.Sampler(range(9), rank=3)


def test_an_epoch_is_resumed_again_and_again(package):
    make = lambda: package.Sampler(range(100), seed=3, rank=1, world_size=2)
    reference = make()
    reference.set_epoch(4)
    state, seen = reference.state_dict(), []
    for count in [0, 7, 20, 23, 0]:
        sampler = make()
        sampler.load_state_dict(json.loads(json.dumps(state)))
        sampler.set_epoch(4)
        iter(sampler)  # A DataLoader also discards its first iterator, and draws ahead.
        seen += list(itertools.islice(sampler, count + 5))[:count]
        state = sampler.state_dict(consumed=count)
    assert seen == list(reference) == list(sampler)
    sampler.load_state_dict({**state, "position": 9})
    sampler.set_epoch(5)
    assert len(list(sampler)) == 50


def test_a_look_at_the_first_samples_keeps_a_restored_position(package):
    sampler = package.Sampler(range(30))
    order, abandoned = list(sampler), iter(sampler)
    sampler.load_state_dict({**sampler.state_dict(), "position": 9})
    assert list(abandoned) == order and next(iter(sampler)) == order[9]
    sampler.set_epoch(0)
    assert [list(sampler), list(sampler)] == [order[9:], order]


def test_a_restored_pass_follows_the_epoch_of_the_loop(package):
    def restored(epoch):
        """Makes the calls of a StatefulDataLoader whose state is 20 samples into epoch 1."""
        sampler = package.Sampler(range(22))
        sampler.set_epoch(epoch)
        order = list(sampler)
        sampler.load_state_dict({**sampler.state_dict(), "epoch": 1, "position": 20})
        indices = iter(sampler)
        indices.load_state_dict({"epoch": 1, "position": 20})
        return order, list(indices)

    order, rest = restored(1)
    assert rest == order[20:]
    order, rest = restored(2)
    assert rest == order
    with pytest.raises(ValueError, match=r"from epoch 1.*set_epoch\(0\)"):
        restored(0)


def test_a_state_of_version_1_is_resumed(package, lake):
    state = """{"version": 1, "dataset_size": 10, "dataset_fingerprint": 1280242996,
        "world_size": 2, "shuffle": true, "drop_last": false, "seed": 7, "epoch": 3, "position": 2}"""
    dataset = package.Dataset([f"/lake/{at}" for at in range(10)], client=lake)
    sampler = package.Sampler(dataset, rank=1, world_size=2, prefetch=0)
    sampler.load_state_dict(json.loads(state))
    assert (sampler.epoch, list(sampler)) == (3, [0, 8, 5])


def test_a_state_of_version_2_is_resumed(package):
    state = """{"version": 2, "dataset_size": 10, "dataset_fingerprint": 0, "world_size": 3, "offset": 1,
        "shuffle": true, "drop_last": false, "seed": 7, "epoch": 0, "position": 1}"""
    sampler = package.Sampler(range(10), rank=1, world_size=3)
    sampler.load_state_dict(json.loads(state))
    assert list(sampler) == [0, 3]


@pytest.mark.parametrize("drop_last", [False, True])
def test_an_epoch_is_resumed_on_any_number_of_ranks(package, drop_last):
    for seed in range(200):
        numbers, state, seen = random.Random(seed), None, []
        size = numbers.randrange(60)
        order = list(package.Sampler(range(size), seed=seed))
        for turns in [*numbers.choices(range(6), k=3), None]:
            ranks = numbers.randint(1, 7)
            samplers = [package.Sampler(range(size), seed=seed, rank=it, world_size=ranks, drop_last=drop_last) for it in range(ranks)]
            for sampler in samplers if state else ():
                sampler.load_state_dict(state)
            seen += itertools.chain(*zip(*(itertools.islice(it, turns) for it in samplers), strict=True))
            state = numbers.choice(samplers).state_dict()
        assert seen[:size] == order[: len(seen)], seed
        assert 0 <= size - len(seen) < ranks if drop_last else 0 <= len(seen) - size < 7, seed


def test_tasks_without_ranks_are_refused(package, monkeypatch):
    monkeypatch.setenv("SLURM_STEP_NUM_TASKS", "2")
    with pytest.raises(RuntimeError, match="each process would get all samples"):
        iter(package.Sampler(range(9)))
    assert len(list(package.Sampler(range(9), rank=0, world_size=1))) == 9


def test_ranges_belong_to_one_version_of_their_file(package, lake, node):
    write = lambda body: node.s3.put_object(Bucket="lake", Key="shard", Body=body)
    write(b"firstsecond")
    entries = [("/lake/shard", 0, 5), ("/lake/shard", 5, 6), "/lake/shard", ("/lake/none", 1, 1)]
    dataset = package.Dataset(entries, client=lake)
    assert dataset[:2] == [b"first", b"second"]
    write(b"other")
    assert dataset[2] == b"other"
    for index, number in enumerate([errno.ESTALE, errno.ESTALE, None, errno.ENOENT]):
        if number:
            with pytest.raises(OSError) as raised:
                dataset[index]
            assert raised.value.errno == number
    with pytest.raises(ValueError, match="index the file again"):
        package.Dataset(entries, client=lake)


def test_a_state_of_another_order_is_refused(package, lake):
    dataset = lambda *keys: package.Dataset([f"/lake/{key}" for key in keys], client=lake)
    state = package.Sampler(dataset("a", "b")).state_dict()
    for sampler, name in [
        (package.Sampler(dataset("a", "b", "c")), "dataset_size"),
        (package.Sampler(dataset("a", "c")), "dataset_fingerprint"),
        (package.Sampler(dataset("a", "b"), shuffle=False), "shuffle"),
    ]:
        with pytest.raises(ValueError, match=name):
            sampler.load_state_dict(state)


def test_a_sampler_announces_a_window_ahead(package, node):
    class Subset(types.SimpleNamespace):
        def __len__(self):
            return len(self.indices)

    with Relay(node) as relay:
        dataset = package.Dataset("/lake/train", client=package.Client(relay.url, **keys_of(node)))
        subset = Subset(dataset=dataset, indices=range(5, 65))
        order = [dataset.paths[5 + it] for it in package.Sampler(subset, prefetch=0)]
        indices = iter(package.Sampler(subset, prefetch=20))
        for drawn in range(0, 60, 5):
            assert [dataset.paths[5 + next(indices)] for _ in range(5)] == order[drawn : drawn + 5]
            until(lambda end=drawn + 20: announced(relay) == order[:end])


def test_a_failed_announcement_warns_and_does_not_delay(package, node):
    with Relay(node, limit=0, stalls=True) as relay, warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        lake = package.Client(relay.url, **keys_of(node), timeout=1)
        dataset = package.Dataset([f"/lake/{key}" for key in KEYS], client=lake)
        assert len(list(package.Sampler(dataset))) == len(KEYS) and not caught
        until(lambda: any("failed to announce" in str(it.message) for it in caught))


@FULL
@pytest.mark.parametrize("case", ["start_methods", "errors", "resume", "stateful", "ranks"])
def test_a_data_loader_of_pytorch(package_path, node, tmp_path, case):
    script, python = ROOT / "tests/system/programs/sample_by_torch.py", ROOT / ".tools/torch/bin/python"
    printed = run_script(
        package_path, script, case, tmp_path, python=python, LARDER_STATE=node.state
    )
    assert printed == "ok\n"
