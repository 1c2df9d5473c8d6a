"""The option `cache_dir`."""

import os
import pickle

import pytest
from conftest import DEADLINE, wait_until

import pandofs


def test_cached_files_follow_changes_and_outlast_damage(cluster, fs, top, tmp_path):
    cached = pandofs.PandoFileSystem(cluster.mons, timeout=DEADLINE, cache_dir=tmp_path, cache_dir_bytes="64M")
    assert pickle.loads(pickle.dumps(cached)).settings == cached.settings
    path = f"{top}/file"

    def is_stored(content):
        assert cached.cat_file(path) == content
        return any(content[:1000] in pack.read_bytes() for pack in tmp_path.glob("*/*.pack"))

    for size in (300_000, 300_000, 3_000_001):
        content = os.urandom(size)
        fs.pipe_file(path, content)
        wait_until(lambda content=content: is_stored(content))
        assert cached.cat_file(path, 70_000, -5) == content[70_000:-5]
    for pack in tmp_path.glob("*/*.pack"):
        pack.write_bytes(pack.read_bytes().replace(content[:8], bytes(8)))
    wait_until(lambda: is_stored(content))


def test_wrong_options_name_their_cure(cluster, tmp_path):
    with pytest.raises(ValueError, match="cache_dir"):
        pandofs.PandoFileSystem(cluster.mons, cache_dir_bytes=1 << 30)
    with pytest.raises(ValueError, match="no size"):
        pandofs.PandoFileSystem(cluster.mons, cache_dir=tmp_path, cache_dir_bytes="much").ls("/")
    tmp_path.chmod(0o777)
    with pytest.raises(OSError, match="chmod 700"):
        pandofs.PandoFileSystem(cluster.mons, cache_dir=tmp_path).ls("/")
