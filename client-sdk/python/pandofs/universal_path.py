"""The class that universal_pathlib uses for `pando://`. Only that library imports this module."""

import stat
from typing import Any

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

    def stat(self, *, follow_symlinks: bool = True) -> Any:
        """Return the attributes. `st_mode` has the kind too, which `info` leaves out."""
        found = super().stat(follow_symlinks=follow_symlinks)
        info = found.as_info()
        kind = {"file": stat.S_IFREG, "directory": stat.S_IFDIR}.get(info["type"], 0)
        return type(found).from_info({**info, "mode": info["mode"] | kind})

    def chmod(self, mode: int, *, follow_symlinks: bool = True) -> None:
        """Set the permission bits."""
        if not follow_symlinks:
            raise NotImplementedError("a symlink has no permission bits")
        self.fs.chmod(self.path, mode)
