"""PyTorch's DataLoader. pytest runs this file only if it is named, because PyTorch is large."""

import random
import re
import socket
from contextlib import ExitStack

import pytest
import torch
from conftest import DEADLINE, PANDO, ROOT, Cluster, running, wait_until

import pandofs

FILES = 2000


@pytest.fixture
def daemons(tmp_path):
    """A cluster of separate processes, and its two ranks."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        mons = f"127.0.0.1:{free.getsockname()[1]}"
    mon = [PANDO, "daemon", "mon", "--id", "1", "--data-dir", tmp_path / "mon", "--listen", mons]
    with running([*mon, "--bootstrap", "--replicas", "1", "--expected-osds", "1"]) as bootstrap:
        assert bootstrap.wait(DEADLINE) == 0
    with ExitStack() as stack:

        def start(kind, *flags):
            return stack.enter_context(
                running([PANDO, "daemon", kind, "--mons", mons, "--listen", "127.0.0.1", *flags])
            )

        cluster = Cluster(stack.enter_context(running(mon)), mons)
        start("osd", "--data-dir", tmp_path / "osd")
        yield cluster, [start("mds", "--rank", str(rank)) for rank in range(2)]


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_workers_read_each_file_once_through_a_failover(daemons, method):
    cluster, ranks = daemons
    fs = pandofs.PandoFileSystem(cluster.mons, timeout=DEADLINE)
    contents = [random.Random(number).randbytes(100_000 if number % 50 == 0 else 4096) for number in range(FILES)]
    fs.pipe({f"/set/{number:04}": content for number, content in enumerate(contents)})
    dataset = pandofs.Dataset("/set", fs=fs)
    assert dataset[0] == contents[0]
    wait_until(lambda: cluster.pando("status")[0]["ranks_up"] == 2)
    loader = torch.utils.data.DataLoader(
        dataset, batch_size=32, shuffle=True, num_workers=2, multiprocessing_context=method, timeout=DEADLINE
    )
    for epoch in range(2):
        read = []
        for number, batch in enumerate(loader):
            if (epoch, number) == (1, 5):
                ranks[cluster.pando("subtree", "ls")[0]["owner"]].kill()
            read += batch
        assert sorted(read) == sorted(contents)
    assert cluster.pando("status")[0]["ranks_up"] == 1


def test_the_manual_works_with_torch(own_cluster):
    blocks = re.findall(r"```python\n(.*?)```", (ROOT / "docs/python.md").read_text(), re.DOTALL)
    start = "import multiprocessing; multiprocessing.set_start_method('fork')"
    assert "/sets/a.txt tensor(11)" in own_cluster.run_python("\n".join([start, *blocks]))
