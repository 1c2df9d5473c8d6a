"""The files that a path stands for. A path with `*`, `?` or `[` is a pattern, unless something has just that name."""

import errno
from collections.abc import Iterable
from glob import has_magic
from typing import Any, Protocol

Info = dict[str, Any]


class Tree(Protocol):
    """The calls of a file system that an expansion needs."""

    def entries(self, paths: list[str]) -> list[Info | None]:
        """Return the attributes of paths, and `None` for each missing one."""

    def glob(self, path: str, maxdepth: int | None = ..., **kwargs: Any) -> Any: ...

    def find(self, path: str, maxdepth: int | None = ..., withdirs: bool = ..., detail: bool = ...) -> Any: ...


def patterns_among(tree: Tree, paths: Iterable[str]) -> set[str]:
    """Return the paths that are patterns."""
    odd = [path for path in paths if has_magic(path)]
    return {path for path, info in zip(odd, tree.entries(odd), strict=True) if info is None} if odd else set()


def expand(tree: Tree, paths: list[str], recursive: bool, maxdepth: int | None) -> dict[str, Info | None]:
    """Return the sorted matches of paths, with `recursive` also all below them. A missing path has no attributes."""
    if maxdepth is not None and maxdepth < 1:
        raise ValueError("maxdepth must be at least 1")
    found: dict[str, Info | None] = {}
    for path, info in zip(paths, tree.entries(paths), strict=True):
        depth = maxdepth
        if info is None and has_magic(path):
            matches = tree.glob(path, maxdepth=maxdepth, detail=True)
            # As in fsspec, the match counts as one level.
            depth = None if maxdepth is None else maxdepth - 1
        else:
            matches = {path: info}
        below: dict[str, Info] = {}
        for name, match in matches.items():
            # A pattern with `**` also matches directories whose entries are known already.
            is_known = name in below and depth is None
            if recursive and depth != 0 and match and match["type"] == "directory" and not is_known:
                below |= tree.find(name, depth, withdirs=True, detail=True)
        found |= below | matches
    if paths and not found:
        raise OSError(errno.ENOENT, "no file matches", paths[0])
    return dict(sorted(found.items()))
