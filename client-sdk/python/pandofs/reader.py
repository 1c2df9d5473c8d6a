"""Files that are open for reading. They hold nothing in the cluster, so they also work in a child of `fork`."""

import errno
from collections.abc import Callable
from typing import Any, cast

from fsspec.caching import BaseCache
from fsspec.spec import AbstractBufferedFile

from pandofs.connection import Naming

# A file up to this size is read whole by the request that opens it.
_WHOLE_BYTES = 1 << 20
_MIN_AHEAD_BYTES = 64 << 10
_MAX_AHEAD_BYTES = 8 << 20
# So many bytes before the position stay in memory, because parsers read too far, and then step back.
_BEHIND_BYTES = 64 << 10
_LINE_BYTES = 1024


class GrowingReadAhead(BaseCache):  # type: ignore[misc]
    """Reads little ahead after a seek, and twice as much each time that the program keeps reading."""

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
        if stop - start >= _MAX_AHEAD_BYTES and not self._start <= start < end:
            # Such a read gets nothing ahead, so the cache would only copy it.
            return self.fetcher(start, stop)
        if not self._start <= start <= stop <= end:
            # Keep what the program may still want of the old bytes, and fetch those behind them.
            reads_on = self._start <= start <= end and bool(self._data)
            kept = self._data[max(0, start - _BEHIND_BYTES - self._start) :] if reads_on else b""
            first = end if reads_on else start
            doubled = max(self.blocksize, min(2 * self._ahead, _MAX_AHEAD_BYTES))
            self._ahead = doubled if reads_on else self.blocksize
            self._data = kept + self.fetcher(first, min(max(stop, first + self._ahead), self.size))
            self._start = first - len(kept)
        return self._data[start - self._start : stop - self._start]


class Reader(AbstractBufferedFile):  # type: ignore[misc]
    """Reads a file up to the size that it had at the open. If a large file is emptied or gone, reads fail with ESTALE."""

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
        with Naming(path):
            whole, self._details, self._source = fs.connection.read_first(path, _WHOLE_BYTES)
        size = self._details["size"]
        found = (self._details["ino"], size, self._details["mtime"])
        if version not in (None, found):
            raise _stale(path)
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
            version=found,
        )
        if own_cache and self._whole is None:
            self.cache = GrowingReadAhead(self.blocksize, self._fetch_range, size)

    def _fetch_range(self, start: int, end: int) -> bytes:
        if self._whole is not None:
            return self._whole[start:end]
        try:
            with Naming(self.path):
                data, size = self.fs.connection.read_more(self._source, start, min(end, self.size))
        except OSError as error:
            if error.errno == errno.ESTALE:
                raise _stale(self.path) from None
            raise
        if size < self.size:
            raise _stale(self.path)
        return cast(bytes, data)

    def readline(self, size: int | None = -1) -> bytes:
        """Read up to the next line feed, and at most `size` bytes."""
        left = self.size if size is None or size < 0 else size
        parts = []
        while part := self.read(min(left, _LINE_BYTES)):
            length = part.find(b"\n") + 1
            parts.append(part[: length or None])
            if length:
                self.loc -= len(part) - length
                break
            left -= len(part)
        return b"".join(parts)


def _stale(path: str) -> OSError:
    return OSError(errno.ESTALE, "the file was changed after it was opened: open it again, or read from a snapshot", path)
