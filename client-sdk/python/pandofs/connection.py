"""The connections of this process. A child of `fork` makes its own."""

import errno
import os
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import TypeVar

from pandofs import _native, ending

T = TypeVar("T")


@dataclass(frozen=True)
class Settings:
    """All that a process needs to connect. The credential is the path of its file."""

    mons: str
    credential: str | None
    timeout: float
    user: tuple[int, int, tuple[int, ...]]
    umask: int = 0o022
    cache: tuple[str, str | None] | None = None


_connections: dict[tuple[int, Settings], _native.Connection] = {}


def connection_for(settings: Settings) -> _native.Connection:
    """Return the connection that all threads of this process share for these settings."""
    key = (os.getpid(), settings)
    if (known := _connections.get(key)) is not None:
        return known
    # A lock could stay locked in a child. Without one, two threads may connect at once, and one connection is dropped.
    made = _connect(settings)
    chosen = _connections.setdefault(key, made)
    if chosen is made:
        ending.close_last(lambda: _connections.pop(key).close())
    return chosen


def _connect(settings: Settings) -> _native.Connection:
    try:
        return _native.Connection(
            settings.mons, settings.credential, settings.timeout, settings.user, settings.umask, settings.cache
        )
    except TimeoutError as error:
        raise TimeoutError(error.errno, f"cannot connect to {settings.mons}: {error.strerror}") from None
    except (FileNotFoundError, NotADirectoryError, IsADirectoryError) as error:
        # This concerns the credential. A caller would take it for its own file.
        raise PermissionError(errno.EACCES, error.strerror) from None


def name_path(error: BaseException | None, path: str) -> None:
    """Let an error name the path of the caller, and not a temporary file or a directory above.

    A refused credential keeps its lack of a path, by which `walk` knows it.
    """
    if isinstance(error, OSError) and (error.filename is not None or isinstance(error, TimeoutError)):
        error.filename = path


@dataclass(slots=True)
class Naming:
    """A `with` block in which all errors concern one path."""

    path: str

    def __enter__(self) -> str:
        return self.path

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        name_path(error, self.path)


def named(results: list[T], paths: Sequence[str]) -> list[T]:
    """Return the results of a batch, in which each error names its path."""
    for result, path in zip(results, paths, strict=True):
        if isinstance(result, OSError):
            name_path(result, path)
    return results


def checked(results: Iterable[T | OSError]) -> list[T]:
    """Return the results of a batch, or raise its first error."""
    values = []
    for result in results:
        if isinstance(result, OSError):
            raise result
        values.append(result)
    return values


def _after_fork_in_child() -> None:
    for socket in _native.after_fork_in_child():
        os.close(socket)
    _connections.clear()


os.register_at_fork(
    before=_native.before_fork, after_in_parent=_native.after_fork_in_parent, after_in_child=_after_fork_in_child
)
