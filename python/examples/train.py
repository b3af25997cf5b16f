# SPDX-License-Identifier: Apache-2.0
"""Trains a small classifier on a snapshot, and resumes from its checkpoint when it is run again.

    python train.py /lake@v1/shapes larder://lake/runs/shapes.pt --make-data
    python train.py /lake@v1/shapes larder://lake/runs/shapes.pt --steps 120

Each sample is a file of 16 x 16 gray pixels, in the directory of its class.
"""

import argparse

import fsspec
import larder
import torch
from torch.utils.data import DataLoader

SIDE, BATCH_SIZE, CHECKPOINT_STEPS = 16, 32, 10


def make_data(snapshot_path: str) -> None:
    """Writes noisy images with a bright row, column or diagonal, and takes a snapshot of them."""
    mount, _, rest = snapshot_path.partition("@")
    name, _, directory = rest.partition("/")
    if any(it.name == name for it in larder.Client().snapshots(mount)):
        return
    row = torch.zeros(SIDE, SIDE).index_fill(0, torch.tensor(SIDE // 2), 1)
    files = {}
    for label, shape in {"row": row, "column": row.T, "diagonal": torch.eye(SIDE)}.items():
        for at in range(200):
            pixels = (torch.rand(SIDE, SIDE) * 160 + shape * 95).to(torch.uint8)
            files[f"{mount}/{directory}/{label}/{at}.gray"] = bytes(pixels.flatten().tolist())
    fsspec.filesystem("larder").pipe(files)
    larder.Client().create_snapshot(f"{mount}/{directory}", name, keep=True)


def decode(data: memoryview) -> torch.Tensor:
    return torch.frombuffer(bytearray(data), dtype=torch.uint8) / 255 - 0.3


def train(data: str, checkpoint: str, steps: int) -> None:
    dataset = larder.Dataset(data, transform=decode, label="directory")
    sampler = larder.Sampler(dataset, seed=7)
    loader = DataLoader(dataset, BATCH_SIZE, sampler=sampler, num_workers=2)
    torch.manual_seed(7)
    model = torch.nn.Linear(SIDE * SIDE, len(dataset.classes))
    optimizer = torch.optim.SGD(model.parameters(), lr=0.02, momentum=0.9)
    step = 0

    fs, path = fsspec.core.url_to_fs(checkpoint)
    if fs.exists(path):
        with fs.open(path) as file:
            state = torch.load(file)
        model.load_state_dict(state["model"])
        optimizer.load_state_dict(state["optimizer"])
        sampler.load_state_dict(state["sampler"])
        step = state["step"]

    while step < steps:
        for batches, (images, labels) in enumerate(loader, 1):
            scores = model(images)
            loss = torch.nn.functional.cross_entropy(scores, labels)
            optimizer.zero_grad()
            torch.autograd.backward(loss)
            optimizer.step()
            step += 1
            accuracy = (scores.argmax(1) == labels).float().mean()
            print(f"step {step}: loss {loss.item():.4f}, accuracy {accuracy:.2f}")
            if step % CHECKPOINT_STEPS == 0 or step == steps:
                state = {
                    "model": model.state_dict(),
                    "optimizer": optimizer.state_dict(),
                    # The workers read ahead, so tell the sampler how far this loop has come.
                    "sampler": sampler.state_dict(consumed=batches * BATCH_SIZE),
                    "step": step,
                }
                # The previous checkpoint stays until this one is complete.
                with fs.open(path, "wb") as file:
                    torch.save(state, file)
            if step == steps:
                return
        sampler.set_epoch(sampler.epoch + 1)


def main() -> None:
    parser = argparse.ArgumentParser(description="Trains a small classifier on a snapshot.")
    parser.add_argument("data", help="a directory in a snapshot, such as /lake@v1/shapes")
    parser.add_argument("checkpoint", help="a URL, such as larder://lake/runs/shapes.pt")
    parser.add_argument("--steps", type=int, default=60, help="the step to stop at")
    parser.add_argument("--make-data", action="store_true", help="create a missing snapshot first")
    arguments = parser.parse_args()
    if arguments.make_data:
        if "@" not in arguments.data:
            parser.error("--make-data needs a path of the form /MOUNT@SNAPSHOT/DIRECTORY")
        make_data(arguments.data)
    train(arguments.data, arguments.checkpoint, arguments.steps)


if __name__ == "__main__":
    main()
