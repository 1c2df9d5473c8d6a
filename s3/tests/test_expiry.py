"""Lifecycle rules, and buckets that clean themselves (R164)."""

import json
import os

import pytest

from rig import MIB, refused, run, wait_for


def rule(prefix="", **fields):
    return {"ID": f"for {prefix}.", "Status": "Enabled", "Filter": {"Prefix": prefix}, "Expiration": {"Days": 3}} | fields


def set_rules(bucket, *rules):
    bucket.put_bucket_lifecycle_configuration(LifecycleConfiguration={"Rules": list(rules)})


def stored(cluster, bucket):
    return json.loads(cluster.pando("--json", "expiry", "ls", bucket.path))


def test_the_lifecycle_calls_and_the_command_share_one_rule(cluster, second, bucket):
    with refused("NoSuchLifecycleConfiguration"):
        bucket.get_bucket_lifecycle_configuration()
    cluster.pando("expiry", "set", bucket.path, "--age=36h", "--size=1G")
    assert [it["Expiration"] for it in bucket.get_bucket_lifecycle_configuration()["Rules"]] == [{"Days": 2}]
    rules = [rule("logs/"), rule("tmp", Status="Disabled", AbortIncompleteMultipartUpload={"DaysAfterInitiation": 1})]
    set_rules(bucket, *rules)
    assert bucket.through(second.client()).get_bucket_lifecycle_configuration()["Rules"] == rules
    assert [it["file_seconds"] for it in stored(cluster, bucket)["ages"]] == [3 * 86_400] * 2
    bucket.delete_bucket_lifecycle()
    assert (stored(cluster, bucket)["ages"], stored(cluster, bucket)["max_bytes"]) == ([], 1 << 30)


@pytest.mark.parametrize(
    "scope", [{"Filter": {}}, {"Filter": {"Prefix": ""}}, {"Prefix": "logs/"}, {"Filter": {"And": {"Prefix": "logs/"}}}]
)
def test_a_rule_comes_back_in_its_form(bucket, scope):
    sent = {"ID": "old", "Status": "Enabled", "Expiration": {"Days": 3}} | scope
    set_rules(bucket, sent)
    assert bucket.get_bucket_lifecycle_configuration()["Rules"] == [sent]


@pytest.mark.parametrize("prefix", [" ", " a ", "\n", "/", "a//", "../", "&<", "\U0001f600"])
def test_no_prefix_is_widened(cluster, bucket, prefix):
    set_rules(bucket, rule(prefix, ID="odd"))
    assert [it["prefix"] for it in stored(cluster, bucket)["ages"]] == [prefix]


@pytest.mark.parametrize(
    "fields",
    [
        {"Filter": {"Tag": {"Key": "a", "Value": "b"}}},
        {"Filter": {"And": {"Prefix": "a", "Tags": [{"Key": "a", "Value": "b"}]}}},
        {"Filter": {"ObjectSizeGreaterThan": 0}},
        {"Filter": {"And": {"Prefix": "a", "ObjectSizeLessThan": 9}}},
        {"Expiration": {"Date": "2020-01-01T00:00:00Z"}},
        {"Transitions": [{"Days": 1, "StorageClass": "GLACIER"}]},
        {"NoncurrentVersionExpiration": {"NoncurrentDays": 1}},
    ],
)
def test_what_pando_lacks_is_refused_and_the_old_rules_stay(bucket, fields):
    set_rules(bucket, rule("old/"))
    with refused("NotImplemented"):
        set_rules(bucket, rule("a"), rule("b", **fields))
    assert bucket.get_bucket_lifecycle_configuration()["Rules"] == [rule("old/")]


@pytest.mark.parametrize(
    "inner",
    [
        b"<Filter><Suffix>.log</Suffix></Filter>",
        b"<Filter>logs/</Filter>",
        b"<Filter><Prefix/>logs/</Filter>",
        b"<Filter><Prefix>a</Prefix></Filter><Filter></Filter>",
        b"<Filtre><Prefix>a</Prefix></Filtre>",
    ],
)
def test_an_unknown_filter_is_refused(gateway, bucket, inner):
    body = b"<Rule><Status>Enabled</Status>%s<Expiration><Days>1</Days></Expiration></Rule>" % inner
    body = b"<LifecycleConfiguration>%s</LifecycleConfiguration>" % body
    assert gateway.call("PUT", f"/{bucket.name}?lifecycle", body) == "MalformedXML"


@pytest.mark.parametrize("days", [b"1,000", b"1e3", b"1y", b"1 000", b"1.5", b"1<!-- -->0", b"&#49;x"])
def test_days_are_a_plain_number(gateway, bucket, days):
    body = b"<Rule><Status>Enabled</Status><Filter/><Expiration><Days>%s</Days></Expiration></Rule>" % days
    body = b"<LifecycleConfiguration>%s</LifecycleConfiguration>" % body
    assert gateway.call("PUT", f"/{bucket.name}?lifecycle", body) == "MalformedXML"


def test_no_deletion_of_rules_hands_objects_to_the_rule_above(cluster, bucket):
    set_rules(bucket, rule())
    # The rule above is too wide for any other test's objects.
    (bucket.dir / "sparse").touch()
    os.truncate(bucket.dir / "sparse", 2 << 40)
    cluster.pando("expiry", "set", os.path.dirname(bucket.path), "--size=1T")
    with refused("InvalidRequest"):
        bucket.delete_bucket_lifecycle()
    bucket.delete_object(Key="sparse")
    bucket.delete_bucket_lifecycle()
    cluster.pando("expiry", "rm", os.path.dirname(bucket.path))


def test_the_private_directories_of_jobs_are_in_no_listing(bucket):
    for name in [".pando-prefetch-7", ".pando-jobs-7"]:
        (bucket.dir / name).mkdir(0o700)
        (bucket.dir / name / "file").touch()
    assert bucket.listed() == []


def test_only_the_owner_sets_a_rule_and_a_new_bucket_has_none(cluster, gateway, bucket):
    bucket.dir.chmod(0o777)
    for name, right, user in [("guest", "--rw", "7:7"), ("looker", "--ro", "0:0")]:
        with refused("AccessDenied"):
            set_rules(bucket.through(gateway.client(cluster.add_ready_key(gateway, name, right, user=user))), rule())
    set_rules(bucket, rule())
    bucket.delete_bucket()
    bucket.create_bucket()
    with refused("NoSuchLifecycleConfiguration"):
        bucket.get_bucket_lifecycle_configuration()


def test_objects_and_files_expire_into_the_trash_and_stay_in_snapshots(cluster, bucket):
    cluster.pando("trash", "on", bucket.path)
    bucket.put("a/b/object", b"object")
    (bucket.dir / "file").write_bytes(bytes(MIB))
    cluster.pando("snapshot", "create", bucket.path, "before")
    cluster.pando("expiry", "set", bucket.path, "--age=1s")
    wait_for(lambda: not os.listdir(bucket.dir))
    assert bucket.get(".snapshots/before/a/b/object") == b"object"
    cluster.pando("expiry", "set", bucket.path, "--age=1d")
    cluster.pando("trash", "restore", "--since=1h", bucket.path)
    assert bucket.listed() == ["a/b/object", "file"]


def test_a_file_stays_while_a_mount_has_it_open(cluster, bucket):
    cluster.pando("expiry", "set", bucket.path, "--age=1s")
    with open(bucket.dir / "log", "wb", buffering=0) as log:
        log.write(b"a")
        for _ in range(2):
            bucket.put("younger")
            wait_for(lambda: "younger" not in bucket.listed())
        log.write(b"b")
        assert bucket.get("log") == b"ab"
    wait_for(lambda: not bucket.listed())


def test_a_dry_run_names_the_oldest_files_whatever_their_mtime_and_deletes_none(cluster, bucket):
    for key in ["c", "a/x", "b"]:
        bucket.put(key, bytes(MIB))
    os.utime(bucket.dir / "b", (0, 0))
    lines = cluster.pando("--json", "expiry", "set", bucket.path, "--size=1500K", "--age=1d", "-n").splitlines()
    assert [json.loads(it)["path"].removeprefix(bucket.path) for it in lines] == ["/c", "/a/x", ""]
    assert bucket.listed() == ["a/x", "b", "c"] and bucket.path not in cluster.pando("expiry", "ls").split()
    cluster.pando("expiry", "set", bucket.path, "--size=1500K")
    wait_for(lambda: os.listdir(bucket.dir) == ["b"])


def test_a_rule_follows_no_link_and_ends_with_the_credential_of_its_author(cluster, gateway, bucket):
    bucket.put("cache/old")
    bucket.put("outside/f")
    (bucket.dir / "cache/link").symlink_to("../outside")
    (bucket.dir / "cache/hard").hardlink_to(bucket.dir / "outside/f")
    cluster.pando("user", "add", "author", "--dir=.", "--rw")
    cluster.pando("expiry", "set", f"{bucket.path}/cache", "--age=1s", credential="author.pem")
    wait_for(lambda: not {"old", "link"} & set(os.listdir(bucket.dir / "cache")))
    assert bucket.listed(Prefix="outside/") == ["outside/f"]
    assert f"{bucket.path}/cache" in cluster.pando("config", "export")
    cluster.pando("user", "revoke", "author")
    assert json.loads(cluster.pando("--json", "expiry", "ls", f"{bucket.path}/cache"))["obstacle"]
    cluster.pando("expiry", "rm", f"{bucket.path}/cache")


def test_sccache_runs_50_builds_in_a_bucket_that_holds_five(cluster, gateway, bucket, tmp_path):
    files, size = 4, 256 * 1024
    cluster.pando("quota", "set", bucket.path, f"--bytes={5 * files * size + 100_000}")
    cluster.pando("expiry", "set", bucket.path, f"--size={2 * files * size}B")
    variables = os.environ | {"HOME": str(tmp_path), "SCCACHE_BUCKET": bucket.name, "SCCACHE_REGION": "auto"}
    variables |= {"SCCACHE_ENDPOINT": gateway.url, "SCCACHE_SERVER_PORT": "4227"}
    variables |= {"AWS_ACCESS_KEY_ID": cluster.key["access_key"], "AWS_SECRET_ACCESS_KEY": cluster.key["secret_key"]}

    def sccache(*words):
        return run("sccache", *words, cwd=tmp_path, env=variables)

    def stats():
        return json.loads(sccache("--show-stats", "--stats-format=json"))["stats"]

    def has_room_for_a_build():
        return sum(it["Size"] for it in bucket.list_objects_v2().get("Contents", [])) < 3 * files * size

    for build in range(50):
        for file in range(files):
            (tmp_path / "blob").write_bytes(os.urandom(size))
            (tmp_path / "a.c").write_text(f'int n{build}_{file}; __asm__(".incbin \\"blob\\"");')
            sccache("cc", "-c", "a.c")
        # A test may not depend on the speed of the machine.
        wait_for(has_room_for_a_build)
    wait_for(lambda: stats()["cache_writes"] + stats()["cache_write_errors"] == 50 * files)
    assert stats()["cache_write_errors"] == 0
    sccache("--stop-server")
