"""The groups about the CPU time of streams, and about mounted snapshots. They exist only for Pando."""

import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from statistics import quantiles

from .jobs import COST_FILES, Jobs, busy_seconds
from .work import COLD_SECONDS, check, create, metric_total, run

STREAM_MIB = 512
STREAMS = (1, 8)
REPEATS = 3
MIN_CREATES = 2
# The network of a system has no other programs, so this port is free.
MOUNT_METRICS = "127.0.0.1:7190"


def parent_of(process: Path) -> Path:
    return process.with_name((process / "stat").read_text().rpartition(")")[2].split()[1])


def thread_seconds() -> dict[tuple[str, str], float]:
    """Returns the CPU time of each thread of the mounts and the daemons, by their side and the number of the thread."""
    seconds = {}
    for process in Path("/proc").glob("[0-9]*"):
        # A process or a thread may end meanwhile.
        with suppress(OSError):
            started = parent_of(process) if (process / "comm").read_text() == "pando-worker\n" else process
            if parent_of(started).name == str(os.getppid()) and (started / "comm").read_text() == "pando\n":
                side = "mount" if b"\0mount\0" in (process / "cmdline").read_bytes() else "cluster"
                for thread in (process / "task").iterdir():
                    with suppress(OSError):
                        seconds[side, thread.name] = int((thread / "schedstat").read_text().split()[0]) / 1e9
    return seconds


class Datasets(Jobs):
    @contextmanager
    def cpu_per_gib(self, row: str, mib: int) -> Iterator[None]:
        """Records the rate of a block, and its CPU time. The inverse for the busiest thread limits any machine."""
        gib = mib / 1024
        before = thread_seconds()
        busy = busy_seconds()
        began = time.monotonic()
        yield
        self.add_sample(f"{row} (MiB/s)", mib / (time.monotonic() - began))
        self.add_sample(f"{row}: all CPU (s/GiB)", (busy_seconds() - busy) / gib)
        spent = {thread: seconds - before.get(thread, 0) for thread, seconds in thread_seconds().items()}
        for side in ("mount", "cluster"):
            busiest = max(seconds for (of, _), seconds in spent.items() if of == side)
            self.add_sample(f"{row}: busiest thread of the {side} (s/GiB)", busiest / gib)

    def threads(self) -> None:
        """Writes and reads large files with dd. A further read compares the bytes."""
        for streams in STREAMS if "pando" in self.tools else ():
            mib = self.scaled(STREAM_MIB // streams)
            run("dd", "if=/dev/urandom", "of=source", "bs=1M", f"count={mib}", "conv=fsync", "status=none")
            each = f"seq {streams} | xargs -P0 -I@@"
            dd = f"{each} dd bs=1M status=none"
            source = Path("source").resolve()
            row = f"{streams} streams" if streams > 1 else "1 stream"
            with self.cpu_per_gib(f"write + fsync, {row}", streams * mib):
                run("env", f"--chdir={self.a}", "sh", "-c", f'{dd} if="$0" of={streams}.@@ conv=fsync', source)
            time.sleep(COLD_SECONDS)
            other = ["env", f"--chdir={self.b}", "sh", "-c"]
            for _ in range(REPEATS):
                with self.cpu_per_gib(f"other mount: read, {row}", streams * mib):
                    run(*other, f"{dd} if={streams}.@@ of=/dev/null")
                run(*other, f"{dd} if={streams}.@@ iflag=nocache count=0")
            run(*other, f'{each} cmp "$0" {streams}.@@', source)
            if streams == 1:
                self.create_beside_streams(source)

    def create_beside_streams(self, source: Path) -> None:
        """Times small files with fsync on one mount, while another one writes large files."""
        for turn in range(REPEATS):
            script = 'seq 4 | xargs -P0 -I@@ dd bs=1M status=none if="$0" of=beside.@@ conv=fsync'
            latencies: list[float] = []
            with subprocess.Popen(["sh", "-c", script, source], cwd=self.a) as streams:
                while len(latencies) < MIN_CREATES or streams.poll() is None:
                    began = time.monotonic()
                    create(f"{self.b}/small.{turn}.{len(latencies)}", b"x" * 2048, fsync=True)
                    latencies.append((time.monotonic() - began) * 1000)
            check(streams.returncode == 0, "the streams beside small files")
            self.add_sample("create + fsync beside 4 streams, p99 (ms)", quantiles(latencies, n=100, method="inclusive")[-1])

    def frozen(self) -> None:
        """Reads small files twice, on new mounts of a living tree and of its snapshot."""
        if "pando" not in self.tools:
            return
        files = self.scaled(COST_FILES)
        base = self.make_base(files)
        self.pando("snapshot", "create", base, "v1")
        Path("new").mkdir(exist_ok=True)
        for _ in range(REPEATS):
            for kind, tree in {"living tree": base, "snapshot": base / ".snapshots/v1"}.items():
                run(*self.tools["mount"], "--background", f"-ohttp={MOUNT_METRICS}", self.in_cluster(tree), "new")
                for turn in ("first", "second"):
                    self.read_all(f"{kind}, {turn} pass", files)
                run(*self.tools["pando"], "umount", "new")

    def read_all(self, row: str, files: int) -> None:
        def requests() -> float:
            return metric_total([MOUNT_METRICS], "pando_mount_request_duration_seconds_count")

        before = requests()
        with self.counted(f"{row}: requests to ranks", "pando_mds_request_duration_seconds_count"), self.timed(row):
            busy = busy_seconds()
            archive = run("tar", "c", "-C", "new", ".")
            self.add_sample(f"{row}: CPU (s)", busy_seconds() - busy)
        self.add_sample(f"{row}: FUSE requests for a file", (requests() - before) / files)
        check(archive.count(b"x" * 1000) == files, row)
