# SPDX-License-Identifier: Apache-2.0
"""`larder.Sampler` on ranks that share a model, with real frameworks and gloo on the loopback."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest
from support.harness import FULL, ROOT, free_port
from support.python_nodes import run_script

pytestmark = FULL

ALL, EVEN, ODD = list(range(8)), [0, 2, 4, 6], [1, 3, 5, 7]
Outcomes = Callable[[str, int], list[list[int] | str]]


@pytest.fixture
def outcomes(package_path: Path, tmp_path: Path) -> Outcomes:
    def run(case: str, ranks: int) -> list[list[int] | str]:
        printed = run_script(
            package_path, ROOT / "tests/system/programs/share_a_model_by_torch.py", case, str(ranks), tmp_path, str(free_port()),
            python=ROOT / ".tools/torch/bin/python", GLOO_SOCKET_IFNAME="lo", OMP_NUM_THREADS="1", HF_HUB_OFFLINE="1",
        )
        return json.loads(printed.splitlines()[-1])

    return run


def named(**cases: object) -> list[object]:
    return [pytest.param(case, expected, id=case) for case, expected in cases.items()]


@pytest.mark.parametrize(("case", "expected"), named(
    lightning=[ALL, ALL],
    fabric=[EVEN, EVEN, ODD, ODD],
    own_strategy=[ALL, ALL],
    accelerate=[ALL, ALL],
    accelerate_dispatch=[ALL, ALL],
    accelerate_in_pairs=[[0, 1, 4, 5]] * 2 + [[2, 3, 6, 7]] * 2,
    transformers=[ALL, ALL],
    late_mesh=[ALL, ALL],
    pipeline_outermost=[EVEN, ODD, EVEN, ODD],
    two_views=[EVEN, EVEN, ODD, ODD],
    rank_alone=[EVEN, EVEN, ODD, ODD],
    resume_with_tensor_parallelism=[[4, 6], [4, 6], [5, 7], [5, 7]],
    remedy=[ALL, ALL],
))
def test_ranks_that_share_a_model_get_the_same_samples(outcomes: Outcomes, case: str, expected: list[list[int]]) -> None:
    assert outcomes(case, len(expected)) == expected


@pytest.mark.parametrize(("case", "ranks"), named(fsdp=2, hsdp=4, experts=2))
def test_data_parallel_ranks_with_a_mesh_get_their_own_samples(outcomes: Outcomes, case: str, ranks: int) -> None:
    assert outcomes(case, ranks) == [ALL[rank::ranks] for rank in range(ranks)]


@pytest.mark.parametrize(("case", "ranks", "cause"), [
    ("unnamed_mesh", 2, "a parameter"),
    ("unknown_names", 4, "a parameter"),
    ("sequence", 2, "'sp'"),
    ("pipeline_stage", 2, "a pipeline stage"),
    ("described_group", 2, "'TENSOR_MODEL_PARALLEL_GROUP'"),
    ("frozen_mesh", 4, "'mesh_tp'"),
])
def test_a_model_that_is_shared_in_an_unknown_way_is_an_error(outcomes: Outcomes, case: str, ranks: int, cause: str) -> None:
    for outcome in outcomes(case, ranks):
        assert cause in outcome and "to Sampler as rank and world_size" in outcome
