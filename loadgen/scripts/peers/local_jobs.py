"""The groups about jobs that keep their changes on their machine. The local disk does the same work in a directory."""

import hashlib
import json
import os
import random
import shutil
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from .datasets import thread_seconds
from .jobs import (
    CHANGED_FILES,
    COPY_SETTINGS,
    JOB,
    Jobs,
    build_archive,
    unpack_in_parallel,
)
from .programs import BUILD_VARIABLES, LINUX_SOURCE, make_repository
from .work import COLD_SECONDS, SEED, check, run, sync_directory

REPEATS = 3
CROWD_JOBS = 16
PACKAGES = 1000
FILES_PER_PACKAGE = 50
# A test suite loads the files of one package in so many.
USED_PACKAGE_STEP = 10
MANY_FILES = 1_000_000
WRITTEN_GIB = 20
# `loadgen delay` keeps the number of round trips in this file.
TRIPS_FILE = Path("trips")
TRIPS_LAG_SECONDS = 0.1
# A quiet cluster uses less than this part of a core.
QUIET_LOAD = 0.03
QUIET_TIMEOUT_SECONDS = 300


def cluster_seconds() -> float:
    return sum(seconds for (side, _), seconds in thread_seconds().items() if side == "cluster")


def await_quiet_cluster() -> None:
    """Waits until the cluster has removed the clone of a promotion, and has merged these deletes."""
    deadline = time.monotonic() + QUIET_TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        before = cluster_seconds()
        time.sleep(COLD_SECONDS)
        if cluster_seconds() - before < QUIET_LOAD * COLD_SECONDS:
            return


def children_seconds() -> float:
    return os.times().children_user + os.times().children_system


def trips() -> int:
    time.sleep(TRIPS_LAG_SECONDS)
    return int(TRIPS_FILE.read_text()) if TRIPS_FILE.exists() else 0


class LocalJobs(Jobs):
    @contextmanager
    def measured(self, row: str) -> Iterator[None]:
        """Records the time of a block, and the CPU time of its programs together with that of the cluster."""
        run("sync", "--file-system", ".")
        trips_before = trips()
        cluster_before = cluster_seconds()
        own_before = children_seconds()
        with self.timed(row):
            yield
        cluster = cluster_seconds() - cluster_before
        self.add_sample(f"{row}: CPU (s)", children_seconds() - own_before + cluster)
        if "pando" in self.tools:
            self.add_sample(f"{row}: CPU of the cluster (s)", cluster)
            self.add_sample(f"{row}: round trips", trips() - trips_before)

    def in_local_job(self, row: str, base: Path, script: str, *flags: str) -> bytes:
        """Runs a script in a local job, and records its costs."""
        Path("src").mkdir(exist_ok=True)
        pando = [*self.tools["beside_mounts"], *self.tools["pando"], "--json"]
        command = [*pando, "run", "--local", self.in_cluster(base), "--at=src", *flags, "--", "sh", "-ec", script]
        peak = ["time", "--format=%M", "--output=peak"]
        with self.measured(row), Path("summary").open("wb") as summary:
            output = subprocess.run([*peak, *command], check=True, stdout=subprocess.PIPE, stderr=summary).stdout
        self.add_sample(f"{row}: FUSE requests", json.loads(Path("summary").read_text().splitlines()[-1])["fuse_requests"])
        self.add_sample(f"{row}: largest process (MiB)", int(Path("peak").read_text()) / 1024)
        return output

    def linux_archive(self) -> Path:
        os.environ.update(BUILD_VARIABLES, GIT_CONFIG_GLOBAL="/dev/null", GIT_CONFIG_NOSYSTEM="1")
        archive = Path(self.tools["inputs"][0], "built-linux.tar")
        if not archive.exists():
            build_archive(archive)
        return archive

    def base_from(self, archive: Path) -> Path:
        """Returns a base that a job has unpacked and promoted. git has written its index there, as in a real base."""
        base = self.a / "base"
        base.mkdir()
        sync_directory(self.a)
        script = f"tar xf {archive.resolve()}; if [ -d .git ]; then sleep 1; git status --short; fi"
        self.in_local_job("unpack and promote the base", base, script, "--promote")
        self.index(base)
        self.forget_prefetch_files()
        await_quiet_cluster()
        return base

    def forget_prefetch_files(self) -> None:
        directory = self.a / ".pando-prefetch-0"
        if directory.exists():
            self.pando("rm", "-r", directory)

    def check_build(self, output: bytes) -> None:
        compiled = sorted(line.split()[-1] for line in output.decode().splitlines() if line.startswith("  CC "))
        check(all(name.replace(".c", ".o") in compiled for name in CHANGED_FILES), "the compiled files")
        self.checksums["the compiled files"] = hashlib.sha256(" ".join(compiled).encode()).hexdigest()
        self.checksums["vmlinux of the job"] = output.split()[-2].decode()

    def job(self) -> None:
        archive = self.linux_archive()
        if "pando" in self.tools:
            self.job_on_pando(self.base_from(archive))
            return
        if "clone" in self.tools:
            (self.a / "base").mkdir()
            unpack_in_parallel(archive, self.a / "base")
            sync_directory(self.a)
            time.sleep(COLD_SECONDS)
        # The other mount of a peer is cold only once.
        for number in range(1 if "clone" in self.tools else REPEATS):
            tree = self.b / f"job{number}"
            run("sync", "--file-system", ".")
            with self.timed("job from nothing"):
                self.get_copy(archive, tree)
                self.check_build(run("env", f"--chdir={tree}", *COPY_SETTINGS, "sh", "-ec", JOB))
            if "clone" not in self.tools:
                shutil.rmtree(tree)
                self.get_copy(archive, tree)
                run("git", "-C", tree, "status", "--short")
                with self.measured("job in a warm tree"):
                    self.check_build(run("env", f"--chdir={tree}", "sh", "-ec", JOB))
                shutil.rmtree(tree)

    def get_copy(self, archive: Path, tree: Path) -> None:
        with self.timed("of that: get the tree"):
            if "clone" in self.tools:
                run(*self.tools["beside_mounts"], *self.tools["clone"], self.b / "base", tree)
            else:
                tree.mkdir()
                run("tar", "xf", archive, "-C", tree)

    def job_on_pando(self, base: Path) -> None:
        cache = f"-ocache_dir={Path('cache').resolve()}"
        for _ in range(REPEATS):
            self.forget_prefetch_files()
            self.check_build(self.in_local_job("first job of a base", base, JOB))
            self.check_build(self.in_local_job("job from nothing", base, JOB))
            # The prefetch file is new in each turn, so one job has to put it into the cache.
            self.in_job(base, JOB, "--local", cache)
            self.check_build(self.in_local_job("job with cache_dir", base, JOB, cache))

    def job_crowd(self) -> None:
        """Compares local jobs with live clones: one job, and the cost of each for the cluster when many run at once."""
        if "pando" not in self.tools:
            return
        base = self.base_from(self.linux_archive())
        # git takes the tree of a live clone as unchanged only if it has written its index in one.
        live = self.a / "live"
        self.pando("clone", base, live)
        self.in_job(live, "git status --short", "--promote")
        self.index(live)
        await_quiet_cluster()
        self.in_job(base, JOB, "--local")
        with self.measured("job in a live clone"):
            self.check_build(self.in_job(live, JOB))
        jobs = self.scaled(CROWD_JOBS)
        for kind, tree, flags in (("local jobs", base, ["--local"]), ("live clones", live, [])):
            before = cluster_seconds()
            with ThreadPoolExecutor(jobs) as pool:
                for output in [pool.submit(self.in_job, tree, JOB, *flags) for _ in range(jobs)]:
                    self.check_build(output.result())
            self.rows[f"{jobs} {kind}: CPU of the cluster for each (s)"] = (cluster_seconds() - before) / jobs

    def in_any_tree(self, row: str, base: Path, script: str) -> None:
        """Runs a script in a local job, or else in a warm copy of a directory."""
        if "pando" in self.tools:
            self.in_local_job(row, base, script)
            return
        run("cp", "-a", base, self.a / "copy")
        with self.measured(row):
            run("env", f"--chdir={self.a / 'copy'}", "sh", "-ec", script)
        shutil.rmtree(self.a / "copy")

    def job_writes(self) -> None:
        """Measures work that mostly creates files."""
        empty = self.a / "empty"
        empty.mkdir()
        sync_directory(self.a)
        source = make_repository().resolve()
        run("git", "-C", source, "archive", "--output=../sources.tar", "HEAD")
        for _ in range(2 * REPEATS + 1):
            self.in_any_tree("git clone and rm -rf", empty, f"git clone --quiet --no-hardlinks {source} x; rm -rf x")
            self.in_any_tree("untar and rm -rf", empty, f"mkdir x; tar xf {source.parent}/sources.tar -C x; rm -rf x")

    def job_build(self) -> None:
        """Measures a whole build of Linux."""
        os.environ.update(BUILD_VARIABLES)
        base = self.a / "base"
        base.mkdir()
        sync_directory(self.a)
        unpack = f"tar xf {LINUX_SOURCE} --strip-components=1"
        script = "make tinyconfig && make -j2"
        if "pando" in self.tools:
            self.in_job(base, unpack, "--local", "--promote")
            await_quiet_cluster()
            self.in_local_job("first build of a base", base, script)
        else:
            run("env", f"--chdir={base}", "sh", "-ec", unpack)
        self.in_any_tree("make tinyconfig && make -j2", base, script)

    def job_packages(self) -> None:
        """Compares a job in a tree of packages with one that restores it from a compressed archive in the cluster."""
        if "pando" not in self.tools:
            return
        generator = random.Random(SEED)
        for number in range(self.scaled(PACKAGES) * FILES_PER_PACKAGE):
            package, file = divmod(number, FILES_PER_PACKAGE)
            path = Path(f"tree/node_modules/package{package}/lib{file % 5}/file{file}.js")
            path.parent.mkdir(parents=True, exist_ok=True)
            size = min(round(generator.lognormvariate(7.5, 1.5)), 1 << 20)
            path.write_text(generator.randbytes(size // 8).hex() * 4)
        run("tar", "cf", "tree.tar", "-C", "tree", ".")
        run("zstd", "--quiet", "tree.tar")
        self.pando("put", "tree.tar.zst", self.a / "tree.tar.zst")
        base = self.base_from(Path("tree.tar"))
        fetch = [*self.tools["beside_mounts"], *self.tools["pando"], "cat", self.in_cluster(self.a / "tree.tar.zst")]
        for share, pattern in ((f"1/{USED_PACKAGE_STEP}", "package*0"), ("all", "")):
            script = f"find node_modules/{pattern} -type f | sort | xargs cat | cksum"
            self.in_job(base, script, "--local")
            for _ in range(2 * REPEATS + 1):
                read = self.in_local_job(f"packages, reads {share}: local job", base, script)
                Path("restored").mkdir()
                with self.measured(f"packages, reads {share}: archive"):
                    restored = run("sh", "-ec", f'cd restored; "$@" | tar x --zstd; {script}', "-", *fetch)
                check(read == restored, "the packages")
                shutil.rmtree("restored")

    def job_memory(self) -> None:
        """Measures the memory for a large base, and for a job that writes much."""
        if "pando" not in self.tools:
            return
        base = self.a / "base"
        base.mkdir()
        sync_directory(self.a)
        gib = self.scaled(WRITTEN_GIB)
        self.in_local_job(f"write {gib} GiB", base, f"head -c {gib}G /dev/zero >large")
        files = self.scaled(MANY_FILES)
        create = f"for n in $(seq {files // 1000}); do mkdir $n; (cd $n; seq -f 'source-file-%g.c' 1000 | xargs touch); done"
        self.in_local_job(f"create and promote {files:,} files", base, create, "--promote")
        self.index(base)
        self.in_local_job(f"start with {files:,} files", base, "true")
