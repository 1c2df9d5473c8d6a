"""Uses a mount, lets its worker stop as for an update, and prints the notes that the worker leaves.

The arguments are the mount point, and the process id of `pando mount`.
"""

import fcntl
import os
import select
import signal
import struct
import sys
from pathlib import Path

DEADLINE = 120
WORD_BYTES = 8
END_WORD = 2


def use_files() -> None:
    """Open and lock files. All descriptors stay open."""
    fcntl.flock(os.open("tree/in-objects", os.O_RDONLY), fcntl.LOCK_SH)
    Path("tree/cached/whole").read_bytes()
    os.mkdir("held", 0o750)
    os.chown("held", 1000, 1001)
    os.utime("held", (1_000_000_000, 1_000_000_000))
    os.stat("held")
    os.open("held", os.O_RDONLY)
    fcntl.lockf(os.open("tree/inline", os.O_WRONLY | os.O_APPEND), fcntl.LOCK_EX, 10, 100)
    in_snapshot = os.open("tree/project/base/.snapshots/v1/large", os.O_RDONLY)
    fcntl.lockf(in_snapshot, fcntl.LOCK_SH, 20, 200)


def print_notes(supervisor: int) -> None:
    """Print the used part of the shared memory. The stopped supervisor starts no worker that would change it."""
    worker = os.pidfd_open(int(Path(f"/proc/{supervisor}/task/{supervisor}/children").read_text()))
    notes = next(path for path in Path(f"/proc/{supervisor}/fd").iterdir() if "pando-notes" in os.readlink(path))
    os.kill(supervisor, signal.SIGSTOP)
    try:
        signal.pidfd_send_signal(worker, signal.SIGTERM)
        assert select.select([worker], [], [], DEADLINE)[0], "the worker has not stopped"
        file = os.open(notes, os.O_RDONLY)
        [end] = struct.unpack("Q", os.pread(file, WORD_BYTES, END_WORD * WORD_BYTES))
        sys.stdout.buffer.write(os.pread(file, end * WORD_BYTES, 0))
    finally:
        os.kill(supervisor, signal.SIGCONT)


os.chdir(sys.argv[1])
use_files()
print_notes(int(sys.argv[2]))
