"""The description of a snapshot."""

import math
import posixpath
from dataclasses import dataclass
from datetime import datetime, timezone


@dataclass(frozen=True)
class Snapshot:
    """The state of a directory tree at one moment. All calls that read accept its `path`."""

    name: str
    path: str
    created: datetime


def describe(directory: str, name: str, created: float) -> Snapshot:
    """Return the description of a snapshot of a directory."""
    path = posixpath.join(directory, ".snapshots", name)
    return Snapshot(name, path, datetime.fromtimestamp(created, timezone.utc))


def whole_seconds(keep: float) -> int:
    """Return the time for which a clone stays."""
    if not 0 < keep < 2**32:
        raise ValueError(f"keep={keep!r}: pass a positive number of seconds, or None for a clone that lasts")
    return math.ceil(keep)
