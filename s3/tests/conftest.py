import itertools

import pytest

from rig import Bucket, Cluster

NUMBERS = itertools.count()


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("cluster"))
    yield cluster
    cluster.end()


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
