"""The fsspec file system. It caches no names and no attributes, so each call sees the present state."""

import errno
import math
import os
import posixpath
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timezone
from glob import has_magic
from typing import Any, Literal

from fsspec.spec import AbstractFileSystem, make_instance

from pandofs import _native, snapshots, urls
from pandofs.connection import Settings, checked, connection_for
from pandofs.reader import Reader
from pandofs.snapshots import Snapshot
from pandofs.urls import Paths, StrPath
from pandofs.writer import Writer

Data = bytes | bytearray | memoryview

# Other libraries pass these options to each file system. They concern the cache of listings.
_IGNORED_OPTIONS = {"use_listings_cache", "listings_expiry_time", "max_paths"}
_MAX_TIMEOUT = 365 * 24 * 3600


class _Environment:
    """The variables that choose the cluster, as an attribute of a class."""

    def __get__(self, instance: object, owner: type) -> tuple[str | None, ...]:
        return os.environ.get("PANDO_MONS"), os.environ.get("PANDO_CREDENTIAL")


class PandoFileSystem(AbstractFileSystem):  # type: ignore[misc]
    """The files of a Pando cluster. The first call connects.

    Args:
        mons: `HOST:PORT` of the mons, as a list or separated by commas. The default is $PANDO_MONS, else
            127.0.0.1:7100.
        credential: The file with the credential for a secured cluster. The default is $PANDO_CREDENTIAL.
        timeout: The seconds for which a call waits for the cluster.
        uid, gid, groups: The user whose permissions count, and who owns new files. The default is root.
        auto_mkdir: Create missing directories above a new file.
    """

    protocol = "pando"
    root_marker = "/"
    # fsspec returns an earlier object for the same arguments, unless these attributes have changed.
    _environment = _Environment()
    _extra_tokenize_attributes = ("_environment",)

    def __init__(
        self,
        mons: str | Sequence[str] | None = None,
        credential: StrPath | None = None,
        *,
        timeout: float = 30,
        uid: int = 0,
        gid: int = 0,
        groups: Iterable[int] = (),
        auto_mkdir: bool = True,
        **options: Any,
    ) -> None:
        if unknown := sorted(options.keys() - _IGNORED_OPTIONS):
            known = "mons, credential, timeout, uid, gid, groups and auto_mkdir"
            raise TypeError(f"PandoFileSystem has no option `{unknown[0]}`: it takes {known}")
        if math.isnan(timeout) or timeout <= 0:
            raise ValueError(f"timeout is {timeout}: give a positive number of seconds")
        if credential is not None and "-----BEGIN" in os.fspath(credential):
            raise ValueError("`credential` has the content of a credential: pass the path of its file instead")
        user = (uid, gid, tuple(groups))
        if not all(isinstance(number, int) and 0 <= number < 2**32 for number in (uid, gid, *user[2])):
            raise ValueError("uid, gid and groups are numbers, like os.getuid()")
        super().__init__(use_listings_cache=False)
        listed = mons if mons is None or isinstance(mons, str) else ",".join(mons)
        self.settings = Settings(*_native.choose_cluster(listed, credential), min(timeout, _MAX_TIMEOUT), user)
        self.auto_mkdir = auto_mkdir
        # The methods of fsspec then also refuse the URLs of other clusters.
        self.__dict__["_strip_protocol"] = lambda path: urls.each(self.path_of, path)

    def __reduce__(self) -> tuple[Any, ...]:
        # Another process may have another environment.
        cluster = {"mons": self.settings.mons, "credential": self.settings.credential}
        return make_instance, (type(self), (), self.storage_options | cluster)

    @property
    def connection(self) -> _native.Connection:
        """The connection of this process. It is internal to pandofs."""
        return connection_for(self.settings)

    @staticmethod
    def _get_kwargs_from_urls(path: str) -> dict[str, str]:
        mons = urls.split(path)[0]
        return {"mons": mons} if mons else {}

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        return urls.each(lambda url: urls.split(url)[1], path)

    def path_of(self, url: StrPath) -> str:
        """Return the path in a URL of this cluster."""
        mons, path = urls.split(url)
        if mons and set(mons.split(",")).isdisjoint(self.settings.mons.split(",")):
            raise ValueError(f"{url} names other mons than {self.settings.mons}: use PandoFileSystem(mons={mons!r})")
        return path

    def unstrip_protocol(self, name: str) -> str:
        """Return the URL of a path. It names the mons, unless they are from the environment."""
        has_own_mons = any(self.storage_args[:1]) or self.storage_options.get("mons")
        return f"{urls.SCHEME}{self.settings.mons if has_own_mons else ''}{self.path_of(name)}"

    def info(self, path: StrPath, **kwargs: Any) -> dict[str, Any]:
        """Return name, type, size, islink, mtime, created, mode, uid, gid and ino. A symlink is followed."""
        return self.connection.info(self.path_of(path))

    def _type(self, path: StrPath) -> str | None:
        # The methods of fsspec take each error for a missing file, also an unreachable cluster.
        connection = self.connection
        try:
            return str(connection.info(self.path_of(path))["type"])
        except (FileNotFoundError, NotADirectoryError):
            return None

    def exists(self, path: StrPath, **kwargs: Any) -> bool:
        """Return whether the name exists."""
        return self._type(path) is not None

    def isdir(self, path: StrPath) -> bool:
        """Return whether the path leads to a directory."""
        return self._type(path) == "directory"

    def isfile(self, path: StrPath) -> bool:
        """Return whether the path leads to a regular file."""
        return self._type(path) == "file"

    def modified(self, path: StrPath) -> datetime:
        """Return the time of the last change of the content."""
        return datetime.fromtimestamp(self.info(path)["mtime"], timezone.utc)

    def created(self, path: StrPath) -> datetime:
        """Return the time of the creation."""
        return datetime.fromtimestamp(self.info(path)["created"], timezone.utc)

    def ls(self, path: StrPath, detail: bool = True, **kwargs: Any) -> list[Any]:
        """Return the entries of a directory as `info` does, or without `detail` their paths."""
        found = self.connection.find(self.path_of(path), 1, True, True)
        entries = found[1:] if found[0]["type"] == "directory" else found
        return entries if detail else [entry["name"] for entry in entries]

    def walk(
        self, path: StrPath, maxdepth: int | None = None, topdown: bool = True, on_error: Any = "omit", **kwargs: Any
    ) -> Iterator[Any]:
        """Walk like `os.walk`. "omit" leaves out only directories that are missing or forbidden."""

        def raise_unless_local(error: OSError) -> None:
            # An error without a path concerns the connection.
            if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.EACCES) or error.filename is None:
                raise error

        handler = raise_unless_local if on_error == "omit" else on_error
        yield from super().walk(path, maxdepth, topdown, handler, **kwargs)

    def find(
        self, path: StrPath, maxdepth: int | None = None, withdirs: bool = False, detail: bool = False, **kwargs: Any
    ) -> Any:
        """Return the sorted paths of all files below a directory, or with `detail` a dictionary of their `info`."""
        if maxdepth is not None and maxdepth < 1:
            raise ValueError("maxdepth must be at least 1")
        connection = self.connection
        try:
            found = connection.find(self.path_of(path), maxdepth, withdirs, detail)
        except (FileNotFoundError, NotADirectoryError):
            found = []
        return {info["name"]: info for info in found} if detail else found

    def du(
        self, path: StrPath, total: bool = True, maxdepth: int | None = None, withdirs: bool = False, **kwargs: Any
    ) -> int | dict[str, int]:
        """Return the sum of the sizes of all files below a path, or without `total` each size."""
        sizes = {name: info["size"] for name, info in self.find(path, maxdepth, withdirs, detail=True).items()}
        return sum(sizes.values()) if total else sizes

    def _expand(self, given: Paths) -> list[str]:
        """Return the paths, each once. A path with `*`, `?` or `[` is a pattern, unless a file has just that name."""
        found: list[str] = []
        if "" in urls.listed(given):
            raise ValueError('a path is empty: write "/" for the root')
        for path in map(self.path_of, urls.listed(given)):
            found += self.glob(path) if has_magic(path) and not self.exists(path) else [path]
        if not found and urls.listed(given):
            raise OSError(errno.ENOENT, "no file matches", self.path_of(urls.listed(given)[0]))
        return list(dict.fromkeys(found))

    def expand_path(
        self, path: Paths, recursive: bool = False, maxdepth: int | None = None, **kwargs: Any
    ) -> list[str]:
        """Return the sorted paths that patterns stand for. The name of an existing file is no pattern."""
        paths = set(map(self.path_of, urls.listed(path)))
        literal = {path for path in paths if has_magic(path) and self.isfile(path)}
        others = (
            super().expand_path(list(paths - literal), recursive, maxdepth, **kwargs)
            if paths - literal or not paths
            else []
        )
        return sorted(literal.union(others))

    def cat_file(self, path: StrPath, start: int | None = None, end: int | None = None, **kwargs: Any) -> bytes:
        """Return the content of a file, or its slice `[start:end]`."""
        return checked(self.connection.read_ranges([(self.path_of(path), start, end)]))[0]

    def cat(
        self,
        path: Paths,
        recursive: bool = False,
        on_error: Literal["raise", "omit", "return"] = "raise",
        start: int | None = None,
        end: int | None = None,
        **kwargs: Any,
    ) -> Any:
        """Return the content of one file. For a list, a pattern or a tree, return a dictionary by path."""
        paths = self._expand(path)
        if recursive:
            paths = [file for root in paths for file in self.connection.files(root)]
        if isinstance(path, (str, os.PathLike)) and paths == [self.path_of(path)]:
            return self.cat_file(path, start, end)
        contents = self.cat_ranges(paths, start, end, on_error="raise" if on_error == "raise" else "return")
        pairs = zip(paths, contents, strict=True)
        return {path: data for path, data in pairs if on_error != "omit" or not isinstance(data, OSError)}

    def cat_ranges(
        self,
        paths: Sequence[StrPath],
        starts: Sequence[int | None] | int | None,
        ends: Sequence[int | None] | int | None,
        max_gap: int | None = None,
        on_error: Literal["raise", "return"] = "return",
        **kwargs: Any,
    ) -> Sequence[bytes | OSError]:
        """Read slices of many files at the same time."""
        if isinstance(paths, str):
            raise TypeError("paths is one string: pass a list")
        starts, ends = (it if isinstance(it, Iterable) else [it] * len(paths) for it in (starts, ends))
        results = self.connection.read_ranges(list(zip(map(self.path_of, paths), starts, ends, strict=True)))
        return results if on_error == "return" else checked(results)

    def pipe_file(
        self, path: StrPath, value: Data, mode: Literal["overwrite", "create"] = "overwrite", **kwargs: Any
    ) -> None:
        """Write a whole file, completely or not at all."""
        self.pipe({os.fspath(path): value}, mode=mode)

    def pipe(
        self,
        path: StrPath | Mapping[str, Data],
        value: Data | None = None,
        mode: Literal["overwrite", "create"] = "overwrite",
        **kwargs: Any,
    ) -> None:
        """Write one file, or all files of a dictionary at the same time."""
        if mode not in ("overwrite", "create"):
            raise ValueError(f'mode is {mode!r}: choose "overwrite" or "create"')
        given = path.items() if isinstance(path, Mapping) else [(path, value)]
        files = [(self.path_of(name), _as_bytes(data)) for name, data in given]
        if not self._intrans:
            checked(self.connection.write(files, mode == "create", self.auto_mkdir))
            return
        for name, data in files:
            with self.open(name, "xb" if mode == "create" else "wb") as file:
                file.write(data)

    def touch(self, path: StrPath, truncate: bool = True, **kwargs: Any) -> None:
        """Make a file empty. Without `truncate`, an existing file only gets the present time."""
        try:
            self.pipe_file(path, b"", mode="overwrite" if truncate else "create")
        except FileExistsError:
            self.connection.touch(self.path_of(path))

    def _open(
        self,
        path: str,
        mode: str = "rb",
        block_size: int | None = None,
        autocommit: bool = True,
        cache_options: dict[str, Any] | None = None,
        **kwargs: Any,
    ) -> Reader | Writer:
        if mode == "rb":
            return Reader(self, path, block_size, kwargs.get("cache_type"), cache_options, kwargs.get("version"))
        if mode not in ("wb", "xb", "ab"):
            raise NotImplementedError(f"the mode {mode!r} is not supported: use r, w, x or a, or a mount of Pando")
        return Writer(self, path, mode, block_size, autocommit)

    def mkdir(self, path: StrPath, create_parents: bool = True, **kwargs: Any) -> None:
        """Create a directory that does not exist yet."""
        self.connection.mkdir(self.path_of(path), create_parents)

    def makedirs(self, path: StrPath, exist_ok: bool = False) -> None:
        """Create a directory with all missing ones above it."""
        if exist_ok:
            self.connection.mkdirs(self.path_of(path))
        else:
            self.mkdir(path)

    def rmdir(self, path: StrPath) -> None:
        """Remove an empty directory."""
        self.connection.rmdir(self.path_of(path))

    def rm_file(self, path: StrPath) -> None:
        """Remove one file or symlink."""
        checked(self.connection.remove([self.path_of(path)], False))

    def rm(self, path: Paths, recursive: bool = False, maxdepth: int | None = None) -> None:
        """Remove files at the same time, and with `recursive` also trees. No symlink is followed."""
        paths = self._expand(path)
        if recursive and maxdepth is not None:
            raise NotImplementedError("rm has no maxdepth: pass the result of find(path, maxdepth) instead")
        if recursive:
            # The removal of a tree would race with that of its entries.
            all_paths = set(paths)
            paths = [path for path in paths if all_paths.isdisjoint(urls.ancestors(path))]
        checked(self.connection.remove(paths, recursive))

    def _is_odd_file(self, path: Paths) -> bool:
        """Return true for the name of a file that looks like a pattern. fsspec copies its match into a directory."""
        return isinstance(path, str) and has_magic(path) and self.isfile(path)

    def copy(self, path1: Paths, path2: Any, *args: Any, **kwargs: Any) -> None:
        """Copy files or trees, one file after the other."""
        is_pair = self._is_odd_file(path1) and isinstance(path2, str) and not (path2.endswith("/") or self.isdir(path2))
        super().copy(*(([path1], [path2]) if is_pair else (path1, path2)), *args, **kwargs)

    def get(self, rpath: Paths, lpath: Any, *args: Any, **kwargs: Any) -> None:
        """Copy files or trees to the local disk, one file after the other."""
        is_pair = self._is_odd_file(rpath) and not (os.fspath(lpath).endswith("/") or os.path.isdir(lpath))
        super().get(*(([rpath], [lpath]) if is_pair else (rpath, lpath)), *args, **kwargs)

    def cp_file(self, path1: StrPath, path2: StrPath, **kwargs: Any) -> None:
        """Copy a file, or create the directory that corresponds to `path1`. `clone` copies a tree at once."""
        if self.isdir(path1):
            self.makedirs(path2, exist_ok=True)
        else:
            self.connection.copy(self.path_of(path1), self.path_of(path2), self.auto_mkdir)

    def mv(
        self, path1: Paths, path2: Paths, recursive: bool = False, maxdepth: int | None = None, **kwargs: Any
    ) -> None:
        """Rename files or trees, or move them into a directory, as the command `mv` does. Each rename is atomic."""
        if maxdepth is not None:
            raise NotImplementedError("mv has no maxdepth, because it moves a tree as a whole")
        if isinstance(path2, (str, os.PathLike)):
            sources = self._expand(path1)
            target = self.path_of(path2)
            if sources == [target]:
                return
            is_single = isinstance(path1, (str, os.PathLike)) and sources == [self.path_of(path1)]
            goes_into = not is_single or os.fspath(path2).endswith("/") or self.isdir(target)
            targets = [posixpath.join(target, posixpath.basename(it)) if goes_into else target for it in sources]
        else:
            sources = [self.path_of(path) for path in urls.listed(path1)]
            targets = [self.path_of(path) for path in path2]
        if len(set(targets)) != len(sources) or len(targets) != len(sources):
            raise ValueError("each source needs a target of its own: pass two lists of the same length")
        for source, target in zip(sources, targets, strict=True):
            self.connection.rename(source, target, self.auto_mkdir)

    def create_snapshot(self, path: StrPath, name: str) -> Snapshot:
        """Keep the present state of a directory as `PATH/.snapshots/NAME`."""
        directory = self.path_of(path)
        return snapshots.describe(directory, *self.connection.create_snapshot(directory, name))

    def snapshots(self, path: StrPath) -> list[Snapshot]:
        """Return the snapshots of a directory, oldest first."""
        directory = self.path_of(path)
        return [snapshots.describe(directory, *found) for found in self.connection.snapshots(directory)]

    def remove_snapshot(self, path: StrPath, name: str) -> None:
        """Remove a snapshot of a directory. Its clones stay whole."""
        self.connection.remove_snapshot(self.path_of(path), name)

    def clone(self, source: StrPath, target: StrPath, *, own: bool = False) -> None:
        """Copy a directory or a snapshot at once, whatever its size. With `own`, the user owns all of the copy."""
        self.connection.clone_tree(self.path_of(source), self.path_of(target), own, self.auto_mkdir)


def _as_bytes(data: Any) -> bytes:
    # `bytes` alone would turn a number into as many zeros.
    return data if isinstance(data, bytes) else bytes(memoryview(data))
