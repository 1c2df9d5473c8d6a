"""Transactions. They belong to a thread, because libraries make file system objects of their own for URLs."""

import os
import threading
from dataclasses import dataclass, field
from typing import Any

from fsspec.transaction import Transaction as BaseTransaction

from pandofs.writer import Writer


@dataclass(eq=False)
class Scope:
    """A transaction that has begun, and the files that wait for its end."""

    fs: object
    thread: threading.Thread
    files: list[Writer] = field(default_factory=list)

    def end(self, commits: bool) -> None:
        """Commit or discard all files. After an error, the remaining ones are discarded."""
        # No file joins from here on, so a failure cannot leave later writes waiting for ever.
        _scopes.remove(self)
        try:
            if commits:
                # A file that is known to be incomplete keeps all others from their names.
                for file in self.files:
                    file.prepare()
                for file in self.files:
                    file.commit()
        finally:
            for file in self.files:
                file.abandon()


# The newest one is last. Each operation on a list is atomic, so it needs no lock, which a fork could leave locked.
_scopes: list[Scope] = []
os.register_at_fork(after_in_child=_scopes.clear)


def scope_for(fs: Any) -> Scope | None:
    """Return the transaction that a new file joins.

    That is the one of this thread, else the one of `fs`, else the one of the thread that has made `fs`. The last two
    cases are for the threads to which a library hands its work.
    """
    if not _scopes:
        return None
    newest_first = _scopes[::-1]
    candidates = [scope for scope in newest_first if scope.thread is threading.current_thread()]
    candidates += [scope for scope in newest_first if scope.fs is fs]
    candidates += [scope for scope in newest_first if scope.thread is fs.maker]
    return candidates[0] if candidates else None


class Transaction(BaseTransaction):  # type: ignore[misc]
    """The value of `fs.transaction`. Each `with` is a transaction of its own, also within another one."""

    def __init__(self, fs: Any) -> None:
        self.fs = fs

    def _own_scope(self) -> Scope | None:
        own = [scope for scope in _scopes[::-1] if scope.fs is self.fs]
        # One thread may call `start_transaction`, and another one `end_transaction`.
        own.sort(key=lambda scope: scope.thread is not threading.current_thread())
        return own[0] if own else None

    @property
    def files(self) -> list[Writer]:
        """The files that wait for the end."""
        scope = self._own_scope()
        return scope.files if scope else []

    def start(self) -> None:
        """Begin a transaction."""
        _scopes.append(Scope(self.fs, threading.current_thread()))

    def complete(self, commit: bool = True) -> None:
        """End the transaction that has begun last."""
        if scope := self._own_scope():
            scope.end(commit)

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self.complete(commit=error is None)
