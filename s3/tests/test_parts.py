"""Uploads whose parts go straight to their place in the object (R150)."""

import base64
import os
import random
import zlib
from concurrent.futures import ThreadPoolExecutor

import pytest

from rig import MIB, refused, run, wait_for

PART = 5 * MIB


class Upload:
    def __init__(self, bucket, key="d/f", **fields):
        self.bucket, self.bodies, self.parts = bucket, {}, {}
        self.names = {"Key": key, "UploadId": bucket.create_multipart_upload(Key=key, **fields)["UploadId"]}

    def send(self, number, size=PART, door=None, **fields):
        self.bodies[number] = os.urandom(size)
        sent = (door or self.bucket).upload_part(PartNumber=number, Body=self.bodies[number], **self.names, **fields)
        self.parts[number] = {"PartNumber": number, "ETag": sent["ETag"]}

    def complete(self, numbers=None, **fields):
        """Returns the bytes that the object must have."""
        numbers = numbers or sorted(self.parts)
        listed = {"Parts": [self.parts[number] for number in numbers]}
        self.bucket.complete_multipart_upload(MultipartUpload=listed, **self.names, **fields)
        return b"".join(self.bodies[number] for number in numbers)

    def shared_inode(self):
        (file,) = self.bucket.dir.glob(".pando-s3-*/*/data")
        return file.stat().st_ino


def test_20_mib_in_parts_fit_into_a_quota_of_30(cluster, bucket, tmp_path):
    cluster.pando("quota", "set", bucket.path, "--bytes=30M")
    (tmp_path / "f").write_bytes(data := os.urandom(20 * MIB))
    bucket.upload_file(Filename=tmp_path / "f", Key="f")
    assert bucket.etag("f").endswith('-3"') and bucket.get("f") == data == (bucket.dir / "f").read_bytes()


@pytest.mark.parametrize("order", [[1, 2, 3, 4], [1, 4, 3, 2], [4, 2, 1, 3]])
def test_parts_in_any_order_and_through_two_gateways_need_no_second_file(second, bucket, order):
    upload = Upload(bucket)
    for number in order:
        upload.send(number, 7 if number == 4 else PART, bucket.through(second.client()) if number % 2 else None)
    shared, data = upload.shared_inode(), upload.complete()
    assert (bucket.get("d/f"), (bucket.dir / "d/f").stat().st_ino, os.listdir(bucket.dir)) == (data, shared, ["d"])


@pytest.mark.parametrize("seed", range(8))
def test_an_object_has_the_last_bytes_of_exactly_the_listed_parts(bucket, seed):
    dice, upload = random.Random(seed), Upload(bucket)
    for _ in range(6):
        upload.send(dice.choice([1, 1, 2, 2, 3, 4]), dice.choice([PART, PART, PART, PART + 1, PART + MIB]))
    upload.send(max(upload.parts) + dice.choice([0, 1, 1]), dice.choice([0, 9, PART]))
    data = upload.complete([it for it in sorted(upload.parts) if dice.random() < 0.9])
    assert (bucket.get("d/f"), os.listdir(bucket.dir)) == (data, ["d"])


@pytest.mark.parametrize("sizes", [{1: 15, 2: 5, 3: 5, 4: 5, 5: 1}, {1: 5, 12: 5, 13: 1}])
def test_uneven_parts_need_their_space_twice_at_most(cluster, bucket, sizes):
    cluster.pando("quota", "set", bucket.path, f"--bytes={2 * sum(sizes.values()) + 3}M")
    upload = Upload(bucket)
    for number, size in sizes.items():
        upload.send(number, size * MIB)
    assert upload.complete() == bucket.get("d/f")


def test_a_part_with_a_wrong_hash_leaves_its_slot_to_the_next_attempt(bucket):
    upload = Upload(bucket)
    upload.send(1)
    with refused("BadDigest"):
        upload.send(2, ContentMD5="A" * 22 + "==")
    assert [it["PartNumber"] for it in bucket.list_parts(**upload.names)["Parts"]] == [1]
    wait_for(lambda: not list(bucket.dir.glob(".pando-s3-0/*/00002*")))
    upload.send(2, 100)
    assert upload.complete() == bucket.get("d/f")


def test_a_part_that_is_still_on_its_way_changes_no_finished_object(gateway, bucket):
    upload = Upload(bucket)
    upload.send(1)
    path = f"/{bucket.name}/d/f?partNumber=2&uploadId={upload.names['UploadId']}"
    late = gateway.begin("PUT", path, b"x" * (PART - 1), length=PART)
    wait_for(lambda: list(bucket.dir.glob(".pando-s3-0/*/00002*")))
    upload.send(2)
    data = upload.complete()
    late.send(b"x")
    assert late.getresponse().status == 404
    assert bucket.get("d/f") == data == (bucket.dir / "d/f").read_bytes()


def test_the_checksum_of_the_whole_object_is_checked(bucket):
    def checksum(data):
        return base64.b64encode(zlib.crc32(data).to_bytes(4, "big")).decode()

    upload = Upload(bucket, ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT")
    list(ThreadPoolExecutor().map(upload.send, [1, 2, 3], [PART, PART, 11]))
    with refused("BadDigest"):
        upload.complete(ChecksumCRC32=checksum(b"other"))
    right = checksum(b"".join(upload.bodies[number] for number in [1, 2, 3]))
    upload.complete(ChecksumCRC32=right)
    assert bucket.head_object(Key="d/f", ChecksumMode="ENABLED")["ChecksumCRC32"] == right


def test_an_object_from_parts_gets_the_permissions_of_a_put(cluster, bucket, tmp_path):
    cluster.pando("setting", "set", "acl", "on")
    (tmp_path / "team").mkdir()
    os.chown(tmp_path / "team", 0, 100)
    (tmp_path / "team").chmod(0o2770)
    run("setfacl", "-m", "d:u:7:rwx,d:o::-", tmp_path / "team")
    cluster.pando("put", "-rp", tmp_path / "team", bucket.path)
    upload = Upload(bucket, "team/d/parts")
    upload.send(1)
    upload.complete()
    bucket.put("team/d/whole")
    cluster.pando("get", "-rp", f"{bucket.path}/team/d", tmp_path)
    parts, whole = (run("getfacl", "-n", tmp_path / "d" / it).split("\n", 1)[1] for it in ["parts", "whole"])
    assert parts == whole and "user:7" in parts and "group: 100" in parts


def test_an_abort_frees_the_quota_although_the_bucket_has_a_trash(cluster, bucket):
    cluster.pando("trash", "on", bucket.path)
    upload = Upload(bucket)
    upload.send(1)
    upload.send(2)
    bucket.abort_multipart_upload(**upload.names)
    cluster.pando("trash", "restore", "--since=1h", f"{bucket.path}/.pando-s3-0")
    assert {part.stat().st_size for part in bucket.dir.glob(".pando-s3-0/*/*")} == {0}
