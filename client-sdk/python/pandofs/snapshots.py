"""The description of a snapshot."""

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
