"""Files that are open for reading. They hold nothing in the cluster, so they also work in a child of `fork`."""

import errno
from collections.abc import Callable
from typing import Any, cast

from fsspec.caching import BaseCache
from fsspec.spec import AbstractBufferedFile

# A file up to this size is read whole by the request that opens it.
_WHOLE_BYTES = 1 << 20
_MIN_AHEAD_BYTES = 64 << 10
_MAX_AHEAD_BYTES = 8 << 20
_LINE_BYTES = 1024


class GrowingReadAhead(BaseCache):  # type: ignore[misc]
    """Reads little ahead after a seek, and twice as much each time that the program reads on."""

    name = "pando"
    size: int
    fetcher: Callable[[int, int], bytes]

    def __init__(self, blocksize: int, fetcher: Callable[[int, int], bytes], size: int) -> None:
        super().__init__(blocksize, fetcher, size)
        self._start = 0
        self._data: bytes = b""
        self._ahead = blocksize

    def _fetch(self, start: int | None, stop: int | None) -> bytes:
        start = start or 0
        stop = self.size if stop is None else min(stop, self.size)
        if start >= stop:
            return b""
        end = self._start + len(self._data)
        reads_on = self._start <= start <= end
        known = self._data[start - self._start : stop - self._start] if reads_on else b""
        if len(known) == stop - start:
            return known
        doubled = max(self.blocksize, min(2 * self._ahead, _MAX_AHEAD_BYTES))
        self._ahead = doubled if reads_on and self._data else self.blocksize
        first = start + len(known)
        self._data = self.fetcher(first, min(max(stop, first + self._ahead), self.size))
        self._start = first
        return known + self._data[: stop - first]


class Reader(AbstractBufferedFile):  # type: ignore[misc]
    """Returns one content of a file. If somebody changes a large file meanwhile, the next read fails with ESTALE."""

    DEFAULT_BLOCK_SIZE = _MIN_AHEAD_BYTES

    def __init__(
        self,
        fs: Any,
        path: str,
        block_size: int | None,
        cache_type: str | None,
        cache_options: dict[str, Any] | None,
        version: tuple[Any, ...] | None,
    ) -> None:
        whole, self._details = fs.connection.read_part(path, 0, 0, _WHOLE_BYTES)
        size = self._details["size"]
        self._whole: bytes | None = whole if size <= _WHOLE_BYTES else None
        own_cache = cache_type in (None, GrowingReadAhead.name)
        # fsspec passes the further arguments to `open` again when it unpickles a file.
        super().__init__(
            fs,
            path,
            block_size=block_size,
            cache_type="none" if own_cache else cache_type,
            cache_options=None if own_cache else cache_options,
            size=size,
            version=version or _version(self._details),
        )
        self._check(self._details)
        if own_cache and self._whole is None:
            self.cache = GrowingReadAhead(self.blocksize, self._fetch_range, size)

    def _check(self, info: dict[str, Any]) -> None:
        if _version(info) != self.kwargs["version"]:
            advice = "the file was changed after it was opened: open it again, or read from a snapshot"
            raise OSError(errno.ESTALE, advice, self.path)

    def _fetch_range(self, start: int, end: int) -> bytes:
        if self._whole is not None:
            return self._whole[start:end]
        data, info = self.fs.connection.read_part(self.path, start, min(end, self.size), 0)
        self._check(info)
        return cast(bytes, data)

    def readline(self, size: int | None = -1) -> bytes:
        """Read up to the next line feed, and at most `size` bytes."""
        start = self.tell()
        line: bytes = self.readuntil(b"\n", _LINE_BYTES)
        if size is not None and 0 <= size < len(line):
            self.seek(start + size)
            return line[:size]
        return line


def _version(info: dict[str, Any]) -> tuple[Any, ...]:
    return info["ino"], info["size"], info["mtime"]
