"""Random calls on pandofs, and on fsspec's local and memory file systems.

Each case begins with the same random tree on all three. An outcome is the result or the class of the error, with the
trees afterwards. That of pandofs has to equal one of the other two. A tree with symlinks is compared only with the local
one. docs/python.md lists the differences that `is_known_difference` allows. $PROPTEST_RNG_SEED chooses other cases.
"""

import os
import random
import shutil
from glob import has_magic

import pytest
from fsspec.implementations.local import LocalFileSystem
from fsspec.implementations.memory import MemoryFileSystem

SEED = int(os.environ.get("PROPTEST_RNG_SEED", "0"))
CASES = int(os.environ.get("PANDOFS_CASES", "400"))
NAMES = ["a", "b", "a.txt", ".hidden", "ü b", "50%#", "[a]", "x*"]
TAKE_PATTERNS = ("cat", "rm", "mv", "get", "put", "copy", "expand_path")
PATTERNS = ["*", "**", "*.txt", "?", "[ab]", "*/a", "**/a"]


def random_tree(choose, has_links):
    """Return the entries by path: bytes for a file, `None` for a directory, and a string for a symlink."""
    tree = {}
    for _ in range(choose.randrange(2, 9)):
        parent = choose.choice(["", *(path for path, entry in tree.items() if entry is None)])
        entries = [None, None, b"", choose.randbytes(5), choose.randbytes(5)]
        if has_links:
            entries += [choose.choice(NAMES[:3]), "nowhere"]
        tree.setdefault(f"{parent}/{choose.choice(NAMES)}", choose.choice(entries))
    return tree


def random_path(choose, tree, takes_patterns=False):
    known = choose.choice(list(tree))
    beside = os.path.dirname(known).rstrip("/")
    paths = [known, known, known, f"{known}/{choose.choice(NAMES)}", f"{beside}/{choose.choice(NAMES)}"]
    if takes_patterns:
        paths += [f"{beside}/{choose.choice(PATTERNS)}"] * 2
    return choose.choice(paths) + choose.choice(["", "", "", "/"])


def random_call(choose, tree):
    """Return a method, its paths with their sides, and its options."""
    path, pattern, target = (random_path(choose, tree, takes) for takes in (False, True, False))
    recursive = {"recursive": choose.random() < 0.7}
    depth = {"maxdepth": choose.choice([None, None, 1, 2])}
    return choose.choice(
        [
            *((name, [("own", path)], {}) for name in ("exists", "isdir", "isfile", "info", "cat_file", "read_bytes")),
            *((name, [("own", path)], {}) for name in ("mkdir", "rmdir", "rm_file", "touch", "walk")),
            ("ls", [("own", path)], {"detail": False}),
            ("find", [("own", path)], depth | {"withdirs": choose.random() < 0.5}),
            ("du", [("own", path)], depth),
            ("makedirs", [("own", path)], {"exist_ok": choose.random() < 0.5}),
            ("pipe_file", [("own", path)], {"value": b"new", "mode": choose.choice(["overwrite", "create"])}),
            ("glob", [("own", pattern)], depth),
            ("expand_path", [("own", pattern)], recursive | depth),
            ("cat", [("own", pattern)], {}),
            ("rm", [("own", pattern)], recursive),
            ("mv", [("own", pattern), ("own", target)], {"recursive": True}),
            *[("copy", [("own", pattern), ("own", target)], recursive | depth)] * 2,
            *[("get", [("own", pattern), ("disk", target)], recursive | depth)] * 2,
            *[("put", [("disk", pattern), ("own", target)], recursive | depth)] * 2,
        ]
    )


def build(fs, top, tree):
    fs.makedirs(top)
    for path, entry in tree.items():
        if entry is None:
            fs.mkdir(top + path)
        elif isinstance(entry, bytes):
            fs.pipe_file(top + path, entry)
        elif isinstance(fs, LocalFileSystem):
            os.symlink(entry, top + path)
        else:
            fs.symlink(entry, top + path)


def read_tree(fs, top, below=""):
    tree = {}
    for info in fs.ls(top + below, detail=True) if fs.exists(top) else []:
        path = info["name"].removeprefix(top).rstrip("/")
        if info.get("islink"):
            tree[path] = "link"
        elif info["type"] == "directory":
            tree |= {path: None} | read_tree(fs, top, path)
        else:
            tree[path] = fs.cat_file(top + path)
    return tree


def normalized(result, name, top):
    if name == "info":
        return result["name"].removeprefix(top), result["type"], result["size"] if result["type"] == "file" else 0
    if name == "walk":
        return sorted((path.removeprefix(top), sorted(dirs), sorted(files)) for path, dirs, files in result)
    if isinstance(result, dict):
        return {path.removeprefix(top): value for path, value in result.items()}
    if isinstance(result, list):
        return sorted(path.removeprefix(top).rstrip("/") for path in result)
    return None if name in ("mv", "pipe_file") else result


def outcome(fs, top, disk, tree, call):
    name, paths, options = call
    local = LocalFileSystem()
    build(fs, top, tree)
    build(local, disk, tree)
    try:
        arguments = [(top if side == "own" else disk) + path for side, path in paths]
        result = normalized(getattr(fs, name)(*arguments, **options), name, top)
    except (OSError, ValueError, RecursionError) as error:
        result = type(error)
    trees = read_tree(fs, top), read_tree(local, disk)
    shutil.rmtree(disk)
    return result, trees


def is_odd_name(tree, call):
    name, paths, _ = call
    source = paths[0][1].rstrip("/")
    return name in TAKE_PATTERNS and has_magic(source) and source in tree


def with_plain_names(value):
    """Replace the names that look like patterns by names that sort in the same places."""
    if isinstance(value, dict):
        return dict(with_plain_names(list(value.items())))
    if isinstance(value, (list, tuple)):
        return type(value)(map(with_plain_names, value))
    return value.replace("[a]", "^a^").replace("x*", "x+") if isinstance(value, str) else value


def is_known_difference(tree, call, own, others):
    name, paths, _ = call
    source = paths[0][1].rstrip("/")
    links = {path for path, entry in tree.items() if isinstance(entry, str)}
    has_links_below = any(is_below(link, source) for link in links)
    is_transfer = name in ("get", "put", "copy")
    result, trees = others[0]
    if name in TAKE_PATTERNS and has_magic(source):
        # The local `rm` and `mv` take no pattern at all.
        is_local_only = len(others) == 1 and name in ("rm", "mv")
        # A call on several files goes on after a failure, because they are under way together.
        if is_local_only or all(isinstance(it, type) for it in (own[0], result)):
            return True
    if is_transfer and paths[0][1].endswith("/") and (isinstance(tree.get(source), bytes) or source in links):
        # A slash behind the name of a file means nothing. fsspec then overlooks that the target is a directory.
        return True
    if is_transfer and has_links_below:
        # Copies of trees keep the symlinks that lead to no file.
        return all(files(theirs).items() <= files(ours).items() for theirs, ours in zip(trees, own[1]))
    if name in ("ls", "find", "du", "walk", "expand_path", "pipe_file") and source in links:
        # These calls see a symlink itself if it leads nowhere.
        return own[1] == trees or own[0] is FileExistsError
    if name == "du" and has_links_below:
        return result is FileNotFoundError
    if result in (shutil.Error, shutil.SameFileError):
        # `mv` replaces a file in its target directory, and a call onto its own source changes nothing.
        return True
    # Below a file, fsspec fails in its creation of the parent, with EEXIST.
    is_blocked = own[0] in (NotADirectoryError, FileNotFoundError) and result in (FileExistsError, NotADirectoryError)
    return is_blocked and own[1] == trees


def is_below(path, source):
    return has_magic(source) or path.startswith(f"{source}/")


def files(tree):
    return {path: entry for path, entry in tree.items() if isinstance(entry, bytes)}


@pytest.mark.parametrize("has_links", [False, True])
def test_calls_mean_what_they_mean_in_fsspec(fs, top, tmp_path, has_links):
    differences = []
    for case in range(CASES):
        choose = random.Random(f"{SEED} {has_links} {case}")
        tree = random_tree(choose, has_links)
        call = random_call(choose, tree)
        own = outcome(fs, f"{top}/{case}", f"{tmp_path}/disk", tree, call)
        others = [outcome(LocalFileSystem(auto_mkdir=True), f"{tmp_path}/{case}", f"{tmp_path}/disk", tree, call)]
        if not has_links:
            others.append(outcome(MemoryFileSystem(), f"{top}/{case}", f"{tmp_path}/disk", tree, call))
            MemoryFileSystem.store.clear()
            MemoryFileSystem.pseudo_dirs[:] = [""]
        if is_odd_name(tree, call):
            # pandofs takes an existing name for no pattern. So it has to treat it as it treats a plain name.
            plain = outcome(fs, f"{top}/{case}p", f"{tmp_path}/disk", with_plain_names(tree), with_plain_names(call))
            own, others = with_plain_names(own), [plain]
        if own not in others and (is_odd_name(tree, call) or not is_known_difference(tree, call, own, others)):
            differences.append(f"case {case}: {call} on {tree}\n  pandofs: {summary(tree, own)}")
            differences[-1] += "".join(f"\n  fsspec:  {summary(tree, other)}" for other in others)
    assert not differences, f"PROPTEST_RNG_SEED={SEED}\n" + "\n".join(differences)


def summary(tree, found):
    """Return the result, and the entries that have come and gone."""
    result, trees = found
    before = {path: "link" if isinstance(entry, str) else entry for path, entry in tree.items()}
    changes = [(dict(after.items() - before.items()), sorted(before.keys() - after.keys())) for after in trees]
    return result, [change for change in changes if any(change)]
