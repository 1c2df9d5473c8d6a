"""Child processes and mounts. Each wait has a deadline."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

COMMAND_TIMEOUT_SECONDS = 120
START_TIMEOUT_SECONDS = 120
STOP_TIMEOUT_SECONDS = 15
QUOTED_CHARACTERS = 2000
# From the range that RFC 2544 reserves for benchmarks.
SECOND_LOOPBACK_ADDRESS = "198.18.0.1"

Word = str | Path
Child = subprocess.Popen[bytes]


class Failure(Exception):
    """A step has failed."""


def run(*command: Word, timeout: float = COMMAND_TIMEOUT_SECONDS) -> str:
    """Runs a program, and returns its output."""
    text, pipe = " ".join(map(str, command)), subprocess.PIPE
    child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe, start_new_session=True)
    try:
        output, errors = (data.decode(errors="replace") for data in child.communicate(timeout=timeout))
    except subprocess.TimeoutExpired:
        raise Failure(f"`{text}` has not ended after {timeout:g} s") from None
    finally:
        kill(child)
    if child.returncode != 0:
        raise Failure(f"`{text}` ends with {child.returncode}:\n{(output + errors)[-QUOTED_CHARACTERS:]}")
    return output.strip()


def kill(child: Child) -> None:
    """Ends a child that still runs, together with its process group."""
    if child.poll() is None:
        os.killpg(child.pid, signal.SIGKILL)
        with contextlib.suppress(subprocess.TimeoutExpired):
            child.wait(STOP_TIMEOUT_SECONDS)


@contextlib.contextmanager
def interrupts_deferred() -> Iterator[None]:
    """Holds back Ctrl-C and its like until the block has ended."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def mounts_below(directory: Path) -> list[Path]:
    """Returns the mount points at and below a path, from the kernel's table: a `stat` would wait for the mount."""
    escaped = (line.split(b" ")[1] for line in Path("/proc/self/mounts").read_bytes().splitlines())
    plain = (re.sub(rb"\\([0-7]{3})", lambda match: bytes([int(match[1], 8)]), name) for name in escaped)
    return [path for name in plain if (path := Path(os.fsdecode(name))).is_relative_to(directory)]


def listening_addresses() -> list[str]:
    """Returns the IPv4 addresses at which the processes in this network take connections."""
    addresses = set()
    for line in run("ss", "--no-header", "--listening", "--tcp", "--numeric").splitlines():
        host, port = line.split()[3].rsplit(":", 1)
        hosts = ["127.0.0.1", SECOND_LOOPBACK_ADDRESS] if host in ("*", "0.0.0.0", "[::]") else [host]
        addresses |= {f"{host}:{port}" for host in hosts if not host.startswith("[")}
    return sorted(addresses)


@dataclass(frozen=True)
class Delay:
    """The delay between the mounts and the servers, in each direction, and the program that makes it."""

    milliseconds: float
    loadgen: Path


class Processes:
    """The processes and mounts of one system, and the directory with their data and logs."""

    def __init__(self, directory: Path, delay: Delay | None) -> None:
        self.directory = directory
        self.delay = delay
        # The words that start a program in the network of the mounts.
        self.beside_mounts: list[Word] = []
        self.daemons: dict[str, Child] = {}
        self.workers: list[Child] = []

    def make_directory(self, name: str) -> Path:
        path = self.directory / name
        path.mkdir()
        return path

    def write(self, name: str, text: str) -> Path:
        path = self.directory / name
        path.write_text(text)
        return path

    def output(self, name: str, stream: str = "out") -> str:
        return (self.directory / f"{name}.{stream}").read_text(errors="replace")

    def start(self, name: str, *command: Word) -> None:
        self.daemons[name] = self._spawn(name, *command)

    def mount(self, name: str, *command: Word) -> Path:
        """Runs a mount program, which stays in the foreground and takes its directory as the last word."""
        directory = self.make_directory(name)
        self.start(name, *self.beside_mounts, *command, directory)
        self.wait_for(name, lambda: bool(mounts_below(directory)))
        return directory

    def mount_twice(self, *command: Word, own: Callable[[str], Sequence[Word]] = lambda _: []) -> tuple[Path, Path]:
        """Makes both mounts. `own` returns further words for the mount with a name. All servers have to listen."""
        if self.delay:
            microseconds = f"--delay={round(self.delay.milliseconds * 1000)}us"
            self.start("delay", self.delay.loadgen, "delay", microseconds, "--trips=trips", *listening_addresses())
            self.wait_for("the delay", lambda: "\n" in self.output("delay"))
            self.beside_mounts = ["nsenter", f"--net={self.output('delay').strip()}"]
        a, b = (self.mount(name, *command, *own(name)) for name in ("mount-a", "mount-b"))
        return a, b

    def complete(self, name: str, timeout: float, *command: Word) -> str:
        """Runs a program that uses the mounts, and returns its output."""
        worker = self._spawn(name, *command)
        self.workers.append(worker)
        self.wait_for(f"the end of `{name}`", lambda: worker.poll() is not None, timeout)
        if worker.returncode != 0:
            raise self._ended(name, worker)
        return self.output(name)

    def wait_for(self, subject: str, is_ready: Callable[[], bool], timeout: float = START_TIMEOUT_SECONDS) -> None:
        deadline = time.monotonic() + timeout
        while not is_ready():
            for name, daemon in self.daemons.items():
                if daemon.poll() is not None:
                    raise self._ended(name, daemon)
            if time.monotonic() > deadline:
                raise Failure(f"waited {timeout:g} s in vain for {subject}")
            time.sleep(0.2)

    def cpu_seconds(self) -> float:
        """Returns the CPU time of the daemons, the mounts and the ended programs."""
        pids = run("pgrep", "-s", ",".join(str(daemon.pid) for daemon in self.daemons.values())).split()
        stats = (Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2] for pid in pids)
        ticks = sum(int(field) for stat in stats for field in stat.split()[11:13])
        return ticks / os.sysconf("SC_CLK_TCK") + os.times().children_user + os.times().children_system

    def close(self) -> None:
        """Ends all processes and mounts, and removes the directory."""
        # No daemon shuts down in order: the data are of no use any more. The end of a mount program also frees the
        # callers that hang in its mount, so the workers come last.
        children = [*reversed(self.daemons.values()), *self.workers]
        for child in children:
            kill(child)
        for mount in reversed(mounts_below(self.directory)):
            with contextlib.suppress(Failure):
                run("umount", "--lazy", "--no-canonicalize", "--internal-only", mount, timeout=STOP_TIMEOUT_SECONDS)
        left = [f"process {child.pid}" for child in children if child.poll() is None]
        left += map(str, mounts_below(self.directory))
        if left:
            print(f"{self.directory} stays, because these do not end: {', '.join(left)}", file=sys.stderr)
        else:
            shutil.rmtree(self.directory)

    def _spawn(self, name: str, *command: Word) -> Child:
        with open(self.directory / f"{name}.out", "w") as out, open(self.directory / f"{name}.err", "w") as err:
            return subprocess.Popen(
                command, cwd=self.directory, stdin=subprocess.DEVNULL, stdout=out, stderr=err, start_new_session=True
            )

    def _ended(self, name: str, child: Child) -> Failure:
        text = self.output(name) + self.output(name, "err")
        return Failure(f"`{name}` ends with {child.returncode}:\n{text[-QUOTED_CHARACTERS:]}")
