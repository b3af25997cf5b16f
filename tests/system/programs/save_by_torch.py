# SPDX-License-Identifier: Apache-2.0
"""Checkpoints in the ways that training jobs save them; ends well if all come back as they were."""

import os
import pathlib
import sys

import torch
import torch.distributed.checkpoint as sharded

directory = pathlib.Path(sys.argv[1])
model = torch.nn.Sequential(torch.nn.Linear(2_000, 1_000), torch.nn.Linear(1_000, 10))
optimizer = torch.optim.Adam(model.parameters())
for step in range(3):
    model(torch.randn(4, 2_000)).sum().backward()
    optimizer.step()
    state = {"step": step, "model": model.state_dict(), "optimizer": optimizer.state_dict()}
    # Whoever reads `last.pt` finds a whole one at any time.
    torch.save(state, directory / "last.pt.tmp")
    os.replace(directory / "last.pt.tmp", directory / "last.pt")
    sharded.save({"model": model.state_dict()}, checkpoint_id=directory / f"step-{step}")

found = torch.load(directory / "last.pt", mmap=True)
assert found["step"] == 2
shards = {"model": {name: torch.zeros_like(part) for name, part in model.state_dict().items()}}
sharded.load(shards, checkpoint_id=directory / "step-2")
for name, part in model.state_dict().items():
    assert torch.equal(found["model"][name], part), name
    assert torch.equal(shards["model"][name], part), name
