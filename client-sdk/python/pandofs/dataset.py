"""A dataset for PyTorch's `DataLoader` and similar loaders. It needs no import of them."""

import errno
import os
from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Generic, TypeVar, cast, overload

from pandofs import patterns, urls
from pandofs.connection import checked, connection_for, named
from pandofs.filesystem import PandoFileSystem

T = TypeVar("T")


def _files(fs: PandoFileSystem, paths: list[str], is_directory: bool) -> Iterator[str]:
    are_patterns = patterns.patterns_among(fs, paths)
    for path in paths:
        if path in are_patterns:
            matches = [name for name, info in fs.glob(path, detail=True).items() if info["type"] == "file"]
            if not matches:
                raise OSError(errno.ENOENT, "no file matches", path)
            yield from matches
        else:
            yield from fs.connection.files(path) if is_directory else [path]


class Dataset(Generic[T]):
    """The files below a directory or the matches of a pattern, sorted by path, or the files of a list.

    An item is the content of a file, or the result of `transform(path, content)`. `DataLoader` calls `__getitems__`,
    which reads a whole batch with one call. `fs` has the settings of the connection; by default they are those of the
    URL and of the environment.
    """

    @overload
    def __init__(
        self: "Dataset[bytes]",
        files: urls.StrPath | Iterable[urls.StrPath],
        transform: None = None,
        *,
        fs: PandoFileSystem | None = None,
    ) -> None: ...

    @overload
    def __init__(
        self,
        files: urls.StrPath | Iterable[urls.StrPath],
        transform: Callable[[str, bytes], T],
        *,
        fs: PandoFileSystem | None = None,
    ) -> None: ...

    def __init__(
        self,
        files: urls.StrPath | Iterable[urls.StrPath],
        transform: Callable[[str, bytes], Any] | None = None,
        *,
        fs: PandoFileSystem | None = None,
    ) -> None:
        is_directory = isinstance(files, (str, os.PathLike))
        given = [cast(urls.StrPath, files)] if is_directory else list(cast(Iterable[urls.StrPath], files))
        fs = fs or PandoFileSystem(mons=urls.split(given[0])[0] if given else None)
        paths = [fs.path_of(url) for url in given]
        self._settings = fs.settings
        self._transform = transform
        # A worker that reads a list of strings changes their reference counts, and so copies the pages of the list. One
        # buffer of all paths stays shared.
        self._paths = bytearray()
        self._ends = array("Q", [0])
        for path in _files(fs, paths, is_directory):
            self._paths += os.fsencode(path)
            self._ends.append(len(self._paths))

    def __len__(self) -> int:
        return len(self._ends) - 1

    def path(self, index: int) -> str:
        """Return the path of an item."""
        return self._paths_at([index])[0]

    def _paths_at(self, indices: Sequence[int]) -> list[str]:
        positions = range(len(self))
        try:
            found = [positions[index] for index in indices]
        except IndexError:
            raise IndexError(f"an index is outside of the {len(self)} files of the dataset") from None
        return [os.fsdecode(bytes(self._paths[self._ends[at] : self._ends[at + 1]])) for at in found]

    def __getitem__(self, index: int) -> T:
        return self.__getitems__([index])[0]

    def __getitems__(self, indices: Sequence[int]) -> list[T]:
        """Return a batch of items. All its files are read at the same time."""
        paths = self._paths_at(indices)
        contents = checked(named(connection_for(self._settings).read(paths), paths))
        if self._transform is None:
            return cast(list[T], contents)
        return [self._transform(path, content) for path, content in zip(paths, contents, strict=True)]
