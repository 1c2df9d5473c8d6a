"""The groups of everyday work, and the base of all groups. Mount A writes, and mount B is the other mount."""

import io
import json
import multiprocessing
import os
import random
import subprocess
import sys
import tarfile
import time
import urllib.request
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import Any

SEED = 1
# The address of `pando up` in its own network.
CONSOLE = "127.0.0.1:7180"
# Amounts at scale 1.
TREE_FILES = 4000
COLD_TREE_FILES = 2000
SAMPLE_FILES = 1000
STREAM_MIB = 256
SMALL_CALLS_MIB = 64
CREATE_SECONDS = 3
RANDOM_SECONDS = 4

FILES_PER_DIRECTORY = 12
SAMPLE_BYTES = 115_000
POLL_SECONDS = 0.05
# A MooseFS mount trusts cached attributes for a second.
SETTLE_SECONDS = 1.2
# A mount of Pando keeps its exclusive leases for 5 s, and each would cost the other mount a recall.
COLD_SECONDS = 7


def run(*command: str | Path) -> bytes:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout


@contextmanager
def running(*command: str | Path) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a daemon until the end of the block."""
    with subprocess.Popen(command, stdout=sys.stderr) as daemon:
        try:
            yield daemon
        finally:
            daemon.terminate()


def read_tree(parent: Path) -> bytes:
    """Returns an archive of the directory `tree`."""
    result = subprocess.run(("tar", "cf", "-", "-C", parent, "tree"), check=False, stdout=subprocess.PIPE)
    # On CephFS, tar may find that a directory has changed, and end with 1. The caller compares the contents.
    if result.returncode != 1:
        result.check_returncode()
    return result.stdout


def page(address: str, path: str) -> str:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{address}/{path}", timeout=10) as answer:
        return str(answer.read().decode())


def metric_total(addresses: Iterable[str], metric: str, operation: str = "") -> float:
    """Returns the sum of a counter in some processes, for one operation or for all."""
    lines = [line for address in addresses for line in page(address, "metrics").splitlines()]
    label = f'operation="{operation}"' if operation else ""
    starts = (metric + "{", metric + " ")
    return sum(float(line.split()[-1]) for line in lines if line.startswith(starts) and label in line)


def check(is_right: bool, subject: object) -> None:
    if not is_right:
        sys.exit(f"{subject}: what was read differs from what was written")


def sync_directory(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    os.fsync(descriptor)
    os.close(descriptor)


def create(path: str, data: bytes, fsync: bool = False) -> None:
    descriptor = os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o644)
    if os.write(descriptor, data) != len(data):
        raise OSError(f"{path}: short write")
    if fsync:
        os.fsync(descriptor)
    os.close(descriptor)


def numbered(data: bytes, number: int) -> bytes:
    """Contents that differ from file to file, and cost little to make."""
    return number.to_bytes(8) + data[8:]


def create_until(deadline: float, directory: Path, caller: int, data: bytes, fsync: bool) -> int:
    count = 0
    while count == 0 or time.monotonic() < deadline:
        create(f"{directory}/{caller}-{count}", numbered(data, caller << 32 | count), fsync)
        count += 1
    sync_directory(directory)
    return count


def generate_tree(files: int) -> dict[str, bytes]:
    """Names and contents like those of C headers: the median file has 5 KB, and the mean is 15 KB."""
    generator = random.Random(SEED)
    directories = ["tree"]
    for number in range(files // FILES_PER_DIRECTORY):
        directories.append(f"{generator.choice(directories)}/d{number}")
    tree = {}
    for number in range(files):
        size = min(round(generator.lognormvariate(8.5, 1.5)), 2 << 20)
        tree[f"{generator.choice(directories)}/f{number}.h"] = generator.randbytes(size // 2).hex().encode()
    return tree


def pack(tree: dict[str, bytes], path: Path) -> None:
    directories = {str(parent) for name in tree for parent in Path(name).parents[:-1]}
    with tarfile.open(path, "w") as archive:
        for name in sorted([*directories, *tree], key=Path):
            member = tarfile.TarInfo(name)
            member.mtime = 1_700_000_000
            if name in tree:
                member.size = len(tree[name])
                archive.addfile(member, io.BytesIO(tree[name]))
            else:
                member.type, member.mode = tarfile.DIRTYPE, 0o755
                archive.addfile(member)


def unpack(data: bytes) -> dict[str, bytes]:
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        return {member.name: file.read() for member in archive if (file := archive.extractfile(member))}


class Work:
    """The work of one group on one system. `tools` comes from `System.tools`, and from `take_turn`."""

    def __init__(self, a: Path, b: Path, scale: float, tools: dict[str, list[str]]) -> None:
        self.a, self.b, self.scale, self.tools = a, b, scale, tools
        self.rows: dict[str, float] = {}
        self.timings: defaultdict[str, list[float]] = defaultdict(list)
        # Checksums of results that have to be the same on all systems.
        self.checksums: dict[str, str] = {}

    def pando(self, *words: str | Path) -> bytes:
        """Runs the command `pando`. Each path is one on mount A."""
        named = (self.in_cluster(word) if isinstance(word, Path) else word for word in words)
        return run(*self.tools["pando"], *named)

    def in_cluster(self, path: Path) -> str:
        return f"/{path.relative_to(self.a.parent)}"

    def loadgen(self, target: Path | None, *words: str) -> Any:
        """Runs loadgen in a directory, or else through the SDK, and returns its report."""
        options = [f"--target=posix:{target}"] if target else self.tools["target"]
        run(*self.tools["loadgen"], *words, *options, "--json=report.json")
        return json.loads(Path("report.json").read_text())

    def scaled(self, amount: int) -> int:
        return max(1, round(amount * self.scale))

    @contextmanager
    def timed(self, row: str, files: int | None = None) -> Iterator[None]:
        """Records the seconds that the block takes, or with `files` their number per second.

        A row that is timed several times gets the median.
        """
        start = time.monotonic()
        yield
        self.timings[row].append(time.monotonic() - start)
        seconds = median(self.timings[row])
        self.rows[f"{row} ({'files/s' if files else 's'})"] = files / seconds if files else seconds

    def add_sample(self, row: str, value: float) -> None:
        """Adds a value to a row, which gets their median."""
        self.timings[row].append(value)
        self.rows[row] = median(self.timings[row])

    @contextmanager
    def counted(self, row: str, metric: str, operation: str = "") -> Iterator[None]:
        """Records by how much the block raises a counter of `pando up`, for one operation or for all."""

        def total() -> float:
            addresses = {address for group in json.loads(page(CONSOLE, "targets")) for address in group["targets"]}
            return metric_total(addresses, metric, operation)

        before = total()
        yield
        self.add_sample(row, total() - before)

    def tree(self) -> None:
        tree = generate_tree(self.scaled(TREE_FILES))
        archive = Path("tree.tar")
        pack(tree, archive)
        with self.timed(f"untar {len(tree):,} files, {sum(map(len, tree.values())) / (1 << 20):,.0f} MiB"):
            run("tar", "xf", archive, "-C", self.a)
            sync_directory(self.a)
        time.sleep(SETTLE_SECONDS)
        with self.timed("other mount: ls -lR"):
            listing = run("ls", "-lR", self.b / "tree")
        check(listing.count(b".h\n") == len(tree), "the list of the tree")
        for turn in ("first", "second"):
            with self.timed(f"other mount: {turn} read of the tree"):
                data = read_tree(self.b)
            check(unpack(data) == tree, "the tree")
        with self.timed("cp -a"):
            run("cp", "-a", self.a / "tree", self.a / "copy")
            sync_directory(self.a)
        with self.timed("rm -rf"):
            run("rm", "-rf", self.a / "copy")
            sync_directory(self.a)

    def cold(self) -> None:
        """Lets the other mount read one tree and remove another one, without an earlier look at them."""
        tree = generate_tree(self.scaled(COLD_TREE_FILES))
        archive = Path("cold.tar")
        pack(tree, archive)
        for name in ("read", "removed"):
            (self.a / name).mkdir()
            run("tar", "xf", archive, "-C", self.a / name)
        sync_directory(self.a)
        time.sleep(COLD_SECONDS)
        with self.timed(f"other mount, cold: read {len(tree):,} files"):
            data = read_tree(self.b / "read")
        check(unpack(data) == tree, "the cold tree")
        with self.timed("other mount, cold: rm -rf of such a tree"):
            run("rm", "-rf", self.b / "removed")
            sync_directory(self.b)

    def creates(self, row: str, callers: Sequence[tuple[Path, str]], size: int, fsync: bool = False) -> int:
        """Lets a process for each mount and directory in `callers` create files for a fixed time. Counts them."""
        data = random.Random(SEED).randbytes(size)
        for mount, name in callers:
            (mount / name).mkdir(exist_ok=True)
        with multiprocessing.get_context("fork").Pool(len(callers)) as pool:
            start = time.monotonic()
            deadline = start + CREATE_SECONDS * self.scale
            jobs = [(deadline, mount / name, caller, data, fsync) for caller, (mount, name) in enumerate(callers)]
            counts = pool.starmap(create_until, jobs, chunksize=1)
            self.rows[f"{row} (files/s)"] = sum(counts) / (time.monotonic() - start)
        for caller, (mount, name) in enumerate(callers):
            last = counts[caller] - 1
            path = (self.b if mount == self.a else self.a) / name / f"{caller}-{last}"
            check(path.read_bytes() == numbered(data, caller << 32 | last), path)
        return sum(counts)

    def synced(self) -> None:
        self.creates("create+fsync 1 KiB, 1 caller", [(self.a, "alone")], 1024, fsync=True)
        self.creates("create+fsync 1 KiB, 16 callers", [(self.a, f"own{n}") for n in range(16)], 1024, fsync=True)

    def shared(self) -> None:
        # The size is that of IO500's mdtest-hard.
        row, size, mounts = "create 3,901 B, 2 mounts x 4 callers", 3901, [self.a, self.b] * 4
        self.creates(f"{row}, own directories", [(mount, f"own{n}") for n, mount in enumerate(mounts)], size)
        self.creates(f"{row}, one directory", [(mount, "all") for mount in mounts], size)

    def polled(self) -> None:
        def poll() -> None:
            while True:
                (self.b / "done").exists()
                time.sleep(POLL_SECONDS)

        poller = multiprocessing.get_context("fork").Process(target=poll, daemon=True)
        poller.start()
        self.creates("create 1 KiB while the other mount polls the directory", [(self.a, ".")], 1024)
        if not poller.is_alive():
            sys.exit("the other mount has stopped polling")

    def samples(self) -> None:
        generator, count = random.Random(SEED), self.scaled(SAMPLE_FILES)
        contents = [generator.randbytes(SAMPLE_BYTES) for _ in range(count)]
        with self.timed("write 115 KB files", count):
            for number, data in enumerate(contents):
                create(f"{self.a}/{number}", data)
            sync_directory(self.a)
        time.sleep(SETTLE_SECONDS)
        order = generator.sample(range(count), count)
        with ThreadPoolExecutor(4) as pool, self.timed("other mount: shuffled read of them, 4 callers", count):
            read = list(pool.map(Path.read_bytes, [self.b / str(number) for number in order]))
        check(read == [contents[number] for number in order], "the 115 KB files")

    def stream(self) -> None:
        def fio(row: str, path: Path, mib: int, mode: str, *options: str) -> None:
            # Each 4 KiB that fio writes carry their offset and a checksum, and each read verifies both.
            side = "read" if mode.endswith("read") else "write"
            verify = ["--verify=crc32c", "--verify_interval=4k", "--verify_state_save=0", "--verify_fatal=1"]
            ending = ["--do_verify=0", "--end_fsync=1"] if side == "write" else ["--allow_file_create=0"]
            filename = str(path).replace(":", r"\:")
            job = ["--name=job", f"--filename={filename}", f"--size={mib}M", f"--rw={mode}", "--fallocate=none"]
            # Without --thread, fio would put its job in a new session, outside the process group that is killed.
            run("fio", "--thread", "--output-format=json", "--output=fio.json", *job, *verify, *ending, *options)
            report = Path("fio.json").read_text()
            result = json.loads(report[report.index("{") :])["jobs"][0][side]
            if mode.startswith("rand"):
                self.rows[f"{row} (1/s)"] = result["iops"]
            else:
                self.rows[f"{row} (MiB/s)"] = result["bw_bytes"] / (1 << 20)

        mib, small_mib = self.scaled(STREAM_MIB), self.scaled(SMALL_CALLS_MIB)
        fio(f"stream write + fsync, {mib:,} MiB", self.a / "large", mib, "write", "--bs=1M")
        fio(f"stream write + fsync, {small_mib:,} MiB in 4 KiB calls", self.a / "small", small_mib, "write", "--bs=4k")
        time.sleep(SETTLE_SECONDS)
        fio("other mount: stream read", self.b / "large", mib, "read", "--bs=1M", "--invalidate=0")
        runtime = f"--runtime={self.scaled(RANDOM_SECONDS * 1000)}ms"
        direct = ["--bs=4k", "--direct=1", "--ioengine=libaio", "--iodepth=64", "--time_based", runtime]
        fio("other mount: random 4 KiB reads, direct, depth 64", self.b / "large", mib, "randread", *direct)
        fio("random 4 KiB writes + fsync, direct, depth 64", self.a / "large", mib, "randwrite", *direct)
