"""A program that uses `pandofs` as it was in release 0.6. If it fails, change the package, and not this file."""

import pickle
from datetime import datetime

import fsspec
import pytest
from conftest import DEADLINE

import pandofs


def size_of(path, content):
    return path, len(content)


def test_a_program_of_0_6_gets_its_results(cluster, top, tmp_path):
    use_files_and_snapshots(cluster, top)
    use_permissions_and_rollbacks(cluster, f"{top}/more", tmp_path)


def use_files_and_snapshots(cluster, top):
    assert isinstance(pandofs.__version__, str)
    options = {"timeout": DEADLINE, "uid": 0, "gid": 0, "groups": (), "auto_mkdir": True}
    fs = pandofs.PandoFileSystem(cluster.mons.split(","), None, **options)
    assert isinstance(fsspec.filesystem("pando", mons=cluster.mons, credential=None), pandofs.PandoFileSystem)

    fs.pipe({f"{top}/set/a": b"first", f"{top}/set/sub/b": b"second"})
    with fs.open(f"pando://{top}/set/a", "ab") as file:
        file.write(b"!")
    with fs.transaction, fs.open(f"{top}/text", "w") as file:
        file.write("text")
    with fsspec.open(f"pando://{cluster.mons}{top}/text", "r") as file:
        assert file.read() == "text"
    assert fs.cat(fs.find(f"{top}/set")) == {f"{top}/set/a": b"first!", f"{top}/set/sub/b": b"second"}
    assert fs.cat_ranges([f"{top}/text"], [1], [3]) == [b"ex"]
    assert fs.du(f"{top}/set") == 12
    info = fs.info(f"{top}/text")
    assert (info["name"], info["type"], info["size"]) == (f"{top}/text", "file", 4)
    assert {"islink", "mtime", "created", "mode", "uid", "gid", "ino"} <= info.keys()
    assert isinstance(fs.modified(f"{top}/text"), datetime) and isinstance(fs.created(f"{top}/text"), datetime)
    with pytest.raises(FileNotFoundError) as missing:
        fs.cat_file(f"{top}/missing")
    assert missing.value.filename == f"{top}/missing"

    snapshot = fs.create_snapshot(f"{top}/set", "v1")
    assert snapshot == pandofs.Snapshot("v1", f"{top}/set/.snapshots/v1", snapshot.created)
    assert fs.snapshots(f"{top}/set") == [snapshot]
    fs.rm(f"{top}/set/a")
    fs.clone(snapshot.path, f"{top}/clone", own=True)
    fs.remove_snapshot(f"{top}/set", "v1")

    dataset = pickle.loads(pickle.dumps(pandofs.Dataset(f"{top}/clone", size_of, fs=fs)))
    assert (len(dataset), dataset.path(1), dataset[0]) == (2, f"{top}/clone/sub/b", (f"{top}/clone/a", 6))
    assert pandofs.Dataset([f"{top}/text"], fs=fs).__getitems__([0]) == [b"text"]
    fs.mv(f"{top}/clone", f"{top}/moved")
    fs.copy(f"{top}/moved/a", f"{top}/copy")
    fs.rm(f"{top}/moved", recursive=True)
    assert fs.ls(top, detail=False) == [f"{top}/{name}" for name in ["copy", "set", "text"]]


def use_permissions_and_rollbacks(cluster, top, tmp_path):
    options = {"umask": 0o027, "as_caller": False, "cache_dir": tmp_path / "cache", "cache_dir_bytes": "64M"}
    fs = pandofs.PandoFileSystem(cluster.mons, timeout=DEADLINE, **options)
    fs.pipe({f"{top}/set/a.txt": b"first", f"{top}/set/b.bin": b"second"})
    assert fs.info(f"{top}/set/a.txt")["mode"] == 0o640
    fs.chmod(f"{top}/set/a.txt", 0o604)
    fs.chown(f"{top}/set/a.txt", uid=1000, gid=1001)
    info = fs.info(f"{top}/set/a.txt")
    assert (info["mode"], info["uid"], info["gid"]) == (0o604, 1000, 1001)
    fs.symlink("missing", f"{top}/link")
    assert (fs.islink(f"{top}/link"), fs.lexists(f"{top}/link"), fs.exists(f"{top}/link")) == (True, True, False)
    assert pandofs.Dataset(f"{top}/set/*.txt", fs=fs).__getitems__([0]) == [b"first"]

    snapshot = fs.create_snapshot(f"{top}/set", "v1")
    fs.rm(f"{top}/set/a.txt")
    before = fs.roll_back(f"{top}/set", "v1")
    assert isinstance(before, pandofs.Snapshot) and not fs.exists(f"{before.path}/a.txt")
    assert fs.cat_file(f"{top}/set/a.txt") == b"first"
    fs.clone(snapshot.path, f"{top}/clone", keep=3600)
    [clone] = cluster.pando("clone", "--list", f"{top}/clone")
    assert clone["ends_ns"] > clone["created_ns"]
