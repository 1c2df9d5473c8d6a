"""`get`, `put` and `copy`. The targets are those of fsspec. Many files are under way at the same time."""

import contextlib
import errno
import os
import stat
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, as_completed
from dataclasses import dataclass
from typing import Any

from fsspec.callbacks import Callback, NoOpCallback
from fsspec.implementations.local import LocalFileSystem, make_path_posix
from fsspec.utils import other_paths

from pandofs import _native, patterns, transaction, urls
from pandofs.connection import checked, name_path, named
from pandofs.patterns import Info

# Files up to this size travel in batches. Each larger one is streamed in blocks.
_SMALL_BYTES = 4 << 20
_BLOCK_BYTES = 8 << 20
_BATCH_BYTES = 16 << 20
_BATCH_FILES = 256
_THREADS = 4


class LocalTree:
    """The local disk, with the attributes that pandofs would give. It hides no error."""

    def entries(self, paths: list[str]) -> list[Info | None]:
        return [_local_info(path, follows=True) if os.path.lexists(path) else None for path in paths]

    def glob(self, path: str, maxdepth: int | None = None, **kwargs: Any) -> dict[str, Info]:
        return {name: _local_info(name, follows=False) for name in LocalFileSystem().glob(path, maxdepth=maxdepth)}

    def find(self, path: str, maxdepth: int | None = None, withdirs: bool = True, detail: bool = True) -> Any:
        found = {}
        pending = [(path, 1)]
        while pending:
            directory, depth = pending.pop()
            for name in os.listdir(directory):
                entry = os.path.join(directory, name)
                found[entry] = _local_info(entry, follows=False)
                if found[entry]["type"] == "directory" and depth != maxdepth:
                    pending.append((entry, depth + 1))
        return found


def _local_info(path: str, follows: bool) -> Info:
    """A symlink to a file counts as that file. One to a directory counts as that only with `follows`."""
    found = os.lstat(path)
    is_link = stat.S_ISLNK(found.st_mode)
    if is_link and (os.path.isfile(path) or (follows and os.path.isdir(path))):
        found = os.stat(path)
    kind = "file" if stat.S_ISREG(found.st_mode) else "directory" if stat.S_ISDIR(found.st_mode) else "other"
    return {"type": kind, "size": found.st_size, "islink": is_link}


@dataclass(slots=True)
class Item:
    """One entry that is to be copied."""

    source: str
    target: str
    info: Info | None
    # The caller has named the target. Other targets are inside a directory that the caller has named.
    is_named: bool

    @property
    def kind(self) -> str:
        """Return "directory", "link" or "file". The copy of a missing or special file fails as that of a file."""
        if self.info is None or self.info["type"] == "file":
            return "file"
        return "directory" if self.info["type"] == "directory" else "link" if self.info["islink"] else "file"

    @property
    def size(self) -> int:
        return (self.info and self.info["size"]) or 0


class Transfer:
    """One call. The subclasses say how paths are found, and how files get from one side to the other."""

    def __init__(self, fs: Any, callback: Callback, options: dict[str, Any]) -> None:
        self.fs = fs
        self.callback = callback
        self.options = options
        self.sources: patterns.Tree = fs
        self.has_failed = threading.Event()

    def source_path(self, path: urls.StrPath) -> str:
        return str(self.fs.path_to_read(path))

    def target_path(self, path: urls.StrPath) -> str:
        return str(self.fs.path_of(path))

    def is_target_dir(self, path: str) -> bool:
        return bool(self.fs.isdir(path))

    def make_dirs(self, items: list[Item]) -> None:
        # Each level comes after its parents, so each directory needs one request.
        for level in sorted({item.target.count("/") for item in items}):
            paths = [item.target for item in items if item.target.count("/") == level]
            checked(named(self.fs.connection.mkdirs(paths), paths))

    def copy_link(self, item: Item) -> None:
        raise NotImplementedError

    def copy_small(self, items: list[Item]) -> None:
        raise NotImplementedError

    def copy_large(self, item: Item, progress: Callback) -> None:
        raise NotImplementedError

    def plan(self, source: Any, target: Any, recursive: bool, maxdepth: int | None) -> list[Item]:
        """Return the entries with their targets, by the rules of fsspec."""
        if isinstance(source, str) and source.endswith("/."):
            source = source.removesuffix(".")
        given = [self.source_path(path) for path in urls.listed(source)]
        if isinstance(source, list) and isinstance(target, list):
            pairs = zip(given, map(self.target_path, target), self.sources.entries(given), strict=True)
            return [Item(*pair, is_named=True) for pair in pairs]
        found = patterns.expand(self.sources, given, recursive, maxdepth)
        if missing := [path for path, info in found.items() if info is None]:
            raise OSError(errno.ENOENT, os.strerror(errno.ENOENT), missing[0])
        if isinstance(source, os.PathLike) and recursive and (found.get(given[0]) or {}).get("type") == "directory":
            # fsspec would put the files of all levels into one directory, where equal names replace each other.
            source = f"{os.fspath(source)}/"
        is_single = isinstance(source, str)
        is_pattern = is_single and given[0] not in found
        if is_single and not is_pattern and Item(given[0], "", found[given[0]], True).kind == "link":
            raise OSError(errno.ENOENT, "the symlink leads to no file or directory", given[0])
        if is_single and (not recursive or maxdepth is not None):
            found = {path: info for path, info in found.items() if info and info["type"] != "directory"}
        if not found:
            return []
        if isinstance(target, list):
            pairs = zip(found, map(self.target_path, target), found.values(), strict=True)
            return [Item(*pair, is_named=True) for pair in pairs]
        top = self.target_path(target)
        if is_pattern:
            keeps_name = len(found) == 1
        else:
            is_dir = os.fspath(target).endswith("/") or self.is_target_dir(top)
            keeps_name = is_single and is_dir and not source.endswith("/")
        if list(found) == given and is_single and not is_pattern and (found[given[0]] or {})["type"] != "directory":
            # fsspec would give a file with a slash at its end the name of the target directory.
            keeps_name = is_dir
        targets = other_paths(list(found), top, exists=keeps_name, flatten=not is_single)
        if "/" in found:
            # The root has no name, and its slash is no prefix that could be replaced.
            targets = [top + path for path in found]
        targets = [self.target_path(path or "/") for path in targets]
        return [Item(path, to, info, to == top) for (path, info), to in zip(found.items(), targets, strict=True)]

    def run(self, source: Any, target: Any, recursive: bool, maxdepth: int | None) -> None:
        """Copy directories first, and symlinks last. So nothing is written through a new symlink."""
        # Of several files with the same target, the last one wins.
        items = list({(it.target, it.kind): it for it in self.plan(source, target, recursive, maxdepth)}.values())
        self.callback.set_size(len(items))
        dirs, files, links = ([item for item in items if item.kind == kind] for kind in ("directory", "file", "link"))
        self.make_dirs(dirs)
        self._report(dirs)
        self._run_all(list(_batches(files)))
        for link in links:
            self.copy_link(link)
            self._report([link])

    def _run_all(self, batches: list[list[Item]]) -> None:
        pool = ThreadPoolExecutor(_THREADS, thread_name_prefix="pandofs")
        is_interrupted = False
        try:
            running: list[Future[list[Item]]] = []
            # A transaction belongs to its thread.
            if len(batches) > 1 and not transaction.scope_for(self.fs):
                # A pool takes no work while Python ends. This thread then does the rest.
                with contextlib.suppress(RuntimeError):
                    for batch in batches:
                        running.append(pool.submit(self._run_batch, batch))
            for batch in batches[len(running) :]:
                self._report(self._run_batch(batch))
            for done in as_completed(running):
                self._report(done.result())
        except KeyboardInterrupt:
            is_interrupted = True
            raise
        finally:
            self.has_failed.set()
            pool.shutdown(wait=not is_interrupted, cancel_futures=True)

    def _run_batch(self, batch: list[Item]) -> list[Item]:
        if batch[0].size <= _SMALL_BYTES:
            self.copy_small(batch)
        else:
            with self.callback.branched(batch[0].source, batch[0].target) as progress:
                progress.set_size(batch[0].size)
                self.copy_large(batch[0], progress)
        return batch

    def _report(self, items: list[Item]) -> None:
        if type(self.callback) is NoOpCallback:
            return
        for item in items:
            if item.kind == "file" and item.size <= _SMALL_BYTES:
                with self.callback.branched(item.source, item.target) as progress:
                    progress.set_size(item.size)
                    progress.relative_update(item.size)
            self.callback.relative_update(1)

    def stream(self, source: Any, target: Any, progress: Callback, makes_holes: bool) -> None:
        size = 0
        while block := source.read(_BLOCK_BYTES):
            if self.has_failed.is_set():
                raise OSError(errno.ECANCELED, "the transfer has failed at another file")
            for start, end in _native.without_zeros(block) if makes_holes else [(0, len(block))]:
                if makes_holes:
                    target.seek(size + start)
                target.write(block[start:end])
            size += len(block)
            progress.relative_update(len(block))
        if makes_holes and target.tell() < size:
            target.seek(size - 1)
            target.write(b"\0")


def _batches(files: Sequence[Item]) -> Iterator[list[Item]]:
    batch: list[Item] = []
    size = 0
    for item in files:
        if item.size > _SMALL_BYTES:
            yield [item]
            continue
        batch.append(item)
        size += item.size
        if len(batch) == _BATCH_FILES or size >= _BATCH_BYTES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


def _local_path(path: urls.StrPath) -> str:
    return str(LocalFileSystem._strip_protocol(make_path_posix(os.fspath(path))))


class Get(Transfer):
    """From Pando to the local disk."""

    def target_path(self, path: urls.StrPath) -> str:
        return _local_path(path)

    def is_target_dir(self, path: str) -> bool:
        return os.path.isdir(path)

    def _make_room(self, item: Item) -> None:
        # An earlier `get` may have left a symlink here, which leads anywhere.
        if os.path.islink(item.target) and (not item.is_named or item.kind == "link"):
            os.unlink(item.target)

    def _create(self, item: Item) -> Any:
        self._make_room(item)
        try:
            return open(item.target, "wb")
        except FileNotFoundError:
            os.makedirs(os.path.dirname(item.target), exist_ok=True)
            return open(item.target, "wb")

    def make_dirs(self, items: list[Item]) -> None:
        for item in items:
            self._make_room(item)
            os.makedirs(item.target, exist_ok=True)

    def copy_link(self, item: Item) -> None:
        text = self.fs.connection.read_link(item.source)
        self._make_room(item)
        if os.path.isfile(item.target):
            os.unlink(item.target)
        os.makedirs(os.path.dirname(item.target), exist_ok=True)
        os.symlink(text, item.target)

    def copy_small(self, items: list[Item]) -> None:
        paths = [item.source for item in items]
        for item, content in zip(items, checked(named(self.fs.connection.read(paths), paths)), strict=True):
            with self._create(item) as file:
                file.write(content)

    def copy_large(self, item: Item, progress: Callback) -> None:
        with self.fs.open(item.source, "rb", **self.options) as source, self._create(item) as target:
            self.stream(source, target, progress, makes_holes=stat.S_ISREG(os.fstat(target.fileno()).st_mode))


class Put(Transfer):
    """From the local disk to Pando."""

    def __init__(self, fs: Any, callback: Callback, options: dict[str, Any]) -> None:
        super().__init__(fs, callback, options)
        self.sources = LocalTree()
        self.mode = options.pop("mode", "overwrite")

    def source_path(self, path: urls.StrPath) -> str:
        return _local_path(path)

    def copy_link(self, item: Item) -> None:
        self.fs.connection.symlink(os.readlink(item.source), item.target, self.mode != "create", True)

    def _make_parents(self, items: list[Item]) -> None:
        # As in fsspec, `put` needs no `auto_mkdir`.
        if not self.fs.auto_mkdir:
            checked(self.fs.connection.mkdirs(list({os.path.dirname(item.target) for item in items})))

    def _open(self, item: Item) -> Any:
        if item.info and item.info["type"] == "other":
            raise OSError(errno.EINVAL, "this is no regular file: `pando put` and a mount can copy it", item.source)
        return open(item.source, "rb")

    def copy_small(self, items: list[Item]) -> None:
        contents = {}
        for item in items:
            with self._open(item) as file:
                contents[item.target] = file.read()
        self._make_parents(items)
        self.fs.pipe(contents, mode=self.mode)

    def copy_large(self, item: Item, progress: Callback) -> None:
        self._make_parents([item])
        mode = "xb" if self.mode == "create" else "wb"
        with self._open(item) as source, self.fs.open(item.target, mode, **self.options) as target:
            found = os.fstat(source.fileno())
            self.stream(source, target, progress, makes_holes=found.st_blocks * 512 < found.st_size)


class Copy(Transfer):
    """Within Pando. With `skips_missing`, a source that somebody removes meanwhile is no error."""

    skips_missing = False

    def copy_link(self, item: Item) -> None:
        connection = self.fs.connection
        connection.symlink(connection.read_link(item.source), item.target, True, self.fs.auto_mkdir)

    def copy_small(self, items: list[Item]) -> None:
        pairs = [(item.source, item.target) for item in items]
        for item, error in zip(items, self.fs.connection.copy(pairs, self.fs.auto_mkdir), strict=True):
            if error is None:
                continue
            is_source = error.filename == item.source or not self.fs.exists(item.source)
            name_path(error, item.source if is_source else item.target)
            if not (self.skips_missing and is_source and isinstance(error, FileNotFoundError)):
                raise error

    def copy_large(self, item: Item, progress: Callback) -> None:
        self.copy_small([item])
        progress.relative_update(item.size)
