"""A write that was not stored raises, or else ends the program with a message and an error code."""

import gzip
import io
import subprocess
import threading
import zipfile

import fsspec
import pyarrow.parquet
import pytest
from conftest import DEADLINE

import pandofs


@pytest.mark.parametrize("mode", ["wb", "w", "a"])
@pytest.mark.parametrize("compression", [None, "gzip", "bz2", "xz", "zip"])
def test_the_close_of_each_layer_stores_or_raises(fs, top, mode, compression):
    data = b"text" if "b" in mode else "text"
    with fs.open(f"{top}/f", mode, compression=compression) as file:
        file.write(data)
    with fs.open(f"{top}/f", compression=compression) as stored:
        assert stored.read() == b"text"
    with pytest.raises(NotADirectoryError), fs.open(f"{top}/f/below", mode, compression=compression) as file:
        file.write(data)


def test_a_wrong_option_keeps_the_earlier_file(fs, top):
    fs.pipe(f"{top}/f", b"old")
    for option in ({"encoding": "none"}, {"compression": "none"}):
        with pytest.raises((LookupError, ValueError)):
            fs.open(f"{top}/f", "w", **option)
    assert fs.cat(f"{top}/f") == b"old"


def test_no_write_waits_for_a_transaction_that_has_failed(fs, top):
    fs.pipe(f"{top}/plain", b"")
    with pytest.raises(NotADirectoryError), fs.transaction:
        fs.pipe({f"{top}/plain/below": b"", f"{top}/later": b""})
    fs.pipe(f"{top}/result", b"")
    assert fs.find(top) == [f"{top}/plain", f"{top}/result"]


def test_a_transaction_takes_the_files_of_other_objects(cluster, fs, top):
    url = f"pando://{cluster.mons}{top}"
    fs.pipe(f"{top}/f", b"old")
    with pytest.raises(KeyError), fs.transaction:
        # pyarrow writes these files in threads of its own.
        other, path = fsspec.url_to_fs(f"{url}/table")
        pyarrow.parquet.write_to_dataset(pyarrow.table({"a": [1, 2], "b": [3, 4]}), path, ["a"], filesystem=other)
        with fsspec.open(f"{url}/f", "w") as file:
            file.write("a part")
            raise KeyError
    with pytest.raises(OSError, match="discarded after an error"), fs.transaction:
        fs.pipe(f"{top}/first", b"")
        with pytest.raises(KeyError), fsspec.open(f"{url}/f", "w") as file:
            file.write("a part")
            raise KeyError
    assert fs.cat(top, recursive=True) == {f"{top}/f": b"old"}


def test_transactions_nest_and_leave_other_threads_alone(cluster, fs, top):
    other = threading.Thread(target=lambda: pandofs.PandoFileSystem(cluster.mons).pipe(f"{top}/other", b""))
    with fs.transaction:
        unclosed = fsspec.open(f"pando://{cluster.mons}{top}/outer", "w", compression="gzip").open()
        unclosed.write("text")
        with pytest.raises(KeyError), fs.transaction:
            fs.pipe(f"{top}/inner", b"")
            raise KeyError
        other.start()
        other.join(DEADLINE)
        assert fs.find(top) == [f"{top}/other"]
    assert fs.find(top) == [f"{top}/other", f"{top}/outer"] and gzip.decompress(fs.cat(f"{top}/outer")) == b"text"


PRELUDE = """
import atexit, gzip, logging, multiprocessing, os, sys, threading, time, zipfile
atexit.register(lambda: late and late.write("text"))
late = None
import fsspec
path = sys.argv[1]
fs = fsspec.filesystem("pando", timeout=240)
def in_worker(work, method="fork"):
    worker = multiprocessing.get_context(method).Process(target=work)
    worker.start()
    worker.join()
    sys.exit(worker.exitcode)
def forget():
    global file
    file = fsspec.open(f"pando://{path}", "w", auto_mkdir=False).open()
    file.write("text")
"""
FORGOTTEN = {
    "dropped": 'fs.open(path, "w").write("text")',
    "dropped_gzip": 'fs.open(path, "w", compression="gzip").write("text")',
    "global": "forget()",
    "cycle": 'cycle = [fs.open(path, "w", compression="gzip")]; cycle += [cycle]; cycle[0].write("text"); del cycle',
    "own_gzip": 'file = gzip.open(fs.open(path, "wb"), "wb"); file.write(b"text")',
    "zip": 'file = zipfile.ZipFile(fs.open(path, "wb"), "w"); file.writestr("f", "text")',
    "log": 'logging.basicConfig(stream=fs.open(path, "w"), format="%(message)s"); logging.error("text")',
    "atexit": 'late = fs.open(path, "w")',
    "worker": "in_worker(forget)",
    "worker_thread": "in_worker(lambda: threading.Timer(0.2, forget).start())",
}


def run(cluster, code, path):
    with cluster.python(PRELUDE + code, path, stderr=subprocess.PIPE) as program:
        errors = program.communicate(timeout=DEADLINE)[1]
    return program.returncode, errors


@pytest.mark.parametrize("case", FORGOTTEN)
def test_a_forgotten_file_is_stored_or_reported(cluster, fs, top, case):
    assert run(cluster, FORGOTTEN[case], f"{top}/f")[0] == 0
    content = fs.cat(f"{top}/f")
    if content.startswith(b"PK"):
        content = zipfile.ZipFile(io.BytesIO(content)).read("f")
    elif not content.startswith(b"text"):
        content = gzip.decompress(content)
    assert content.strip() == b"text"

    code, errors = run(cluster, FORGOTTEN[case], f"{top}/f/below")
    assert code == 1 and f"pandofs: {top}/f/below was not stored" in errors


INCOMPLETE = {
    "exit": 'with fs.open(path, "wb") as file: sys.exit(0)',
    "transaction": 'fs.start_transaction(); fs.pipe(path, b"new")',
    "generator": 'def sink():\n  with fs.open(path, "wb"): yield\nnext(sink())',
    "daemon": """
began = threading.Event()
def write():
    with fs.open(path, "wb"):
        began.set()
        time.sleep(1000)
threading.Thread(target=write, daemon=True).start()
began.wait()
""",
}


@pytest.mark.parametrize("case", INCOMPLETE)
def test_an_incomplete_file_is_reported_and_replaces_nothing(cluster, fs, top, case):
    fs.pipe(f"{top}/f", b"old")
    code, errors = run(cluster, INCOMPLETE[case], f"{top}/f")
    assert (code, fs.cat(f"{top}/f")) == (1, b"old") and f"pandofs: {top}/f was not stored" in errors


def test_a_child_is_not_in_the_transaction_of_its_parent(cluster, fs, top):
    assert run(cluster, 'with fs.transaction: in_worker(lambda: fs.pipe(path, b"child"))', f"{top}/f")[0] == 0
    assert fs.cat(f"{top}/f") == b"child"
