"""The Pando file system for Python: `PandoFileSystem` for fsspec, and `Dataset` for training."""

from pandofs._native import VERSION
from pandofs.dataset import Dataset
from pandofs.filesystem import PandoFileSystem
from pandofs.snapshots import Snapshot

__version__ = VERSION
__all__ = ["Dataset", "PandoFileSystem", "Snapshot"]
