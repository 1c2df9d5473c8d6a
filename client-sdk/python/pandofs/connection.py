"""The connections of this process. A child of `fork` makes its own."""

import multiprocessing.util
import os
import threading
import weakref
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, TypeVar

from pandofs import _native

T = TypeVar("T")

# The end of a process closes its connections after all other finalizers of `multiprocessing`.
_EXIT_PRIORITY = -1000


@dataclass(frozen=True)
class Settings:
    """All that a process needs to connect. The credential is the path of its file."""

    mons: str
    credential: str | None
    timeout: float
    user: tuple[int, int, tuple[int, ...]]


_connections: dict[tuple[int, Settings], _native.Connection] = {}
# The files that are open for writing, by their ids.
open_writers: "weakref.WeakValueDictionary[int, Any]" = weakref.WeakValueDictionary()


def connection_for(settings: Settings) -> _native.Connection:
    """Return the connection that all threads of this process share for these settings."""
    key = (os.getpid(), settings)
    if (known := _connections.get(key)) is not None:
        return known
    # A lock could stay locked in a child. Without one, two threads may connect at once, and one connection is dropped.
    made = _native.Connection(settings.mons, settings.credential, settings.timeout, settings.user)
    chosen = _connections.setdefault(key, made)
    if chosen is made:
        # Workers of `multiprocessing` run these finalizers, but not those of `atexit`.
        multiprocessing.util.Finalize(None, _close_at_exit, (key,), exitpriority=_EXIT_PRIORITY)
    return chosen


def _close_at_exit(key: tuple[int, Settings]) -> None:
    # Forgotten files are closed later, and a worker joins its threads later. Both still need the session.
    has_threads = any(not it.daemon and it is not threading.current_thread() for it in threading.enumerate())
    if not open_writers and not has_threads:
        _connections.pop(key).close()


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
    open_writers.clear()


os.register_at_fork(
    before=_native.before_fork, after_in_parent=_native.after_fork_in_parent, after_in_child=_after_fork_in_child
)
