#!/bin/bash -e
start_cluster; make_base; cat >stamp.py <<'PYTHON'
import mmap, os
grow = {"cut": lambda fd: os.ftruncate(fd, 9), "allocated": lambda fd: os.posix_fallocate(fd, 0, 9),
        "sought": lambda fd: os.pwrite(fd, b"x", 8), "file": lambda fd: None,
        "written": lambda fd: os.write(fd, bytes(9)), "whole pages": lambda fd: os.write(fd, bytes(8192))}
for name, give_size in grow.items():
    fd = os.open(name, os.O_RDWR | os.O_CREAT)
    give_size(fd)
    for writes_again in [False, True]:
        with mmap.mmap(fd, 0) as pages:
            pages[:2] = b"hi"
            os.utime(fd, (1000, 1000))
            if writes_again:
                pages[:1] = b"H"
        assert (os.stat(name).st_mtime == 1000) != writes_again, name
    assert os.pread(fd, 2, 0) == b"Hi"
PYTHON
job -- python3 "$here/stamp.py"
