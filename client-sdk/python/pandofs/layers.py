"""The objects above a file that is written: compression and text. An error of the file must get through them."""

import contextlib
import gc
import io
import tarfile
import zipfile
from typing import Any

# A collection calls the finalizers of unreachable objects in any order. So all layers below the top one stay reachable
# until they are closed, here by the id of the top one.
_lower_layers: dict[int, list[Any]] = {}


class Compressed(io.BufferedIOBase):
    """A compressor that also closes its file, which gzip, bz2 and xz do not do by themselves."""

    def __init__(self, compressor: Any, file: Any) -> None:
        self._compressor = compressor
        self._file = file
        _lower_layers[id(self)] = [compressor, file]

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(self._compressor, name)

    def writable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return bool(self._compressor.seekable())

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        return int(self._compressor.seek(offset, whence))

    def tell(self) -> int:
        return int(self._compressor.tell())

    def write(self, data: Any) -> int:
        return int(self._compressor.write(data))

    def flush(self, *args: Any) -> None:
        if not self._compressor.closed:
            self._compressor.flush(*args)

    def close(self) -> None:
        if _lower_layers.pop(id(self), None) is None:
            return
        try:
            # Without its end, the compressed data are worthless.
            with self._file.abandoning_on_error():
                # A file that has failed is closed, and its error is on its way.
                expected = [ValueError] if self._file.closed else []
                with contextlib.suppress(*expected):
                    self._compressor.close()
            self._file.close()
        finally:
            super().close()

    def _dealloc_warn(self, source: object) -> None:
        self._file._dealloc_warn(source)

    def __del__(self) -> None:
        self._file._dealloc_warn(self)
        super().__del__()


_Stream = io.IOBase | zipfile.ZipFile | tarfile.TarFile


def close_wrappers(file: _Stream) -> None:
    """Close the streams that somebody has put above a file, the top one first, so that the file gets their last bytes.

    A file does not know these streams. The collector finds them, which is slow, so this is only for forgotten files.
    """
    if not getattr(file, "closed", False):
        for wrapper in _wrappers(file):
            close_wrappers(wrapper)
            wrapper.close()


def _wrappers(file: _Stream) -> list[_Stream]:
    holders = gc.get_referrers(file)
    # Many objects have their attributes in a dictionary.
    holders += gc.get_referrers(*(holder for holder in holders if type(holder) is dict))
    streams = [holder for holder in holders if isinstance(holder, _Stream) and holder is not file]
    # A `Compressed` holds both its compressor and the file, and has to come first.
    return sorted(streams, key=lambda stream: not isinstance(stream, Compressed))
