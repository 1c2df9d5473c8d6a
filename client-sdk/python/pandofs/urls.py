"""Paths, and URLs of the forms `pando:///PATH` and `pando://HOST:PORT[,HOST:PORT]/PATH`."""

import os
import posixpath
import re
from collections.abc import Callable, Iterator, Sequence
from typing import Any

SCHEME = "pando://"

StrPath = str | os.PathLike[str]
Paths = StrPath | Sequence[StrPath]

_MON = r"[^/@,]+:[0-9]+"
_MONS = re.compile(f"{_MON}(,{_MON})*")
_WITHOUT_HOST = re.compile(f"{SCHEME}[^/:@]+(/|$)")
_SLASHES = re.compile("//+")
_OTHER_SCHEME = re.compile("[A-Za-z][A-Za-z0-9+.-]*:/")


def has_lost_host(url: StrPath) -> bool:
    """Return true for `pando://DIRECTORY/FILE`. Some libraries make this of a URL, by dropping the host and a slash."""
    return isinstance(url, str) and _WITHOUT_HOST.match(url) is not None


class ReadOnlyPath(str):
    """A path that a listing has found by a URL without its host. Libraries pass such paths on to `rm`, which refuses."""

    __slots__ = ()


def found_by(url: StrPath, found: list[Any]) -> list[Any]:
    """Return the paths or the `info` of a listing. Those from a URL without its host are only for reads."""
    if not has_lost_host(url) and not isinstance(url, ReadOnlyPath):
        return found
    return [ReadOnlyPath(it) if isinstance(it, str) else it | {"name": ReadOnlyPath(it["name"])} for it in found]


def split(url: StrPath) -> tuple[str | None, str]:
    """Return the mons that a URL or path names, and its path. That begins with a slash, and ends without one."""
    path = os.fspath(url)
    if not isinstance(path, str):
        raise TypeError(f"a path is a str, not {type(path).__name__}: convert bytes with os.fsdecode")
    mons = None
    if path.startswith(SCHEME):
        mons, _, path = path[len(SCHEME) :].partition("/")
        if "@" in mons:
            raise ValueError("a URL of Pando has no user or password: pass the file of a credential as `credential`")
        if mons and not _MONS.fullmatch(mons):
            raise ValueError(
                f"{url}: `{mons}` is no HOST:PORT of a mon. For a path, write three slashes: {SCHEME}/{mons}/{path}"
            )
    elif not path.startswith("/") and _OTHER_SCHEME.match(path):
        raise ValueError(f"{url} is no URL of Pando: write {SCHEME}/PATH or {SCHEME}HOST:PORT/PATH")
    if "//" in path:
        path = _SLASHES.sub("/", path)
    return mons or None, "/" + path.strip("/")


def listed(paths: Paths) -> Sequence[StrPath]:
    """Return one path or several as a sequence."""
    return [paths] if isinstance(paths, (str, bytes, os.PathLike)) else paths


def each(convert: Callable[[StrPath], str], paths: Any) -> str | list[str]:
    """Convert one path, or each path of a list."""
    return [convert(path) for path in paths] if isinstance(paths, list) else convert(paths)


def ancestors(path: str) -> Iterator[str]:
    """Yield the directories above an absolute path, the nearest one first."""
    while path != "/":
        path = posixpath.dirname(path)
        yield path
