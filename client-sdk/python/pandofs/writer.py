"""Files that are open for writing. A file gets its content all at once, when it is closed."""

import errno
import os
from typing import Any

from fsspec.spec import AbstractBufferedFile

from pandofs import _native
from pandofs.connection import checked, open_writers


class Writer(AbstractBufferedFile):  # type: ignore[misc]
    """Keeps a small file in memory until the end. A larger one goes to a temporary file, block by block."""

    DEFAULT_BLOCK_SIZE = 8 << 20

    def __init__(self, fs: Any, path: str, mode: str, block_size: int | None, autocommit: bool) -> None:
        if mode == "xb" and fs.lexists(path):
            raise OSError(errno.EEXIST, "file exists", path)
        start = fs.size(path) if mode == "ab" and fs.exists(path) else 0
        self._pid = os.getpid()
        self._temporary: _native.Writer | None = None
        self._is_discarded = False
        self._is_committed = False
        super().__init__(fs, path, mode, block_size=block_size, autocommit=autocommit)
        self.loc = start
        open_writers[id(self)] = self

    def _check_process(self) -> None:
        if self._pid != os.getpid():
            advice = "another process has opened this file for writing, before a fork: open it in this process"
            raise OSError(errno.EBADF, advice, self.path)

    def write(self, data: Any) -> int:
        """Add bytes to the file, and return their number."""
        self._check_process()
        return int(super().write(data))

    def flush(self, force: bool = False) -> None:
        """Send full blocks. For a file that is open to append, send everything."""
        self._check_process()
        if self.mode == "ab" and self.autocommit and not force and not self.closed and self.buffer.tell():
            self._upload_chunk()
            self.buffer.seek(0)
            self.buffer.truncate()
        super().flush(force)

    def _upload_chunk(self, final: bool = False) -> bool:
        """Send the buffer, or return false to keep it."""
        try:
            if final and self.autocommit:
                self.commit()
            elif final or (self.mode == "ab" and not self.autocommit):
                return False
            else:
                self._send()
        except BaseException:
            # A part of the data is missing, so no later `close` may give the file its name.
            self._abandon()
            raise
        return True

    def _send(self) -> None:
        connection = self.fs.connection
        if self.mode == "ab":
            connection.append(self.path, self.buffer.getvalue(), self.fs.auto_mkdir)
            return
        if self._temporary is None:
            self._temporary = connection.begin_write(self.path, self.mode == "xb", self.fs.auto_mkdir)
        self._temporary.write(self.offset, self.buffer.getvalue())

    def commit(self) -> None:
        """Give the file its content. `close` does this, except in a transaction."""
        self._check_process()
        if self._is_discarded:
            raise OSError(errno.ECANCELED, "the file was discarded after an error: write it again", self.path)
        if not self.forced:
            self.close()
        if self._is_committed:
            return
        if self._temporary is None and self.mode != "ab":
            files = [(self.path, self.buffer.getvalue())]
            checked(self.fs.connection.write(files, self.mode == "xb", self.fs.auto_mkdir))
        else:
            self._send()
            if self._temporary is not None:
                self._temporary.commit()
        self._is_committed = True
        self._temporary = None
        open_writers.pop(id(self), None)

    def discard(self) -> None:
        """Drop all that was not committed. The earlier file stays."""
        self._check_process()
        temporary = self._temporary
        self._abandon()
        if temporary is not None:
            temporary.discard()

    def _abandon(self) -> None:
        """Discard the file without a wait. Its temporary file is removed in the background."""
        self._is_discarded = self.closed = True
        self._temporary = None
        open_writers.pop(id(self), None)

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        # Appended data are kept, as in a local file.
        if error is None or self.mode == "ab":
            self.close()
        else:
            self._abandon()

    def __del__(self) -> None:
        # A child has a copy of the unfinished file of its parent.
        if not self.closed and self._pid == os.getpid():
            self.close()
