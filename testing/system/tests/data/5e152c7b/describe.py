"""Prints the lines of `describe_tree` in old_directory/tree.rs for each argument, but asks the program `pando`."""

import json
import subprocess
import sys
from typing import Any


def pando(*arguments: str) -> bytes:
    return subprocess.run(["pando", *arguments], check=True, stdout=subprocess.PIPE).stdout


def objects(*arguments: str) -> list[Any]:
    return [json.loads(line) for line in pando("--json", *arguments).splitlines()]


def fnv1a(data: bytes) -> int:
    value = 0xCBF29CE484222325
    for byte in data:
        value = (value ^ byte) * 0x100000001B3 % 2**64
    return value


def describe(root: str) -> None:
    paths = [root]
    for path in paths:
        [found] = objects("stat", path)
        kind = found["kind"].capitalize()
        if kind == "Directory":
            names = sorted(f"{path}/{entry['name']}" for entry in objects("ls", path))
            paths.extend(names)
            content = f"{len(names)} entries"
        elif kind == "Symlink":
            content = found["target"]
        else:
            content = f"{fnv1a(pando('cat', path)):016x}"
        for xattr in objects("xattr", "list", path) if kind != "Symlink" else []:
            value = pando("xattr", "get", "--raw", path, xattr["name"])
            content += f" {xattr['name']}={repr(value)[2:-1]}"
        times = "/".join(str(found[f"{time}_ns"]) for time in ["atime", "mtime", "ctime", "birth_time"])
        print(
            f"{path} {kind} ino={found['ino']} mode={found['mode']:o} owner={found['uid']}:{found['gid']}",
            f"links={found['nlink']} size={found['size']} times={times} content={content}",
        )


for argument in sys.argv[1:]:
    describe(argument)
