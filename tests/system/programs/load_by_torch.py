# SPDX-License-Identifier: Apache-2.0
"""Two epochs of PyTorch's DataLoader over the samples in a directory; prints the sum of each."""

import pathlib
import sys

import numpy
import torch
from torch.utils.data import DataLoader, Dataset


class Samples(Dataset):
    """Arrays in files, as `docs/mount.md` shows it."""

    def __init__(self, directory):
        self.files = sorted(pathlib.Path(directory).rglob("*.npy"))

    def __len__(self):
        return len(self.files)

    def __getitem__(self, at):
        return torch.from_numpy(numpy.load(self.files[at]))


loader = DataLoader(Samples(sys.argv[1]), batch_size=8, shuffle=True, num_workers=2)
for _ in range(2):
    print(sum(int(batch.sum()) for batch in loader))
