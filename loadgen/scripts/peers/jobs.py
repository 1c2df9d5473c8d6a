"""The groups about a workspace for each job."""

import json
import os
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .programs import LINUX_SOURCE
from .work import Work, create, run, sync_directory

# The commit of the job changes these files. Each is a part of `tinyconfig`.
CHANGED_FILES = ["fs/open.c", "kernel/fork.c", "kernel/sys.c", "lib/string.c", "mm/util.c"]
JOB = "git checkout --quiet --force next && make -j2 && sha256sum vmlinux"
# git takes the files of any copy as unchanged with these settings. `pando run` needs neither.
COPY_SETTINGS = ["GIT_CONFIG_COUNT=2", "GIT_CONFIG_KEY_0=core.checkStat", "GIT_CONFIG_VALUE_0=minimal"]
COPY_SETTINGS += ["GIT_CONFIG_KEY_1=core.trustCtime", "GIT_CONFIG_VALUE_1=false"]
COPIERS = 16

COST_FILES = 20_000
FILES_PER_DIRECTORY = 16
REPEATS = 5
PROMOTIONS = 365
LARGE_OBJECTS = 4
LARGE_BYTES = LARGE_OBJECTS * (4 << 20)
# The sweep needs some periods of the tokens for each step.
SWEEP_SECONDS = 1500


def build_archive(archive: Path) -> None:
    """Stores a repository of Linux with `tinyconfig` built, and with the branch `next`."""
    tree = archive.with_suffix("")
    shutil.rmtree(tree, ignore_errors=True)
    tree.mkdir()
    run("tar", "xf", LINUX_SOURCE, "--strip-components=1", "-C", tree)
    # git writes the files straight into one pack if it takes them as large.
    settings = ["gc.auto=0", "user.name=a", "user.email=a", "core.bigFileThreshold=1", "core.compression=1"]
    git = ["git", "-C", str(tree), *(word for setting in settings for word in ("-c", setting))]
    for words in ("init --quiet --initial-branch=main", "add --force .", "commit --quiet --message=a"):
        run(*git, *words.split())
    run(*git, "checkout", "--quiet", "-b", "next")
    for name in CHANGED_FILES:
        with (tree / name).open("a") as source:
            source.write(f"int changed_{Path(name).stem};\n")
    for words in ("commit --quiet --all --message=b", "checkout --quiet main", "repack -dq --window=0"):
        run(*git, *words.split())
    run("make", "-C", tree, "tinyconfig")
    run("make", "-C", tree, "-j2")
    # git reads all files that are as new as the index, so that is written last.
    run(*git, "status", "--short")
    run("tar", "cf", archive.with_suffix(".part"), "-C", tree, ".")
    archive.with_suffix(".part").rename(archive)
    shutil.rmtree(tree)


def unpack_in_parallel(archive: Path, target: Path) -> None:
    """Unpacks through a local copy. One `tar` would take many minutes on a distant system that waits for each call."""
    local = Path("unpacked")
    local.mkdir()
    run("tar", "xf", archive, "-C", local)
    parts = [part.relative_to(local) for top in local.iterdir() for part in (top.iterdir() if top.is_dir() else [top])]
    for directory in {part.parent for part in parts}:
        (target / directory).mkdir(exist_ok=True)
    with ThreadPoolExecutor(COPIERS) as pool:
        flags = ["-dR", "--preserve=mode,timestamps"]
        list(pool.map(lambda part: run("cp", *flags, local / part, target / part), parts))
    shutil.rmtree(local)


def busy_seconds() -> float:
    """Returns the time for which the processors of this machine have worked."""
    user, nice, system, _idle, _waiting, irq, soft_irq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + soft_irq) / os.sysconf("SC_CLK_TCK")


class Jobs(Work):
    def in_job(self, base: Path, script: str, *flags: str) -> bytes:
        """Runs a script in a workspace of Pando, in the network of the mounts."""
        Path("src").mkdir(exist_ok=True)
        command = [*self.tools["beside_mounts"], *self.tools["pando"], "run", self.in_cluster(base), "--at=src"]
        return run(*command, *flags, "--", "sh", "-ec", script)

    def index(self, base: Path) -> None:
        """Waits for the index that the first job begins."""
        self.in_job(base, "true")
        snapshots = self.pando("--json", "snapshot", "ls", base).splitlines()
        self.pando("snapshot", "index", base, json.loads(snapshots[-1])["name"])

    def make_base(self, files: int, name: str = "base") -> Path:
        base = self.a / name
        for number in range(files):
            directory = base / str(number // 1024) / str(number // FILES_PER_DIRECTORY)
            if number % FILES_PER_DIRECTORY == 0:
                directory.mkdir(parents=True)
            create(f"{directory}/{number}.h", b"x" * 1000)
        sync_directory(base)
        return base

    def on_new_mount(self, row: str, tree: Path, script: str) -> None:
        """Runs a script in a tree that its mount has not seen, and records its costs."""
        Path("new").mkdir(exist_ok=True)
        run(*self.tools["beside_mounts"], *self.tools["mount"], "--background", self.in_cluster(tree), "new")
        commits = self.counted(f"{row}: commits", "pando_osd_requests_total", "commit")
        with commits, self.counted(f"{row}: reads of records", "pando_osd_requests_total", "get"):
            began = busy_seconds()
            run("env", "--chdir=new", "sh", "-ec", script)
            self.add_sample(f"{row}: CPU (s)", busy_seconds() - began)
        run(*self.tools["pando"], "umount", "new")

    def costs(self) -> None:
        """Compares the first walk through a clone with that through a plain tree."""
        if "pando" not in self.tools:
            return
        base = self.make_base(self.scaled(COST_FILES))
        self.pando("snapshot", "create", base, "v1")
        self.pando("snapshot", "index", base, "v1")
        for number in range(REPEATS):
            clone = self.a / f"clone{number}"
            self.pando("clone", base / ".snapshots/v1", clone)
            self.on_new_mount("find in a plain tree", base, "find .")
            self.on_new_mount("first find in a clone", clone, "find .")
            self.on_new_mount(f"tar of {'a further' if number else 'the first'} clone", clone, "tar c . | wc -c")
            self.pando("rm", "-r", clone)

    def promoted_base(self, name: str, nights: int) -> Path:
        """Returns a base after nightly jobs. Each replaces a large file, and adds a small one that stays."""
        base = self.make_base(self.scaled(COST_FILES) // 4, name)
        for night in range(nights):
            script = f"head -c {LARGE_BYTES} /dev/urandom >large; mkdir -p log; date >log/{night}"
            with self.timed("a job with its promotion"):
                self.in_job(base, script, "--promote")
        self.index(base)
        return base

    def promotions(self) -> None:
        """Measures the space of a base after a year of promotions, and compares its reads with those of a new one."""
        if "pando" not in self.tools:
            return
        bases = {"last": self.promoted_base("old", self.scaled(PROMOTIONS))}
        tree_bytes = int(self.in_job(bases["last"], "find . -type f | xargs cat | wc -c"))
        began = time.monotonic()
        # The used space cannot show the end: the journals of the OSDs alone may exceed this tree.
        while self.stored("objects") > LARGE_OBJECTS and time.monotonic() < began + SWEEP_SECONDS:
            time.sleep(30)
        self.rows["stored objects"] = self.stored("objects")
        self.rows["wait for the sweep (s)"] = time.monotonic() - began
        self.rows["the tree (MiB)"] = tree_bytes / (1 << 20)
        self.rows["used in the cluster (MiB)"] = self.used_bytes() / (1 << 20)
        bases["first"] = self.promoted_base("new", 1)
        for _ in range(3 * REPEATS):
            for generation, base in bases.items():
                with self.timed(f"{generation} generation: a job that reads all files"):
                    self.in_job(base, "tar c . | wc -c")

    def stored(self, kind: str) -> int:
        return int(json.loads(self.pando("--json", "fsck").splitlines()[-1])[kind])

    def used_bytes(self) -> int:
        """Returns the space that one copy of all takes on the disks."""
        return int(json.loads(self.pando("--json", "df"))["used_bytes"])
