"""The groups about caches on a local disk, and about many mounts in one directory."""

import os
import random
import shutil
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from .datasets import MOUNT_METRICS, REPEATS, STREAM_MIB, Datasets, thread_seconds
from .jobs import busy_seconds
from .work import (
    COLD_SECONDS,
    SAMPLE_BYTES,
    SEED,
    TREE_FILES,
    check,
    create,
    generate_tree,
    metric_total,
    numbered,
    pack,
    read_tree,
    run,
    running,
    sync_directory,
    unpack,
)

# The number of files of each size.
DATASETS = {4000: 4000, SAMPLE_BYTES: 1000}
FILES_PER_CLASS = 200
# A million small files take so many packs.
PACKS = 1_000_000 // 256
CROWD = 8
START_SECONDS = 60


def counter(name: str) -> float:
    return metric_total([MOUNT_METRICS], f"pando_mount_disk_cache_{name}_bytes_total")


def network_bytes() -> int:
    """Returns the bytes that mounts and daemons have sent to each other."""
    return int(Path("/proc/self/net/dev").read_text().partition("lo:")[2].split()[0])


def is_rank(thread: str) -> bool:
    try:
        return "mds" in Path("/proc", thread, "comm").read_text()
    except OSError:
        return False


class Caches(Datasets):
    @contextmanager
    def mounted(self, command: Sequence[str], name: str = "new") -> Iterator[Path]:
        """Runs a further mount of the whole file system. Returns the directory of the group there."""
        place = Path(name).resolve()
        place.mkdir(exist_ok=True)
        with running(*self.tools["beside_mounts"], *command, place):
            deadline = time.monotonic() + START_SECONDS
            while not place.is_mount():
                if time.monotonic() > deadline:
                    sys.exit(f"{place} is not mounted")
                time.sleep(0.001)
            yield place / self.a.name

    def pando_mount(self, options: str) -> list[str]:
        return [*self.tools["mount"], f"-ohttp={MOUNT_METRICS},{options}", "/"]

    def make_dataset(self, size: int, files: int) -> dict[str, bytes]:
        data = random.Random(SEED).randbytes(size)
        dataset = {f"{size}/{number // FILES_PER_CLASS}/{number}": numbered(data, number) for number in range(files)}
        for directory in {(self.a / name).parent for name in dataset}:
            directory.mkdir(parents=True)
        with ThreadPoolExecutor(16) as pool:
            list(pool.map(create, [f"{self.a}/{name}" for name in dataset], dataset.values()))
        sync_directory(self.a)
        return dataset

    def read_epoch(self, row: str, top: Path, dataset: dict[str, bytes], epoch: int) -> None:
        names = random.Random(epoch).sample(list(dataset), len(dataset))
        with ThreadPoolExecutor(4) as pool, self.timed(row, len(names)):
            read = list(pool.map(Path.read_bytes, [top / name for name in names]))
        check(read == [dataset[name] for name in names], row)

    def epochs(self) -> None:
        """Reads datasets in random order with four callers. Each epoch has a new mount, and all share a disk cache."""
        if "cached_mount" not in self.tools:
            return
        datasets = {size: self.make_dataset(size, self.scaled(files)) for size, files in DATASETS.items()}
        time.sleep(COLD_SECONDS)
        for epoch in range(1 + REPEATS):
            with self.mounted(self.tools["cached_mount"]) as top:
                for size, dataset in datasets.items():
                    self.read_epoch(f"{size // 1000} KB, {'later' if epoch else 'first'} epoch", top, dataset, epoch)

    def cached(self) -> None:
        if "pando" in self.tools:
            self.cached_jobs()
            self.cached_stream()
            self.large_dataset()
            self.start_with_large_cache()

    def cached_jobs(self) -> None:
        """Reads clones of two snapshots of one base, between which a file has changed."""
        tree = generate_tree(self.scaled(TREE_FILES))
        pack(tree, Path("base.tar"))
        (self.a / "base").mkdir()
        run("tar", "xf", "base.tar", "-C", self.a / "base")
        total = sum(map(len, tree.values()))
        for job, changed in zip(("first", "second"), tree, strict=False):
            (self.a / "base" / changed).write_bytes(tree[changed])
            self.pando("snapshot", "create", self.a / "base", job)
            self.pando("snapshot", "index", self.a / "base", job)
            self.pando("clone", self.a / "base/.snapshots" / job, self.a / job)
            with self.mounted(self.pando_mount("cache_dir=jobs")) as top:
                before = network_bytes()
                with self.timed(f"{job} clone: read"):
                    archive = read_tree(top / job)
                self.add_sample(f"{job} clone: all traffic (% of the tree)", 100 * (network_bytes() - before) / total)
                self.add_sample(f"{job} clone: fetched contents (%)", 100 * counter("miss") / total)
            check(unpack(archive) == tree, job)

    def cached_stream(self) -> None:
        mib = self.scaled(STREAM_MIB)
        run("dd", "if=/dev/urandom", f"of={self.a}/large", "bs=1M", f"count={mib}", "conv=fsync", "status=none")
        kinds = {"without a cache": "", "into the cache": "cache_dir=stream", "from the cache": "cache_dir=stream"}
        for _ in range(REPEATS):
            for kind, options in kinds.items():
                with self.mounted(self.pando_mount(options)) as top:
                    busy = busy_seconds()
                    run("dd", f"if={top}/large", "of=/dev/null", "bs=1M", "status=none")
                    self.add_sample(f"stream {kind}: all CPU (s/GiB)", (busy_seconds() - busy) * 1024 / mib)
            with self.mounted(self.pando_mount("cache_dir=stream")) as top:
                run("cmp", top / "large", self.a / "large")
            shutil.rmtree("stream")

    def large_dataset(self) -> None:
        files = DATASETS[SAMPLE_BYTES]
        dataset = self.make_dataset(SAMPLE_BYTES, files)
        for epoch in range(1 + REPEATS):
            with self.mounted(self.pando_mount(f"cache_dir=half,cache_dir_bytes={files * SAMPLE_BYTES // 2}")) as top:
                self.read_epoch("twice the size of the cache", top, dataset, epoch)
                if epoch:
                    hits = counter("hit")
                    self.add_sample("twice the size of the cache: hits (%)", 100 * hits / (hits + counter("miss")))

    def start_with_large_cache(self) -> None:
        """The packs are sparse files. Their count is lost each time, as after a restart of the machine."""
        private = next(Path("jobs").iterdir())
        for number in range(PACKS):
            create(f"{private}/{number:032x}.pack", b"")
            os.truncate(f"{private}/{number:032x}.pack", 1 << 20)
        for _ in range(3 * REPEATS):
            (private / "ledger").unlink()
            for kind, options in {"without a cache": "", "with the packs of a million files": "cache_dir=jobs"}.items():
                began = time.monotonic()
                with self.mounted(self.pando_mount(options)):
                    self.add_sample(f"start {kind} (ms)", 1000 * (time.monotonic() - began))

    def crowd(self) -> None:
        """Lets many mounts create files."""
        if "pando" not in self.tools:
            return
        with ExitStack() as stack:
            tops = [stack.enter_context(self.mounted([*self.tools["mount"], "/"], f"m{it}")) for it in range(CROWD)]
            for kind in ("own directories", "one directory", "one directory with fsync"):
                row = f"create 3,901 B, {CROWD} mounts, {kind}"
                callers = [(top, f"own{it}" if kind.startswith("own") else kind) for it, top in enumerate(tops)]
                before = thread_seconds()
                files = self.creates(row, callers, 3901, fsync=kind.endswith("fsync"))
                spent = [total - before.get(it, 0) for it, total in thread_seconds().items() if is_rank(it[1])]
                self.add_sample(f"{row}: CPU of the rank (µs/file)", 1e6 * sum(spent) / files)
