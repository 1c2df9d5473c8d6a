"""The lines of docs/s3.md as they are printed, and the requests that a rank gets."""

import json
import os
import re
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import urlopen

import pytest

from rig import MIB, PANDO, TIMEOUT, Bucket, Gateway, run, total, wait_for

BLOCKS = re.findall(r"```sh\n(.*?)```", (Path(__file__).parents[2] / "docs/s3.md").read_text(), re.DOTALL)


@pytest.fixture(scope="module")
def shell(tmp_path_factory):
    """Runs the first lines of the manual. Returns a function that runs more lines after them."""
    home = tmp_path_factory.mktemp("manual")
    (home / "pando").symlink_to(PANDO)
    variables = os.environ | {"HOME": str(home), "PATH": f"{home}:{os.environ['PATH']}", "RESTIC_PASSWORD": "test"}

    def shell(lines):
        return run("bash", "-ec", lines, cwd=home, env=variables)

    assert shell(f"exec 2>errors\n{BLOCKS[0]}echo $! >pid") == "hello"
    variables |= re.findall(r"(AWS_\w+)=(\S+)", (home / "up.log").read_text())
    yield shell
    os.kill(int((home / "pid").read_text()), signal.SIGTERM)


def test_each_client_works_also_on_its_second_run(shell):
    shell(f"mkdir -p data/a; head -c {9 * MIB} /dev/urandom >data/big; echo 'int a;' | tee data/a.c 'data/a/ü +%.txt'")
    for _ in range(2):
        shell(BLOCKS[-1])
        wait_for(lambda: shell("pando find /buckets/cache/sccache -type f -size +100c"))
    assert re.search(r"Cache hits +1\n", shell("sccache --stop-server"))
    shell(
        "pando cat /buckets/cache/boto3/big | cmp data/big; pando get -r /buckets/cache/rclone copy; diff -r data copy"
    )
    assert "nothing to transfer" in shell(BLOCKS[-1].splitlines()[1] + " -v --checksum 2>&1")
    restic = 'restic -r "s3:$AWS_ENDPOINT_URL/cache/restic"'
    shell(f"{restic} forget --keep-last 1 --prune; {restic} restore latest --target back; diff -r data back/data")
    read = 'import pyarrow.parquet as pq; print(pq.read_table("s3://cache/t?region=any").to_pydict())'
    assert shell(f"python3 -c '{read}'") == "{'n': [1]}\n"


def test_a_small_object_takes_one_request_and_a_page_at_most_three(shell):
    url, access, secret = shell("echo $AWS_ENDPOINT_URL $AWS_ACCESS_KEY_ID $AWS_SECRET_ACCESS_KEY").split()
    gateway = Gateway({"url": url, "metrics": None}, {"access_key": access, "secret_key": secret}, None)
    bucket = Bucket(gateway.client(), "cache", Path())
    list(ThreadPoolExecutor(8).map(lambda number: gateway.call("PUT", f"/cache/d/a-b.{number:04}.c"), range(2100)))
    targets = [it["targets"][0] for it in json.load(urlopen("http://127.0.0.1:7180/targets", timeout=TIMEOUT))]

    def requests():
        pages = (urlopen(f"http://{target}/metrics", timeout=TIMEOUT).read().decode() for target in targets)
        return total("".join(pages), "pando_mds_request_duration_seconds_count")

    for most, call in [
        (1, lambda: bucket.put("d/new", bytes(4096), Metadata={"a": "b"})),
        (1, lambda: bucket.put("d/new", bytes(4096))),
        (1, lambda: bucket.put("d/x/y/z/new")),
        (1, lambda: bucket.delete_object(Key="d/x/y/z/new")),
        (1, lambda: bucket.get("d/new")),
        (1, lambda: bucket.etag("d/new")),
        (3, lambda: bucket.list_objects_v2(Prefix="d/")),
        (3, lambda: bucket.list_objects_v2(Prefix="d/", StartAfter="d/a-b.1000.c")),
    ]:
        before = requests()
        call()
        assert 1 <= requests() - before <= most
