"""Files that are open for writing. A file gets its content all at once, when it is closed."""

import enum
import errno
import io
import os
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from fsspec.spec import AbstractBufferedFile

from pandofs import _native, ending, layers
from pandofs.connection import checked, name_path

_CRASH = "an uncaught exception ended the program before the file was closed"


class _Outcome(enum.Enum):
    PENDING = enum.auto()
    COMMITTED = enum.auto()
    DISCARDED = enum.auto()


class Writer(AbstractBufferedFile):  # type: ignore[misc]
    """Keeps a small file in memory until the end. A larger one goes to a temporary file, block by block."""

    DEFAULT_BLOCK_SIZE = 8 << 20
    loc: int
    closed: bool
    buffer: io.BytesIO

    def __init__(self, fs: Any, path: str, mode: str, block_size: int | None, autocommit: bool) -> None:
        if mode == "xb" and fs.lexists(path):
            raise OSError(errno.EEXIST, "file exists", path)
        start = fs.size(path) if mode == "ab" and fs.exists(path) else 0
        self._pid = os.getpid()
        self._temporary: _native.Writer | None = None
        self._outcome = _Outcome.PENDING
        self._opener = threading.current_thread()
        # The end of a transaction in one thread may meet the close of the file in another one.
        self._closing = threading.RLock()
        # The thread that has the file in a `with` block.
        self._user: threading.Thread | None = None
        # A finalizer closes the file, so no exception reaches the program.
        self._is_finalized = False
        self._exception_at_open = sys.exc_info()[1]
        self._is_in_transaction = False
        super().__init__(fs, path, mode, block_size=block_size, autocommit=autocommit)
        # The buffer has the bytes from `offset` on. `loc` is the position of the program, and `_end` the size.
        self.loc = self.offset = self._end = start
        ending.watch(self)

    def _check_process(self) -> None:
        if self._pid != os.getpid():
            advice = "another process has opened this file for writing, before a fork: open it in this process"
            raise OSError(errno.EBADF, advice, self.path)

    def _check_open(self) -> None:
        self._check_process()
        if self.closed or self.forced:
            raise ValueError("I/O operation on closed file.")
        self._check_not_discarded()

    def _check_not_discarded(self) -> None:
        if self._outcome is _Outcome.DISCARDED:
            raise OSError(errno.ECANCELED, "the file was discarded after an error: write it again", self.path)

    def join_transaction(self) -> None:
        """Let a new file wait for `commit`."""
        self._is_in_transaction = True
        self.autocommit = False

    def leave_to_its_thread(self, is_wanted: bool) -> bool:
        """Take the file out of its transaction, if another thread still writes it. Its close then stores it, or raises."""
        with self._closing:
            writer = self._user or self._opener
            if self.closed or self.forced or writer is threading.current_thread() or not writer.is_alive():
                return False
            self._is_in_transaction = False
            self.autocommit = True
            if not is_wanted:
                self._outcome = _Outcome.DISCARDED
            return True

    @contextmanager
    def abandoning_on_error(self) -> Iterator[None]:
        """A block after whose failure a part of the data is missing, so that no later call may store the file."""
        try:
            yield
        except BaseException as error:
            name_path(error, self.path)
            is_own = self._outcome is not _Outcome.DISCARDED and self._pid == os.getpid()
            if is_own and (self._is_finalized or sys.is_finalizing()):
                ending.report_loss(self.path, error)
            self.abandon()
            raise

    def seekable(self) -> bool:
        """Return true while the file is open. A text wrapper writes the mark of UTF-16 only then."""
        return not self.closed

    def seek(self, loc: int, whence: int = io.SEEK_SET) -> int:
        """Set the position of the next write. A file that is open to append stays at its end."""
        self._check_open()
        if whence not in (io.SEEK_SET, io.SEEK_CUR, io.SEEK_END):
            raise ValueError(f"whence is {whence}: choose 0, 1 or 2")
        position = int(loc) + (0, self.loc, self._end)[whence]
        if position < 0:
            raise ValueError("Seek before start of file")
        if self.mode == "ab":
            # An error here also tells `zipfile` that it cannot go back later.
            raise OSError(errno.ESPIPE, "a file that is open to append cannot seek", self.path)
        self.loc = position
        return position

    def write(self, data: Any) -> int:
        """Write bytes at the position, and return their number."""
        self._check_open()
        # Most writes are a short line at the end of the file.
        end_in_buffer = self._end - self.offset
        if type(data) is bytes and self.loc == self._end and self.buffer.tell() == end_in_buffer < self.blocksize - len(data):
            self.loc = self._end = self.loc + self.buffer.write(data)
            return len(data)
        is_block = type(data) is bytes and self.blocksize <= len(data) <= self.DEFAULT_BLOCK_SIZE
        if is_block and self.loc == self._end == self.offset and self.mode != "ab":
            # An empty buffer takes a whole block without a copy.
            self.buffer = io.BytesIO(data)
            self.loc = self._end = self.loc + len(data)
            self._send()
            return len(data)
        view = memoryview(data)
        # An append stays in one piece, so that no other program gets in between.
        if view.nbytes <= self.blocksize or self.mode == "ab":
            self._write_block(view)
            return view.nbytes
        # Blocks bound the memory. A failure between two of them must not leave a file that can be stored.
        view = view.cast("B") if view.c_contiguous else memoryview(view.tobytes())
        step = max(self.blocksize, self.DEFAULT_BLOCK_SIZE)
        with self.abandoning_on_error():
            for start in range(0, len(view), step):
                self._write_block(view[start : start + step])
        return len(view)

    def _write_block(self, view: memoryview) -> None:
        if not view.nbytes:
            return
        if self.loc != self.offset + self.buffer.tell():
            if not self.offset <= self.loc <= self.offset + self.buffer.seek(0, io.SEEK_END):
                self._send()
                self.offset = self.loc
            self.buffer.seek(self.loc - self.offset)
        self.loc += self.buffer.write(view)
        self._end = max(self._end, self.loc)
        # The appends of a transaction wait in memory.
        if self.buffer.tell() >= self.blocksize and (self.mode != "ab" or self.autocommit):
            self._send()

    def flush(self, force: bool = False) -> None:
        """Send what was appended. `force` finishes the file, and stores it."""
        self._check_process()
        if self.closed:
            raise ValueError("Flush on closed file")
        if force:
            self.forced = True
            if self.autocommit:
                self.commit()
        elif self.mode == "ab" and self.autocommit and self.buffer.tell():
            self._send()

    def _send(self) -> None:
        """Send the buffer, and begin an empty one behind it."""
        with self.abandoning_on_error():
            connection = self.fs.connection
            data = self.buffer.getvalue()
            if self.mode == "ab":
                connection.append(self.path, data, self.fs.auto_mkdir)
            else:
                if self._temporary is None:
                    self._temporary = connection.begin_write(self.path, self.mode == "xb", self.fs.auto_mkdir)
                self._temporary.write(self.offset, data)
            self.offset += len(data)
            self.buffer = io.BytesIO()

    def close(self) -> None:
        """Store the file, unless it waits for a transaction or for `commit`."""
        if self.closed:
            return
        self._check_process()
        # Text wrappers and libraries close a file without passing their exception on.
        error = sys.exc_info()[1]
        if error is self._exception_at_open:
            error = None
        self._exception_at_open = None
        with self._closing:
            if error is not None and self._is_in_transaction:
                self.abandon()
            elif error is not None and self.mode != "ab" and self._outcome is _Outcome.PENDING:
                self._discard_after(error)
            elif self.mode != "ab" and not self.forced and ending.has_crashed():
                ending.report_loss(self.path, _CRASH)
                self.abandon()
            else:
                super().close()

    def _discard_after(self, error: BaseException) -> None:
        """Discard a file that is closed during an exception, and raise that exception again.

        The exception may be on its way out of a `with` block, where another one would mask it. Or the program handles it,
        and must not take the file for stored.
        """
        self.abandon()
        if self._is_finalized or sys.is_finalizing() or ending.is_silent(error):
            ending.report_loss(self.path, f"it was closed during {type(error).__name__}: close the file first")
            return
        if sys.version_info >= (3, 11):
            # A frozen exception takes no note.
            with suppress(AttributeError):
                error.add_note(f"pandofs: {self.path} was discarded, because it was closed during this exception")
        raise error

    def prepare(self) -> None:
        """Close the file with all streams above it, and check that it is complete."""
        self._check_process()
        if not self.closed and not self.forced:
            # The transaction may end while the program handles an exception that began after the open.
            self._exception_at_open = sys.exc_info()[1]
            with self.abandoning_on_error():
                layers.close_wrappers(self)
            self.close()
        self._check_not_discarded()

    def commit(self) -> None:
        """Give the file its content. `close` does this, except in a transaction."""
        self.prepare()
        if self._outcome is _Outcome.COMMITTED:
            return
        with self.abandoning_on_error():
            if self._temporary is None and self.mode != "ab":
                files = [(self.path, self.buffer.getvalue())]
                checked(self.fs.connection.write(files, self.mode == "xb", self.fs.auto_mkdir))
            else:
                self._send()
                if self._temporary is not None:
                    self._temporary.commit()
        self._outcome = _Outcome.COMMITTED
        self._release()

    def discard(self) -> None:
        """Drop all that was not committed. The earlier file stays."""
        self._check_process()
        temporary = self._temporary
        self.abandon()
        if temporary is not None:
            temporary.discard()

    def abandon(self) -> None:
        """Discard the file without a wait, unless it is stored. Its temporary file is removed in the background."""
        if self._outcome is _Outcome.PENDING:
            self._outcome = _Outcome.DISCARDED
        self.closed = True
        self._release()

    def _release(self) -> None:
        self._temporary = None
        self.buffer = io.BytesIO()
        ending.forget(self)

    def __enter__(self) -> "Writer":  # noqa: PYI034, because Python 3.10 lacks `Self`
        self._user = threading.current_thread()
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        # Appended data are kept, as in a local file.
        if error is None or self.mode == "ab":
            # The block is complete, also if it has run while the program handles an exception.
            self._exception_at_open = sys.exc_info()[1]
            self.close()
            return
        if ending.is_silent(error) and not self.closed and self._pid == os.getpid():
            ending.report_loss(self.path, f"{type(error).__name__} interrupted its `with` block: close the file first")
        self.abandon()

    def _dealloc_warn(self, source: object) -> None:
        """The streams of `io` call this when their finalizer is about to close the file."""
        self._is_finalized = True

    def finish_at_exit(self) -> None:
        """Store a forgotten file, or report why it is lost."""
        if self._outcome is not _Outcome.PENDING or self._pid != os.getpid():
            return
        self._is_finalized = True
        try:
            with self.abandoning_on_error():
                if self._is_in_transaction:
                    raise RuntimeError("its transaction has not finished")
                if self.autocommit and self._user and self._user.daemon and self.mode != "ab":
                    raise RuntimeError("a thread was still writing it")
                if self.autocommit and self.mode != "ab" and ending.has_crashed():
                    raise RuntimeError(_CRASH)
                if self.autocommit:
                    self.commit()
        except BaseException:  # noqa: BLE001, S110
            # The loss is reported.
            pass

    def __del__(self) -> None:
        # A child has a copy of the unfinished file of its parent.
        if not self.closed and self._pid == os.getpid():
            self._is_finalized = True
            self.close()
