"""Forks, workers, and the end of sessions."""

import os
import pickle
import re
import subprocess

import pytest
from conftest import ROOT, read_line, wait_until

import pandofs

FORKS = """
import os, sys, threading, pandofs
top = sys.argv[1]
fs = pandofs.PandoFileSystem(os.environ["PANDO_MONS"].replace("127.0.0.1", "localhost"), timeout=240)
files = {f"{top}/{number}": os.urandom(number * 1000) for number in range(20)}
fs.pipe(files)
done = threading.Event()

def read_on():
    while not done.is_set():
        assert fs.cat(list(files)) == files

busy = threading.Thread(target=read_on)
busy.start()
for _ in range(20):
    if (child := os.fork()) == 0:
        os._exit(fs.cat(list(files)) != files)
    assert os.waitpid(child, 0)[1] == 0
assert busy.is_alive()
done.set()
"""


def test_children_read_while_a_thread_of_the_parent_does(cluster, top):
    cluster.run_python(FORKS, top)


INHERITED = """
import errno, os, sys, pandofs
top = sys.argv[1]
fs = pandofs.PandoFileSystem(timeout=240)
small, large = fs.open(f"{top}/small", "wb"), fs.open(f"{top}/large", "wb", block_size=4)
for file in small, large:
    file.write(b"first ")
if (child := os.fork()) == 0:
    for call in (lambda: small.write(b"child"), large.close):
        try:
            call()
            sys.exit("no error")
        except OSError as error:
            assert error.errno == errno.EBADF
    # This exit drops all that the child has inherited.
    sys.exit(0)
assert os.waitpid(child, 0)[1] == 0
assert not fs.exists(f"{top}/small") and not fs.exists(f"{top}/large")
for file in small, large:
    file.write(b"second")
# The end of the program closes both files.
"""


def test_a_child_neither_commits_nor_ends_the_files_of_its_parent(cluster, fs, top):
    cluster.run_python(INHERITED, top)
    assert fs.cat(top, recursive=True) == {f"{top}/large": b"first second", f"{top}/small": b"first second"}


ORPHAN = """
import os, sys, pandofs
def sockets():
    links = [f"/proc/self/fd/{name}" for name in os.listdir("/proc/self/fd")]
    owned = {os.readlink(link) for link in links if os.path.exists(link)}
    return sum(f"socket:[{line.split()[9]}]" in owned for line in list(open("/proc/self/net/tcp"))[1:])
pandofs.PandoFileSystem(timeout=240).ls("/")
assert sockets() > 0
if os.fork() == 0:
    print(sockets(), flush=True)
input()
"""


def test_a_child_holds_no_connection_of_its_parent(cluster):
    with cluster.python(ORPHAN, stdin=subprocess.PIPE) as parent:
        assert read_line(parent) == "0"
        assert cluster.sessions_of(parent.pid)
        parent.kill()
        wait_until(lambda: not cluster.sessions_of(parent.pid))


WORKERS = """
import multiprocessing, os, sys, pandofs
dataset = pandofs.Dataset(sys.argv[2])
assert dataset[0] == b"content"
worker = multiprocessing.get_context(sys.argv[1]).Process(target=dataset.__getitems__, args=([0, 0],))
worker.start()
worker.join()
assert worker.exitcode == 0
print(os.getpid(), worker.pid)
"""


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_workers_read_and_end_their_sessions(cluster, fs, top, method):
    fs.pipe(f"{top}/f", b"content")
    for pid in cluster.run_python(WORKERS, method, top).split():
        wait_until(lambda pid=pid: not cluster.sessions_of(pid))


THREADS = """
import multiprocessing, sys, threading, pandofs
def work():
    fs = pandofs.PandoFileSystem(timeout=240)
    fs.ls("/")
    threading.Thread(target=lambda: [fs.touch(f"{sys.argv[1]}/{number}") for number in range(100)]).start()
worker = multiprocessing.get_context("fork").Process(target=work)
worker.start()
worker.join()
"""


def test_the_threads_of_a_worker_outlive_its_function(cluster, fs, top):
    cluster.run_python(THREADS, top)
    assert len(fs.ls(top)) == 100


def test_the_environment_counts_at_each_construction_and_travels_in_a_pickle(monkeypatch):
    made = []
    for name in ("one", "two"):
        monkeypatch.setenv("PANDO_MONS", f"{name}.invalid:1")
        monkeypatch.setenv("PANDO_CREDENTIAL", f"/{name}.pem")
        made.append(pandofs.PandoFileSystem())
    assert made[1].settings.mons == "two.invalid:1"
    assert pickle.loads(pickle.dumps(made[0])).settings == made[0].settings


def test_calls_go_on_after_an_eviction(cluster, fs, top):
    fs.pipe(f"{top}/f", b"content")
    evicted = {session["id"] for session in cluster.sessions_of(os.getpid())}
    for session in evicted:
        cluster.pando("session", "evict", session)
    assert fs.cat(f"{top}/f") == b"content"
    # A removal is not repeated, so it has to wait for the new sessions.
    wait_until(lambda: len({session["id"] for session in cluster.sessions_of(os.getpid())} - evicted) == len(evicted))
    fs.rm(f"{top}/f")


def test_the_manual_works_as_printed(own_cluster):
    blocks = re.findall(r"```python\n(.*?)```", (ROOT / "docs/python.md").read_text(), re.DOTALL)
    assert len(blocks[0].splitlines()) == 5
    assert "one request" in own_cluster.run_python("\n".join(block for block in blocks if "torch" not in block))
