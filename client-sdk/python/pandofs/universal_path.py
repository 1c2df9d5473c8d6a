"""The class that universal_pathlib uses for `pando://`. Only that library imports this module."""

import fsspec
from upath import UPath

from pandofs import urls
from pandofs.filesystem import PandoFileSystem

# universal_pathlib parses URLs by the class of their file system only if fsspec has loaded that. Otherwise it takes
# HOST:PORT for a directory of the default cluster.
fsspec.get_filesystem_class("pando")


class PandoPath(UPath):  # type: ignore[misc]
    """A path whose string names its mons. Otherwise a library that gets the string would call another cluster."""

    __slots__ = ()

    def __str__(self) -> str:
        text: str = super().__str__()
        if not text.startswith(f"{urls.SCHEME}/") or not self.storage_options.get("mons"):
            return text
        return PandoFileSystem(self.storage_options["mons"]).unstrip_protocol(text)
