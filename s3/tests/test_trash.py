"""Restores of deleted objects."""

import json
import os
import re
import shlex

import pytest

from rig import refused, run, wait_for


@pytest.fixture(autouse=True)
def trash(cluster, bucket):
    cluster.pando("trash", "on", bucket.path)


@pytest.fixture
def bucket(bucket):
    """A bucket that other users can enter."""
    bucket.dir.chmod(0o755)
    return bucket


def put_and_delete(bucket, *keys):
    for key in keys:
        bucket.put(key)
        bucket.delete_object(Key=key)


def delete_private_directory(bucket, key, uid=7, kind="key"):
    """Makes and deletes the directory `d` with one key."""
    if kind != "plain":
        bucket.put("d/")
    bucket.put(key)
    os.chown(bucket.dir / "d", uid, uid)
    (bucket.dir / "d").chmod(0o750)
    for deleted in sorted(["d/", key], reverse=kind != "key that goes first"):
        bucket.delete_object(Key=deleted)


def make_team(cluster, bucket, tmp_path, acl):
    cluster.pando("setting", "set", "acl", "on")
    (tmp_path / "team").mkdir(exist_ok=True)
    run("setfacl", "-m", acl, tmp_path / "team")
    cluster.pando("put", "-rp", tmp_path / "team", bucket.path)


def member_of(cluster, gateway, bucket, uid):
    key = cluster.add_key(f"{bucket.name}-{uid}", "--rw", user=f"{uid}:{uid},100")
    wait_for(lambda: gateway.call("HEAD", f"/{bucket.name}", key=key) == b"")
    return bucket.through(gateway.client(key))


def restore_each_version(cluster, bucket, restored=""):
    """Restores a path, and runs the commands that this prints. Returns the directories that these have made."""
    printed = cluster.pando("trash", "restore", "--uncertain", bucket.path + restored)
    commands = [shlex.split(it) for it in re.findall(r"pando (trash restore \S+ --ino[^#]*)", printed)]
    for words in commands:
        cluster.pando(*words, "--uncertain")
    return [bucket.dir / os.path.relpath(words[-1], bucket.path) for words in commands]


def permissions(path):
    return path.stat().st_uid, path.stat().st_mode & 0o777


@pytest.mark.parametrize("restored", ["", "/d"])
def test_a_restore_undoes_the_deletes_of_all_gateways_and_nothing_else(cluster, second, bucket, restored):
    other = bucket.through(second.client())
    contents = {"d/a/f": b"new", "d/b": b"b", "d/empty/": b"", "d/last": b"last"}
    bucket.put("d/a/f", b"old")
    for key, body in contents.items():
        bucket.put(key, body)
    for door, key in zip([other, bucket] * 2, contents):
        door.delete_object(Key=key)
    # The work in the bucket goes on: an overwrite, and an upload whose part the gateway removes.
    bucket.put("busy")
    upload = {"Key": "busy", "UploadId": bucket.create_multipart_upload(Key="busy")["UploadId"]}
    part = {"PartNumber": 1, "ETag": bucket.upload_part(PartNumber=1, Body=b"busy", **upload)["ETag"]}
    bucket.complete_multipart_upload(MultipartUpload={"Parts": [part]}, **upload)

    cluster.pando("trash", "restore", "--uncertain", bucket.path + restored)
    assert {key: bucket.get(key) for key in bucket.listed()} == contents | {"busy": b"busy"}
    # The directories go with their keys again.
    bucket.delete_objects(Delete={"Objects": [{"Key": key} for key in contents]})
    assert os.listdir(bucket.dir) == ["busy"]


@pytest.mark.parametrize("is_alive", [False, True])
@pytest.mark.parametrize("words", ["", "/d", "/d --since=1h", "/d --to={}/copy"])
def test_a_restore_finds_the_keys_of_a_prefix_that_has_come_and_gone(cluster, bucket, words, is_alive):
    steps = [("d/a/f", b"old"), ("d/a/g", b"g"), ("d/a/f", b"new"), ("d/lock", b"")]
    for number, (key, body) in enumerate(steps):
        if is_alive and number == len(steps) - 1:
            bucket.put("d/kept")
        bucket.put(key, body)
        bucket.delete_object(Key=key)
    cluster.pando("trash", "restore", "--uncertain", "--merge", *(bucket.path + words.format(bucket.path)).split())
    top = "copy" if "--to" in words else "d"
    restored = {key.replace(top, "d", 1): bucket.get(key) for key in bucket.listed(Prefix=top) if key != "d/kept"}
    assert restored == dict(steps)


def test_a_restore_gives_each_path_its_last_kind(cluster, bucket):
    put_and_delete(bucket, "a/x", "a", "b", "b/x", "d/a/x", "d/a", *["d/lock"] * 30)
    cluster.pando("quota", "set", bucket.path, "--files=15")
    # These are the prefixes `a/` and `d/a/`, and the object `b`.
    assert json.loads(cluster.pando("--json", "trash", "restore", "--uncertain", bucket.path))["separate"] == 3
    assert bucket.listed() == ["a", "b/x", "d/a", "d/lock"]


def test_a_restore_brings_no_ended_upload_back(cluster, bucket):
    bucket.put("f")
    bucket.delete_object(Key="f")
    # The directory of the uploads goes after the first one, and stays after the second.
    for open_uploads in [[], ["open"]]:
        for key in open_uploads:
            bucket.create_multipart_upload(Key=key)
        bucket.abort_multipart_upload(Key="g", UploadId=bucket.create_multipart_upload(Key="g")["UploadId"])
        cluster.pando("trash", "restore", "--since=1h", "--merge", bucket.path)
        assert [it["Key"] for it in bucket.list_multipart_uploads().get("Uploads", [])] == open_uploads
    assert bucket.listed() == ["f"] and ".pando-s3" not in cluster.pando("trash", "ls", bucket.path)


@pytest.mark.parametrize("kind", ["plain", "key", "key that goes first"])
@pytest.mark.parametrize("restored", ["", "/d"])
def test_a_private_directory_joins_no_later_prefix_and_comes_back_by_its_command(cluster, bucket, restored, kind):
    delete_private_directory(bucket, "d/secret", kind=kind)
    put_and_delete(bucket, "d/lock")
    bucket.put_object(Key="d/", ContentType="text/last")
    bucket.delete_object(Key="d/")
    copies = restore_each_version(cluster, bucket, restored)
    assert bucket.head_object(Key="d/")["ContentType"] == "text/last"
    assert (os.listdir(bucket.dir / "d"), permissions(bucket.dir / "d")) == (["lock"], (0, 0o755))
    assert [(os.listdir(it), permissions(it)) for it in copies] == [(["secret"], (7, 0o750))]


def test_the_private_directories_of_two_users_stay_apart(cluster, bucket):
    delete_private_directory(bucket, "d/first", uid=7)
    delete_private_directory(bucket, "d/second", uid=8)
    found = [(os.listdir(it), permissions(it)) for it in [*restore_each_version(cluster, bucket), bucket.dir / "d"]]
    assert found == [(["first"], (7, 0o750)), (["second"], (8, 0o750))]


@pytest.mark.parametrize("kind", ["prefix", "living", "key"])
@pytest.mark.parametrize("prefix", ["team/d/", "team/d/e/"])
def test_the_prefixes_of_one_member_come_back_for_the_team(cluster, gateway, bucket, tmp_path, kind, prefix):
    make_team(cluster, bucket, tmp_path, "g:100:rwx,d:g:100:rwx,d:o::-")
    writer, reader = (member_of(cluster, gateway, bucket, uid) for uid in [7, 8])
    put_and_delete(writer, f"{prefix}first")
    if kind == "living":
        writer.put(f"{prefix}kept")
    put_and_delete(writer, f"{prefix}second")
    if kind == "key":
        put_and_delete(writer, prefix)
    cluster.pando("trash", "restore", "--uncertain", f"{bucket.path}/{prefix}")
    assert {f"{prefix}first", f"{prefix}second"} <= set(reader.listed(Prefix=prefix))


@pytest.mark.parametrize("is_alive", [False, True])
def test_the_public_prefixes_of_two_users_join(cluster, gateway, bucket, is_alive):
    bucket.dir.chmod(0o777)
    first, second = (member_of(cluster, gateway, bucket, uid) for uid in [7, 8])
    put_and_delete(first, "d/first")
    if is_alive:
        second.put("d/kept")
    put_and_delete(second, "d/second")
    cluster.pando("trash", "restore", "--uncertain", f"{bucket.path}/d")
    assert {"d/first", "d/second"} <= set(first.listed())


def test_a_user_gets_no_outdated_key_of_another_member(cluster, gateway, bucket, tmp_path):
    make_team(cluster, bucket, tmp_path, "g:100:rwx,d:g:100:rwx,d:o::-")
    other = member_of(cluster, gateway, bucket, 8)
    for body in [b"old", b"new"]:
        other.put("team/d/f", body)
        other.delete_object(Key="team/d/f")
        other.put(f"team/d/after-{body.decode()}")
    restore = ["--json", "trash", "restore", "--uncertain", "--uid=7", "--gid=100", "--merge"]
    done = json.loads(cluster.pando(*restore, f"{bucket.path}/team/d"))
    assert (done["files"], done["of_others"]) == (0, 2)
    cluster.pando(*restore, f"{bucket.path}/team/d/f")
    assert bucket.get("team/d/f") == b"new"


def test_a_later_delete_of_another_member_hides_no_key_of_a_user(cluster, gateway, bucket, tmp_path):
    make_team(cluster, bucket, tmp_path, "g:100:rwx,d:g:100:rwx,d:o::rx")
    user, other = (member_of(cluster, gateway, bucket, uid) for uid in [7, 8])
    user.put("team/d/")
    put_and_delete(user, "team/d/own")
    user.delete_object(Key="team/d/")
    other.put("team/d/kept")
    put_and_delete(other, "team/d/lock")
    plan = cluster.pando("--json", "trash", "restore", "--uncertain", "--uid=7", "--gid=100", "-n", "--since=0s", f"{bucket.path}/team/d")
    # Without any time, only the last removal of the user is recent. That is the prefix, so the list reaches its key.
    assert [it["path"] for it in map(json.loads, plan.splitlines()) if "choice" in it] == [f"{bucket.path}/team/d/own"]


def test_a_stranger_gets_no_key_of_a_team_with_his_prefix(cluster, gateway, bucket, tmp_path):
    make_team(cluster, bucket, tmp_path, "u:7:rwx,u:9:rwx,d:g:200:rwx,d:g::-,d:o::-")
    member, stranger = (member_of(cluster, gateway, bucket, uid) for uid in [7, 9])
    put_and_delete(member, "team/d/secret")
    put_and_delete(stranger, "team/d/lock")
    (copy,) = restore_each_version(cluster, bucket, "/team/d")
    assert (stranger.listed(Prefix="team/d/"), os.listdir(copy)) == (["team/d/lock"], ["secret"])
    with refused("AccessDenied"):
        stranger.listed(Prefix=f"team/{copy.name}/")


def test_an_object_before_a_prefix_does_not_stop_a_restore(cluster, bucket):
    bucket.put("d/last")
    put_and_delete(bucket, "d/b", "d/b/x")
    bucket.delete_object(Key="d/last")
    bucket.put("d/b/kept")
    put_and_delete(bucket, "d/b/y")
    cluster.pando("trash", "restore", "--uncertain", f"{bucket.path}/d")
    assert bucket.listed() == ["d/b/kept", "d/b/x", "d/b/y", "d/last"]


def test_a_directory_that_a_member_restores_still_passes_its_group_on(cluster, gateway, bucket):
    os.chown(bucket.dir, 0, 100)
    bucket.dir.chmod(0o2775)
    put_and_delete(member_of(cluster, gateway, bucket, 8), "d/f")
    cluster.pando("trash", "restore", "--uncertain", "--uid=7", "--gid=100", f"{bucket.path}/d")
    member_of(cluster, gateway, bucket, 7).put("d/new")
    assert (bucket.dir / "d/new").stat().st_gid == 100


@pytest.mark.parametrize("named", ["", ",d:u:9:rx"])
def test_a_copy_with_another_group_does_not_open_to_that_group(cluster, gateway, bucket, tmp_path, named):
    make_team(cluster, bucket, tmp_path, f"o::rwx,d:g::rx,d:o::-{named}")
    owner, stranger, reader = (member_of(cluster, gateway, bucket, uid) for uid in [7, 8, 9])
    put_and_delete(owner, "team/f")
    cluster.pando("trash", "restore", "--uncertain", "--uid=7", "--gid=100", f"{bucket.path}/team/f")
    assert (reader if named else owner).get("team/f") == b""
    with refused("AccessDenied"):
        stranger.get("team/f")


@pytest.mark.parametrize("removed", ["d", "d/f"])
def test_a_private_prefix_of_another_deletion_sets_no_limit(cluster, bucket, removed):
    delete_private_directory(bucket, "d/secret")
    (bucket.dir / "d").mkdir()
    (bucket.dir / "d").chmod(0o755)
    (bucket.dir / "d/f").touch()
    cluster.pando("rm", "-r", f"{bucket.path}/{removed}")
    cluster.pando("trash", "restore", "--uncertain", f"{bucket.path}/d")
    assert (bucket.listed(), permissions(bucket.dir / "d")) == (["d/f"], (0, 0o755))


def test_private_keys_reach_a_public_living_directory_only_by_a_merge(cluster, bucket):
    delete_private_directory(bucket, "d/secret")
    bucket.put("d/kept")
    put_and_delete(bucket, "d/lock")
    assert json.loads(cluster.pando("--json", "trash", "restore", "--uncertain", f"{bucket.path}/d"))["other_permissions"] == 1
    assert bucket.listed() == ["d/kept", "d/lock"]
    cluster.pando("trash", "restore", "--uncertain", "--merge", f"{bucket.path}/d")
    assert bucket.listed() == ["d/kept", "d/lock", "d/secret"]


@pytest.mark.parametrize("parent", ["removed", "living", "elsewhere"])
def test_no_prefix_leaves_its_private_parent(cluster, bucket, parent):
    delete_private_directory(bucket, "d/e/secret")
    if parent == "removed":
        put_and_delete(bucket, "d/e/lock")
    else:
        delete_private_directory(bucket, "d/e/lock")
    restore = ["--json", "trash", "restore", "--uncertain", f"{bucket.path}/d/e"]
    if parent != "removed":
        (bucket.dir / ("d" if parent == "living" else "copy")).mkdir(0o755)
    if parent == "elsewhere":
        restore.append(f"--to={bucket.path}/copy/e")
    plan = map(json.loads, cluster.pando(*restore, "--dry-run").splitlines())
    assert [it["path"] for it in plan if it.get("choice") == "other_permissions"] == [f"{bucket.path}/d"]
    cluster.pando(*restore)
    assert [key.split("/", 1)[1] for key in bucket.listed()] == ["e/lock"]


def test_a_user_restores_his_prefix_below_a_parent_that_he_may_only_search(cluster, gateway, bucket, tmp_path):
    user = member_of(cluster, gateway, bucket, 8)
    for key in ["first", "second"]:
        make_team(cluster, bucket, tmp_path, "u:8:x,o::-")
        bucket.put("team/d/")
        os.chown(bucket.dir / "team/d", 8, 8)
        put_and_delete(user, f"team/d/{key}")
        if key == "first":
            bucket.delete_object(Key="team/d/")
            bucket.delete_object(Key="team/")
    cluster.pando("trash", "restore", "--uncertain", "--uid=8", "--gid=8", f"{bucket.path}/team/d")
    assert bucket.listed() == ["team/d/", "team/d/second"]


@pytest.mark.parametrize(("flag", "top"), [("--merge", "a"), ("--to={}/copy", "copy/a")])
def test_a_living_directory_gets_its_keys_although_a_file_had_its_name(cluster, bucket, flag, top):
    put_and_delete(bucket, "a/x", "a")
    bucket.put("a/kept")
    put_and_delete(bucket, "a/y")
    restore = ["--json", "trash", "restore", "--uncertain", flag.format(bucket.path), bucket.path]
    planned = json.loads(cluster.pando(*restore, "--dry-run").splitlines()[-1])
    done = json.loads(cluster.pando(*restore))
    assert (planned["files"], planned["existing"]) == (done["files"], done["existing"]) == (2, 1)
    assert set(os.listdir(bucket.dir / top)) - {"kept"} == {"x", "y"}


def test_a_dry_run_lists_a_removed_directory_that_joins_a_living_one(cluster, bucket):
    put_and_delete(bucket, "a/x")
    bucket.put("a/kept")
    put_and_delete(bucket, "a/y")
    plan = cluster.pando("--json", "trash", "restore", "--uncertain", "--dry-run", f"--to={bucket.path}/copy", bucket.path)
    choices = [it.get("choice") for it in map(json.loads, plan.splitlines()) if it["path"] == f"{bucket.path}/a"]
    assert choices == ["restored"]


def test_only_the_last_delete_is_certain_and_the_printed_command_restores_the_others(cluster, bucket):
    put_and_delete(bucket, "d/a", "d/b", "first", "last")
    printed = cluster.pando("trash", "restore", bucket.path)
    assert bucket.listed() == ["last"]
    cluster.pando(*shlex.split(re.findall(r"pando (.*)# all of them", printed)[0]))
    assert bucket.listed() == ["d/a", "d/b", "first", "last"]


@pytest.mark.parametrize("restored", ["", "/d"])
def test_a_restore_names_the_older_prefix_that_it_leaves_out(cluster, bucket, restored):
    put_and_delete(bucket, "d/old", "d/lock")
    done = cluster.pando("--json", "trash", "restore", "--since=0s", bucket.path + restored)
    assert (json.loads(done)["older"], bucket.listed()) == (1, ["d/lock"])
