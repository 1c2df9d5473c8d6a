"""`get`, `put` and `copy` of trees. test_random_calls.py compares their targets with those of fsspec."""

import os
import random

import pytest
from fsspec.callbacks import Callback


class Progress(Callback):
    def __init__(self):
        super().__init__()
        self.files = {}

    def branched(self, source, target, **kwargs):
        return self.files.setdefault(os.path.basename(source), Callback())


def test_a_tree_travels_whole_and_reports_its_progress(fs, top, tmp_path):
    choose = random.Random(1)
    contents = {f"{number % 7}/f{number}": choose.randbytes(number) for number in range(600)}
    contents |= {"0/large": choose.randbytes(9 << 20), "1/huge": choose.randbytes(17 << 20)}
    for name, content in contents.items():
        (tmp_path / "tree" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "tree" / name).write_bytes(content)
    (tmp_path / "tree/empty").mkdir()
    links = {"dir": "0", "dangling": "nowhere"}
    for name, text in links.items():
        (tmp_path / "tree" / name).symlink_to(text)

    # The second round finds all its targets.
    for _ in range(2):
        for call, source, target in [
            (fs.put, f"{tmp_path}/tree/", f"{top}/put"),
            (fs.copy, f"{top}/put/", f"{top}/copied"),
            (fs.get, f"{top}/copied/", f"{tmp_path}/got"),
        ]:
            progress = Progress()
            call(source, target, recursive=True, callback=progress)
            assert progress.value == progress.size == len(contents) + len(links) + 9
            sizes = {os.path.basename(name): (len(content),) * 2 for name, content in contents.items()}
            assert {name: (file.value, file.size) for name, file in progress.files.items()} == sizes
        assert {name: (tmp_path / "got" / name).read_bytes() for name in contents} == contents
        assert {name: os.readlink(tmp_path / "got" / name) for name in links} == links
        assert (tmp_path / "got/empty").is_dir()


def test_an_existing_name_is_no_pattern_on_either_side(fs, top, tmp_path):
    fs.pipe({f"{top}/try[1]/result": b"wanted", f"{top}/try1/other": b"neighbour"})
    fs.get(f"{top}/", str(tmp_path), recursive=True)
    fs.get(f"{top}/try[1]", f"{tmp_path}/saved", recursive=True)
    fs.copy(f"{top}/try[1]", f"{top}/kept/copied", recursive=True)
    fs.put(f"{tmp_path}/try[1]", f"{top}/kept/put", recursive=True)
    assert os.listdir(tmp_path / "saved") == ["result"]
    assert fs.find(f"{top}/kept") == [f"{top}/kept/copied/result", f"{top}/kept/put/result"]


def test_get_writes_through_no_symlink_of_an_earlier_get(fs, top, tmp_path):
    (tmp_path / "outside").mkdir()
    fs.symlink(f"{tmp_path}/outside", f"{top}/dir")
    fs.symlink(f"{tmp_path}/outside/f", f"{top}/file")
    fs.get(f"{top}/", f"{tmp_path}/got", recursive=True)
    fs.rm(f"{top}/*")
    fs.pipe({f"{top}/dir/f": b"", f"{top}/file": b""})
    fs.get(f"{top}/", f"{tmp_path}/got", recursive=True)
    assert os.listdir(tmp_path / "outside") == [] and (tmp_path / "got/dir/f").exists()


def test_a_file_that_fails_ends_the_transfer(fs, top, tmp_path):
    for number in range(600):
        (tmp_path / str(number)).touch()
    fs.mkdir(f"{top}/599")
    with pytest.raises(IsADirectoryError) as raised:
        fs.put(f"{tmp_path}/", top, recursive=True)
    assert raised.value.filename == f"{top}/599"
    with pytest.raises(KeyError), fs.transaction:
        fs.put(f"{tmp_path}/", f"{top}/discarded", recursive=True)
        raise KeyError
    assert fs.ls(f"{top}/discarded") == []


def test_a_path_object_and_a_final_dot_keep_the_levels_of_a_tree(fs, top, tmp_path):
    for name in ("a", "b"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "x").write_text(name)
    fs.put(tmp_path, f"{top}/put", recursive=True)
    fs.mkdir(f"{top}/copy")
    fs.copy(f"{top}/put/.", f"{top}/copy", recursive=True)
    assert fs.cat(f"{top}/copy", recursive=True) == {f"{top}/copy/a/x": b"a", f"{top}/copy/b/x": b"b"}


def test_a_copy_obeys_the_umask(cluster, fs, top):
    fs.pipe(f"{top}/f", b"")
    type(fs)(cluster.mons, umask=0o077).copy(f"{top}/f", f"{top}/g")
    assert fs.info(f"{top}/g")["mode"] == 0o600


def test_a_listing_by_a_url_without_its_host_gives_no_path_for_changes(fs, top):
    fs.pipe(f"{top}/d/f", b"kept")
    url = f"pando:/{top}/d"
    listings = [fs.ls(url, detail=False), fs.find(url), fs.glob(f"{url}/*"), list(fs.find(url, detail=True))]
    for (path,) in [*listings, [info["name"] for info in fs.ls(url)]]:
        for change in (fs.rm, fs.rm_file, fs.touch):
            with pytest.raises(ValueError, match="only for reads"):
                change(path)
        assert fs.cat(path) == fs.open(path).read() == b"kept"
