"""Bad input, refused credentials, and a cluster that is away."""

import errno
import signal
import socket
import subprocess

import fsspec
import pytest
from conftest import DEADLINE, read_line, start_cluster, wait_until

import pandofs


def test_errors_have_class_errno_and_path(cluster, fs, top):
    fs.pipe(f"{top}/f", b"")
    user = pandofs.PandoFileSystem(cluster.mons, uid=1000, gid=1000, auto_mkdir=False, timeout=DEADLINE)
    for call, path, kind, number in [
        (fs.cat, f"{top}/none", FileNotFoundError, errno.ENOENT),
        (fs.ls, f"{top}/none", FileNotFoundError, errno.ENOENT),
        (fs.rm, f"{top}/none", FileNotFoundError, errno.ENOENT),
        (fs.open, top, IsADirectoryError, errno.EISDIR),
        (fs.rm, top, IsADirectoryError, errno.EISDIR),
        (fs.mkdir, top, FileExistsError, errno.EEXIST),
        (fs.rmdir, top, OSError, errno.ENOTEMPTY),
        (user.touch, f"{top}/f", PermissionError, errno.EACCES),
        (lambda path: user.pipe(path, bytes(1 << 20)), f"{top}/new", PermissionError, errno.EACCES),
        (fs.touch, f"{top}/f/d/new", NotADirectoryError, errno.ENOTDIR),
        (lambda path: fs.makedirs(path, exist_ok=True), f"{top}/f/d/new", NotADirectoryError, errno.ENOTDIR),
        (lambda path: fs.copy(f"{top}/f", path), f"{top}/f/new", NotADirectoryError, errno.ENOTDIR),
    ]:
        with pytest.raises(kind) as raised:
            call(path)
        assert (raised.value.errno, raised.value.filename) == (number, path)
    found = fs.cat([f"{top}/f", f"{top}/none"], on_error="return")
    assert found[f"{top}/f"] == b"" and isinstance(found[f"{top}/none"], FileNotFoundError)
    assert fs.cat([f"{top}/f", f"{top}/none"], on_error="omit") == {f"{top}/f": b""}


def test_bad_input_names_its_cure(fs, top):
    for call, cure in [
        (lambda: fs.open("pando://sets/table", "wb"), "three slashes: pando:///sets/table"),
        (lambda: fsspec.open("pando://ann:secret@127.0.0.1:1/a"), "^a URL of Pando has no user"),
        (lambda: fs.cat("s3://bucket/a"), "no URL of Pando"),
        (lambda: fs.open("pando://127.0.0.1:1/a"), "other mons"),
        (lambda: fs.rm("", recursive=True), "is empty"),
        (lambda: pandofs.PandoFileSystem("http://127.0.0.1:1"), "is a URL"),
        (lambda: pandofs.PandoFileSystem(mon="127.0.0.1:1"), "no option `mon`"),
        (lambda: pandofs.PandoFileSystem(timeout=0), "positive"),
        (lambda: pandofs.PandoFileSystem(credential="-----BEGIN PRIVATE KEY-----"), "path of its file"),
        (lambda: pandofs.PandoFileSystem(umask=0o1000), "like 0o002"),
        (lambda: fs.chmod(top, 0o100644), "permission bits"),
        (lambda: fs.pipe(f"{top}/f", 3), "bytes-like"),
    ]:
        with pytest.raises((ValueError, TypeError), match=cure):
            call()
    assert fs.ls(top) == []


def test_missing_and_revoked_credentials(tmp_path):
    with start_cluster(tmp_path, "--secure") as cluster:
        with pytest.raises(PermissionError, match="credential"):
            pandofs.PandoFileSystem(cluster.mons).exists("/")
        with pytest.raises(PermissionError, match="none.pem"):
            pandofs.PandoFileSystem(cluster.mons, tmp_path / "none.pem").exists("/")

        cluster.pando("mkdir", "/lab")
        cluster.pando("user", "add", "lab", "--path", "/lab", "--rw", "--dir", tmp_path / "credentials")
        fs = pandofs.PandoFileSystem(cluster.mons, tmp_path / "credentials/lab.pem", timeout=DEADLINE)
        fs.pipe("/lab/new/f", b"x" * 100_000)
        assert len(fs.cat("/lab/new/f")) == 100_000
        with pytest.raises(PermissionError):
            fs.ls("/")
        cluster.pando("user", "revoke", "lab")

        def refusal():
            try:
                fs.exists("/lab/new/f")
            except PermissionError as error:
                return str(error)

        assert "revoked" in wait_until(refusal)


def test_an_absent_cluster_is_no_missing_file(own_cluster):
    pandofs.PandoFileSystem(own_cluster.mons, timeout=DEADLINE).pipe("/d/f", b"")
    fs = pandofs.PandoFileSystem(own_cluster.mons, timeout=0.3)

    def connects():
        try:
            return fs.exists("/d/f")
        except TimeoutError:
            return False

    wait_until(connects)
    own_cluster.process.kill()
    own_cluster.process.wait(DEADLINE)
    for call in (fs.exists, fs.isdir, fs.isfile, fs.find, fs.glob, lambda path: list(fs.walk(path))):
        with pytest.raises(TimeoutError):
            call("/d")
    with pytest.raises(TimeoutError):
        fs.cat([f"/d/{number}" for number in range(1000)], on_error="omit")


def test_the_first_call_times_out_and_names_the_mons():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        mons = f"127.0.0.1:{closed.getsockname()[1]}"
        with pytest.raises(TimeoutError, match=mons) as raised:
            pandofs.PandoFileSystem(mons, timeout=0.3).ls("/d")
        assert raised.value.filename == "/d"


def test_a_url_without_its_host_only_reads_from_chosen_mons(fs, top, monkeypatch):
    fs.pipe(f"{top}/f", b"content")
    url, options = f"pando:/{top}/f", {"mons": fs.settings.mons}
    with fsspec.open(url, **options) as file:
        assert file.read() == fs.cat(url) == b"content"
    assert fs.glob(f"pando:/{top}/*") == [f"{top}/f"]
    for change in [
        lambda: fsspec.open(f"pando:/{top}/d/new", "wb", **options).open(),
        lambda: fsspec.get_mapper(f"pando:/{top}", **options).update(f=b""),
        lambda: fs.rm(fsspec.url_to_fs(url, **options)[1]),
        lambda: fs.mv(url, f"{top}/moved"),
        lambda: fs.copy(f"{top}/f", f"{url}2"),
        lambda: fs.put(__file__, url),
        lambda: fs.put_file(__file__, url),
    ]:
        with pytest.raises(ValueError, match="three slashes"):
            change()
    assert fs.cat(top, recursive=True) == {f"{top}/f": b"content"} and not fs.glob("/pando*")
    monkeypatch.delenv("PANDO_MONS", raising=False)
    with pytest.raises(ValueError, match="three slashes"):
        pandofs.PandoFileSystem().path_to_read(url)


WAITER = """
import sys, threading, time, pandofs
fs = pandofs.PandoFileSystem(timeout=100_000)
if sys.argv[1] == "connected":
    fs.ls("/")
print("ready", flush=True)
input()
main = threading.get_ident()

def report():
    # This thread needs the GIL to see that the main thread is in a call of the native module.
    while sys._current_frames()[main].f_code.co_name not in ("info", "_connect"):
        time.sleep(0.01)
    time.sleep(0.2)
    print("waiting", flush=True)

threading.Thread(target=report).start()
try:
    fs.info("/")
except KeyboardInterrupt:
    print("interrupted", flush=True)
"""


@pytest.mark.parametrize("state", ["connected", "new"])
def test_a_call_releases_the_gil_and_ends_by_ctrl_c(own_cluster, state):
    def default_signal():
        signal.signal(signal.SIGINT, signal.SIG_DFL)

    with own_cluster.python(WAITER, state, stdin=subprocess.PIPE, preexec_fn=default_signal) as program:
        assert read_line(program) == "ready"
        with own_cluster.frozen():
            print(file=program.stdin, flush=True)
            assert read_line(program) == "waiting"
            program.send_signal(signal.SIGINT)
            assert read_line(program) == "interrupted"
            assert program.wait(DEADLINE) == 0
