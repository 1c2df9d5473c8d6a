"""The groups about programs on a mount. Their times end when the program ends, without a sync."""

import hashlib
import os
import time
from pathlib import Path

from .work import SETTLE_SECONDS, Work, check, run, sync_directory

LINUX_SOURCE = Path("/usr/src/linux-source-6.1.tar.xz")
# These directories of Linux have 7,989 files with 81 MB.
REPOSITORY_PARTS = ["linux-source-6.1/fs", "linux-source-6.1/include"]
CALL_FILES = 20_000
# With these variables, each build makes the same kernel.
BUILD_VARIABLES = {
    "KBUILD_BUILD_TIMESTAMP": "Thu Jan  1 00:00:00 UTC 2015",
    "KBUILD_BUILD_USER": "pando",
    "KBUILD_BUILD_HOST": "pando",
    "KBUILD_BUILD_VERSION": "1",
}


def make_repository() -> Path:
    """Returns a local git repository with a part of Linux."""
    os.environ.update(GIT_CONFIG_GLOBAL="/dev/null", GIT_CONFIG_NOSYSTEM="1")
    Path("source").mkdir()
    run("tar", "xf", LINUX_SOURCE, "--strip-components=1", "-C", "source", *REPOSITORY_PARTS)
    git = ["git", "-C", "source", "-c", "gc.auto=0", "-c", "user.name=a", "-c", "user.email=a"]
    for words in ("init --quiet", "add --force .", "commit --quiet --message=a", "repack -adq --window=0"):
        run(*git, *words.split())
    run("sync", "--file-system", "source")
    return Path("source")


class Programs(Work):
    def calls(self) -> None:
        """Measures single calls on files of 1 KiB: on the mount that has made them, and again on the other one."""

        def measure(directory: Path, callers: int, phase: str) -> float:
            words = [f"--files={self.scaled(CALL_FILES)}", "--size=1024", f"--clients={callers}", f"--phases={phase}"]
            rate = self.loadgen(directory, "small-files", *words)["ops_per_s"]
            sync_directory(directory)
            return float(rate)

        for callers in (1, 4):
            own, other = self.a / str(callers), self.b / str(callers)
            own.mkdir()
            for phase in ("create", "stat", "read"):
                self.rows[f"{phase}, callers: {callers} (1/s)"] = measure(own, callers, phase)
            time.sleep(SETTLE_SECONDS)
            for phase in ("stat", "read"):
                measure(other, callers, phase)
                self.rows[f"other mount: second {phase}, callers: {callers} (1/s)"] = measure(other, callers, phase)
            self.rows[f"unlink, callers: {callers} (1/s)"] = measure(own, callers, "unlink")

    def git(self) -> None:
        source = make_repository()
        clone = self.a / "clone"
        with self.timed("git clone of 8,000 files"):
            run("git", "clone", "--quiet", "--no-hardlinks", source, clone)
        # git reads all files that are as new as the index. So the first run has to write a newer index.
        time.sleep(SETTLE_SECONDS)
        check(not run("git", "-C", clone, "status", "--short"), "the clone")
        sync_directory(clone)
        with self.timed("second git status"):
            run("git", "-C", clone, "status")

    def replay(self) -> None:
        report = self.loadgen(self.a, "replay", "--trace=medium", "--clients=4")
        self.rows["replay of a recorded build, 4 clients (s)"] = report["seconds"]

    def linux(self) -> None:
        os.environ.update(BUILD_VARIABLES)
        run("tar", "xf", LINUX_SOURCE, "--strip-components=1", "-C", self.a)
        sync_directory(self.a)
        run("sync", "--file-system", ".")
        with self.timed("make tinyconfig && make -j2"):
            run("make", "-C", self.a, "tinyconfig")
            run("make", "-C", self.a, "-j2")
        self.checksums["vmlinux"] = hashlib.sha256((self.a / "vmlinux").read_bytes()).hexdigest()
