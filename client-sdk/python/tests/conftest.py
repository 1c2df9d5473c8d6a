"""Real clusters for the tests. $PANDO names the program `pando`."""

import json
import os
import signal
import subprocess
import sys
import time
import uuid
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

import pandofs

ROOT = Path(__file__).parents[3]
PANDO = os.environ.get("PANDO", str(ROOT / "target/debug/pando"))
DEADLINE = 240


def wait_until(holds):
    end = time.monotonic() + DEADLINE
    while not (result := holds()):
        assert time.monotonic() < end, "the deadline has passed"
        time.sleep(0.05)
    return result


@contextmanager
def running(command, **options):
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def read_line(process):
    """Return the next line that a process prints. It is killed at the deadline."""
    previous = signal.signal(signal.SIGALRM, lambda *_: process.kill())
    signal.alarm(DEADLINE)
    try:
        return process.stdout.readline().strip()
    finally:
        signal.alarm(0)
        signal.signal(signal.SIGALRM, previous)


class Cluster:
    def __init__(self, process, mons, credential=None):
        self.process = process
        self.mons = mons
        self.env = {**os.environ, "PANDO_MONS": mons, "PANDO_CREDENTIAL": str(credential or "")}

    def pando(self, *args):
        command = [PANDO, "--json", *map(str, args)]
        done = subprocess.run(command, env=self.env, capture_output=True, text=True, timeout=DEADLINE, check=False)
        assert done.returncode == 0, done.stderr
        return [json.loads(line) for line in done.stdout.splitlines()]

    def sessions_of(self, pid):
        return [it for it in self.pando("session", "ls") if it["description"] == f"pandofs, pid {pid}"]

    def python(self, code, *args, **options):
        """Start a program. Its process group ends with the test."""
        return _in_group([sys.executable, "-c", code, *map(str, args)], env=self.env, **options)

    def run_python(self, code, *args):
        with self.python(code, *args) as process:
            output = process.communicate(timeout=DEADLINE)[0]
            assert process.returncode == 0
            return output.strip()

    @contextmanager
    def frozen(self):
        self.process.send_signal(signal.SIGSTOP)
        # The threads of a process run on for a moment after the signal.
        wait_until(lambda: os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WNOHANG))
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)


@contextmanager
def _in_group(command, **options):
    with running(command, start_new_session=True, **options) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@contextmanager
def start_cluster(data, *flags):
    command = [PANDO, "up", "--json", "--mon-port", "0", "--osds", "1", "--data", str(data), *flags]
    # The default depends on the machine.
    command += [] if "--mds" in flags else ["--mds", "1"]
    with running(command) as process:
        mons = ",".join(json.loads(read_line(process))["mons"])
        yield Cluster(process, mons, data / "credentials/admin.root.pem" if "--secure" in flags else None)


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    with start_cluster(tmp_path_factory.mktemp("cluster")) as started:
        yield started


@pytest.fixture
def own_cluster(tmp_path):
    with start_cluster(tmp_path / "cluster") as started:
        yield started


@pytest.fixture
def fs(cluster):
    return pandofs.PandoFileSystem(cluster.mons, timeout=DEADLINE)


@pytest.fixture
def top(fs):
    path = f"/{uuid.uuid4().hex}"
    fs.mkdir(path)
    return path
