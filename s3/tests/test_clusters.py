"""Further clusters: one that is full, and one that stores its pools in a gateway."""

import json
import os
import re

from rig import MIB, PANDO, Gateway, run, wait_for

UP = ["up", "--osds=1", "--mon-port=0", "--http=off"]


def test_a_full_cluster_refuses_puts_and_still_reads_and_deletes(cluster, tmp_path):
    run("mount", "-t", "tmpfs", "-o", "size=192m", "disk", tmp_path)
    cluster.start("full", PANDO, *UP, "--data", tmp_path, "--s3=127.0.0.1:0")
    wait_for(lambda: re.search(r"AWS_SECRET.*\n", (cluster.dir / "full.out").read_text()))
    printed = dict(re.findall(r"AWS_(\w+)=(\S+)", (cluster.dir / "full.out").read_text()))
    key = {"access_key": printed["ACCESS_KEY_ID"], "secret_key": printed["SECRET_ACCESS_KEY"]}
    gateway = Gateway({"url": printed["ENDPOINT_URL"], "metrics": None}, key, None)
    gateway.client().create_bucket(Bucket="full")
    data, paths = os.urandom(5 * MIB), []
    while (answer := gateway.call("PUT", path := f"/full/{len(paths)}", data)) == b"":
        paths.append(path)
    assert answer == "StorageFull" and paths and gateway.call("GET", path) == "NoSuchKey"
    for path in paths:
        assert (gateway.call("GET", path) == data, gateway.call("DELETE", path)) == (True, b"")
    wait_for(lambda: gateway.call("PUT", "/full/again", data) == b"", pause=1)
    cluster.kill("full")
    run("umount", "--lazy", tmp_path)


def test_a_cluster_with_its_pools_in_a_gateway_survives_a_kill(cluster, gateway, bucket, tmp_path):
    variables = {
        "AWS_ENDPOINT": gateway.url,
        "AWS_ACCESS_KEY_ID": cluster.key["access_key"],
        "AWS_SECRET_ACCESS_KEY": cluster.key["secret_key"],
    }
    stores = [f"--{pool}-store=s3://{bucket.name}/inner" for pool in ["metadata", "data"]]
    tree = tmp_path / "tree"
    tree.mkdir()
    for size in [0, 100, 100_000, 5 * MIB]:
        (tree / str(size)).write_bytes(os.urandom(size))
    for command in [("put", "-r", tree, "/tree"), ("get", "-r", "/tree", tmp_path / "copy")]:
        cluster.start("inner", PANDO, "--json", *UP, "--data", tmp_path / "data", *stores, env=os.environ | variables)
        mon = json.loads(wait_for((cluster.dir / "inner.out").read_text))["mons"][0]
        run(PANDO, "--timeout=100s", "--mons", mon, *command)
        cluster.kill("inner")
    run("diff", "-r", tree, tmp_path / "copy")
    assert sum(file.stat().st_size for file in bucket.dir.rglob("*")) > 5 * MIB
