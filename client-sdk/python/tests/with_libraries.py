"""The table of libraries in docs/python.md. pytest runs this file only if it is named, because the libraries are large."""

import re
import stat

import pytest
from conftest import ROOT

MANUAL = (ROOT / "docs/python.md").read_text()
SECTION = MANUAL.partition("## Libraries\n")[2].partition("\n## ")[0]
SET_UP = re.search(r"```python\n(.*?)```", SECTION, re.DOTALL)[1]
LINES = dict(re.findall(r"^\| ([^|]+) \| `(import .*|from .*)` \|$", SECTION, re.MULTILINE))


def test_the_table_is_found():
    assert len(LINES) == 11


@pytest.fixture(autouse=True)
def local_datasets(cluster, tmp_path):
    # The offline mode of `datasets` refuses all URLs. These variables keep it on this machine instead.
    cluster.env |= {"HF_HOME": str(tmp_path), "HF_ENDPOINT": "http://127.0.0.1:1"}
    cluster.env |= {"HF_UPDATE_DOWNLOAD_COUNTS": "0", "HF_HUB_DISABLE_TELEMETRY": "1"}


@pytest.mark.parametrize("library", LINES)
def test_each_line_works_as_printed_also_in_its_second_run(cluster, library):
    for _ in range(2):
        assert "0.7" in cluster.run_python(SET_UP + LINES[library])


def test_the_string_of_a_universal_path_names_its_mons(cluster, fs, top):
    from upath import UPath

    path = UPath(f"pando://{cluster.mons}{top}") / "d" / "f"
    path.write_text("text")
    assert str(path) == f"pando://{cluster.mons}{top}/d/f" and UPath(str(path)) == path
    assert [str(it) for it in path.parent.parent.rglob("f")] == [str(path)]
    assert (str(path.relative_to(path.parent)), str(UPath(f"pando://{top}"))) == ("f", f"pando://{top}")
    assert path.rename(path.with_name("g")).read_text() == "text" and fs.find(top) == [f"{top}/d/g"]
    path.parent.chmod(0o750)
    assert path.parent.stat().st_mode == stat.S_IFDIR | 0o750


def test_datasets_streams_text_and_compressed_files(cluster, fs, top):
    for name in ("a.jsonl", "a.jsonl.gz"):
        with fs.open(f"{top}/{name}", "w", compression="infer") as file:
            file.write('{"rain": 0.7}\n')
    code = f"""
import datasets
for kind in ("json", "csv", "text"):
    for name in ("a.jsonl", "a.jsonl.gz"):
        names = {{"names": ["text"]}} if kind == "csv" else {{}}
        print(list(datasets.load_dataset(kind, data_files="pando://{top}/" + name, split="train", streaming=True, **names)))
"""
    assert cluster.run_python(code).count("0.7") == 6
