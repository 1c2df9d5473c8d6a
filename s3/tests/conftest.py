import itertools
import shutil

import pytest

from rig import Bucket, Cluster, run

NUMBERS = itertools.count()


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("cluster"))
    yield cluster
    run("umount", "--lazy", cluster.mount)
    cluster.pando("fsck")
    for name in list(cluster.processes):
        cluster.kill(name)
    shutil.rmtree(cluster.dir / "osd.1")
    assert not [log for log in cluster.dir.glob("*.log") if "panicked" in log.read_text()]


@pytest.fixture(scope="session")
def gateway(cluster):
    return cluster.serve("first")


@pytest.fixture(scope="session")
def second(cluster):
    return cluster.serve("second")


@pytest.fixture
def bucket(cluster, gateway):
    bucket = Bucket(gateway.client(), f"bucket-{next(NUMBERS)}", cluster.mount)
    bucket.create_bucket()
    return bucket
