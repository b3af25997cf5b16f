# SPDX-License-Identifier: Apache-2.0
"""Python client for Larder, a distributed data cache."""

from ._client import Client
from ._dataset import Dataset
from ._jobs import Job
from ._listing import FileInfo
from ._sampler import Sampler
from ._snapshots import Snapshot

__version__ = "0.6.0"
__all__ = ["Client", "Dataset", "FileInfo", "Job", "Sampler", "Snapshot"]
