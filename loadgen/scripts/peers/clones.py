"""The groups about snapshots and clones."""

import random
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .work import SEED, Work, check, create, run, sync_directory

FILES = 100_000
FILES_PER_DIRECTORY = 16
DIRECTORIES_PER_TOP = 64
WRITERS = 8
# Quick steps are repeated, and count with their median.
REPEATS = 5
JOBS = 4
TREE_LIST = Path(__file__).resolve().parents[2] / "traces/full-tree.tsv.zst"


class Clones(Work):
    def repeated(self, row: str, step: Callable[[int], object]) -> None:
        for number in range(REPEATS):
            with self.timed(row):
                step(number)

    def clones(self) -> None:
        files, source = self.scaled(FILES), self.a / "source"

        def fill(number: int) -> None:
            directory = source / str(number // DIRECTORIES_PER_TOP) / str(number)
            directory.mkdir(parents=True)
            for name in range(min(FILES_PER_DIRECTORY, files - number * FILES_PER_DIRECTORY)):
                create(f"{directory}/{name}.h", b"x" * 1000)

        with ThreadPoolExecutor(WRITERS) as pool:
            list(pool.map(fill, range(-(-files // FILES_PER_DIRECTORY))))
        sync_directory(self.a)
        row = f"clone {files:,} files"
        if "pando" in self.tools:
            with self.timed("first snapshot of them"):
                self.pando("snapshot", "create", source, "v1")
            self.repeated(row, lambda number: self.pando("clone", source, self.a / f"clone{number}"))
            kept = source / ".snapshots/v1"
            with self.timed("index that snapshot"):
                self.pando("snapshot", "index", source, "v1")
            self.repeated("clone a snapshot", lambda number: self.pando("clone", kept, self.a / f"job{number}"))
        else:
            with self.timed(row):
                run(*self.tools.get("clone", ["cp", "-a"]), source, self.a / "clone0")
        with self.timed("other mount: first find in the clone"):
            found = run("find", self.b / ("job0" if "pando" in self.tools else "clone0"), "-type", "f")
        check(found.count(b"\n") == files, "the clone")
        if "pando" in self.tools:
            with self.timed("other mount: first find in a clone without an index"):
                run("find", self.b / "clone0", "-type", "f")
            self.waits(source)
            with self.timed(f"cp -a of {files:,} files"):
                run("cp", "-a", source, self.a / "copy")
                sync_directory(self.a)

    def waits(self, source: Path) -> None:
        """Measures the longest synced create inside and outside a tree, with and without snapshots of it."""

        def write(directory: Path, is_over: threading.Event) -> float:
            longest, number = 0.0, 0
            directory.mkdir()
            while not is_over.is_set():
                began, number = time.monotonic(), number + 1
                create(f"{directory}/{number}", b"x", fsync=True)
                longest = max(longest, time.monotonic() - began)
            return longest

        for kind in ("without", "during"):
            is_over = threading.Event()
            with ThreadPoolExecutor(2) as pool:
                places = {"inside": source / kind, "outside": self.b / kind}
                writers = {name: pool.submit(write, place, is_over) for name, place in places.items()}
                for number in range(REPEATS):
                    time.sleep(0.5)
                    if kind == "during":
                        self.pando("snapshot", "create", source, str(number))
                is_over.set()
            for name, writer in writers.items():
                self.rows[f"longest create+fsync {name}, {kind} snapshots (s)"] = writer.result()

    def replay(self, directory: Path, *options: str) -> None:
        self.loadgen(directory, "replay", "--trace=medium", *options)

    def make_linux_tree(self) -> Path:
        """Returns an archive of all files of Linux, with the generated files that the recorded build reads."""
        Path("local").mkdir()
        self.replay(Path("local"), "--clients=1", "--phases=unpack")
        generator = random.Random(SEED)
        for line in run("zstd", "-dc", TREE_LIST).decode().splitlines():
            kind, mode, size, name, target = line.split("\t")
            path = Path("local/client-0", name)
            if path.is_symlink() or path.exists():
                continue
            if kind == "l":
                path.symlink_to(target)
                continue
            if kind == "d":
                path.mkdir()
            else:
                path.write_bytes(generator.randbytes(int(size) // 2 + 1).hex().encode()[: int(size)])
            path.chmod(int(mode, 8))
        run("tar", "cf", "linux.tar", "-C", "local/client-0", ".")
        return Path("linux.tar")

    def workspaces(self) -> None:
        if "pando" not in self.tools:
            return
        archive = self.make_linux_tree()
        jobs = self.scaled(JOBS)

        def copy(workspace: Path) -> None:
            workspace.mkdir()
            run("tar", "xf", archive, "-C", workspace)
            sync_directory(workspace)

        def for_all_jobs(step: Callable[[Path], object]) -> None:
            with ThreadPoolExecutor(jobs) as pool:
                list(pool.map(step, (self.a / f"client-{job}" for job in range(jobs))))

        def build() -> None:
            self.replay(self.a, f"--clients={jobs}", "--phases=build", "--copies")
            sync_directory(self.a)

        copy(self.a / "base")
        self.pando("snapshot", "create", self.a / "base", "v1")
        with self.timed("index the tree of Linux"):
            self.pando("snapshot", "index", self.a / "base", "v1")
        ways: dict[str, Callable[[Path], object]] = {
            "clones": lambda workspace: self.pando("clone", self.a / "base/.snapshots/v1", workspace),
            "copies": copy,
        }
        for way, make in ways.items():
            with self.timed(f"{jobs} jobs with {way}: all steps"):
                with self.timed(f"{jobs} jobs with {way}: get the tree of Linux"):
                    for_all_jobs(make)
                with self.timed(f"{jobs} jobs with {way}: build"):
                    build()
                requests = f"{jobs} jobs with {way}: requests of the removal"
                counted = self.counted(requests, "pando_mds_request_duration_seconds_count")
                with counted, self.timed(f"{jobs} jobs with {way}: remove"):
                    for_all_jobs(lambda workspace: self.pando("rm", "-r", workspace))

    def builds(self) -> None:
        """Replays a build in trees with a snapshot, and in trees without one, in turn."""
        for number in range(2 * REPEATS if "pando" in self.tools else 0):
            kind = ("without", "after", "after", "without")[number % 4]
            top = self.a / str(number)
            top.mkdir()
            self.pando("subtree", "split", top)
            self.replay(top, f"--clients={JOBS}", "--phases=unpack")
            # Both kinds begin without exclusive leases.
            if kind == "after":
                self.pando("snapshot", "create", top, "v1")
            else:
                self.pando("du", "-s", top)
            with self.timed(f"{JOBS} builds {kind} a snapshot"):
                self.replay(top, f"--clients={JOBS}", "--phases=build")
                sync_directory(top)
