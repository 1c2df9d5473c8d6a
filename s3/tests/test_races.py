"""Several callers through two gateways, and processes that die (R148, R149)."""

import http.client
import os
import random
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from select import select

import pytest

from rig import MIB, ROUNDS, etag_of, outcome, run, wait_for


@pytest.mark.parametrize("header", ["if-none-match", "if-match"])
def test_one_of_16_writers_wins_also_while_a_rank_dies(cluster, gateway, second, bucket, header):
    etag = bucket.put("key")
    cluster.pin(bucket.path, 2)
    for turn in range(ROUNDS):
        key, wanted = ("key", etag) if header == "if-match" else (f"{turn}/key", "*")
        bodies = [b"%d %d." % (turn, writer) * (70_000 if writer == turn % 64 else 1) for writer in range(16)]
        path, headers = f"/{bucket.name}/{key}", {header: wanted}
        is_rank_killed = turn % 100 == 10
        if is_rank_killed:
            cluster.await_owner(bucket.path, 2)
        # All heads have arrived before any body is complete.
        writers = [
            it.begin("PUT", path, body[:-1], headers, len(body)) for it, body in zip([gateway, second] * 8, bodies)
        ]
        for writer in writers:
            writer.send(b".")
        if is_rank_killed:
            cluster.kill("mds.2")
            cluster.start_daemon("mds.2")
        outcomes = [outcome(writer) for writer in writers]
        assert outcomes.count("PreconditionFailed") == 15, outcomes
        assert bucket.get(key) == bodies[outcomes.index(b"")]
        etag = bucket.etag(key)


def stop(process):
    process.send_signal(signal.SIGSTOP)
    wait_for(lambda: os.waitpid(process.pid, os.WUNTRACED | os.WNOHANG)[0], pause=0.01)


def gets_bytes_soon(receiver, sender):
    """Returns true if a stopped process gets more than a ping of HTTP/2, which has 39 bytes with TLS."""
    for _ in range(20):
        sockets = [line.split() for line in run("ss", "-Htnp", "state", "established").splitlines()]
        ends = {it[2] for it in sockets if f"pid={sender.pid}," in it[-1]}
        if any(int(it[0]) > 39 and it[3] in ends and f"pid={receiver.pid}," in it[-1] for it in sockets):
            return True
        time.sleep(0.05)
    return False


def test_large_puts_outlast_a_rank_that_dies_before_it_answers_their_opens(cluster, gateway, bucket):
    def attempt():
        """Returns false if the kill has missed its moment, as when the open waits behind another commit."""
        body = os.urandom(300_000)
        cluster.await_owner(bucket.path, 2)
        bucket.put("first", body)
        # This put waits for the commit that closes the first file.
        bucket.put("second")
        osd, rank = cluster.processes["osd.1"], cluster.processes["mds.2"]
        # The commit of the open waits in the socket of the OSD, and its answer in that of the rank.
        try:
            stop(osd)
            upload = gateway.begin("PUT", f"/{bucket.name}/f", length=len(body))
            is_sent = gets_bytes_soon(osd, rank)
            stop(rank)
            osd.send_signal(signal.SIGCONT)
            is_answered = is_sent and gets_bytes_soon(rank, osd)
        finally:
            osd.send_signal(signal.SIGCONT)
            cluster.kill("mds.2")
            cluster.start_daemon("mds.2")
        upload.send(body)
        assert outcome(upload) == b"" and bucket.get("f") == body
        return is_answered

    cluster.pin(bucket.path, 2)
    for _ in range(min(ROUNDS // 5, 20)):
        wait_for(attempt)


def test_deletes_that_empty_directories_lose_no_put(gateway, second, bucket):
    def work(caller):
        dice = random.Random(caller)
        for _ in range(ROUNDS * 50 // 8):
            path = f"/{bucket.name}/{dice.choice(['a', 'a/b', 'c/d/e', 'f/g'])}/{caller}"
            body = dice.randbytes(8)
            steps = [("PUT", body), ("GET", b""), ("DELETE", b"")]
            assert [dice.choice([gateway, second]).call(verb, path, sent) for verb, sent in steps] == [b"", body, b""]

    list(ThreadPoolExecutor(8).map(work, range(8)))
    assert not os.listdir(bucket.dir)


def test_a_reader_gets_the_bytes_of_its_etag(second, bucket):
    bucket.put("f")
    writer = bucket.through(second.client())
    sizes = [10, 100_000, MIB, 300_000] * 10 + [5 * MIB, 10] * 2
    writing = ThreadPoolExecutor().submit(lambda: [writer.put("f", os.urandom(size)) for size in sizes])
    while not writing.done():
        found = bucket.get_object(Key="f")
        assert etag_of(found["Body"].read()) == found["ETag"]
    assert bucket.etag("f") == writing.result()[-1]


def test_a_download_outlasts_a_put_and_breaks_off_after_a_write_in_place(gateway, bucket):
    for key in ["replaced", "written"]:
        (bucket.dir / key).write_bytes(b"1" * 40 * MIB)
    replaced, written = (gateway.begin("GET", f"/{bucket.name}/{key}").getresponse() for key in ["replaced", "written"])
    bucket.put("replaced")
    with open(bucket.dir / "written", "r+b") as file:
        file.write(b"2")
    assert replaced.read().count(b"1") == 40 * MIB
    with pytest.raises(http.client.IncompleteRead):
        written.read()


def test_new_metadata_of_a_hard_link_undo_no_put(cluster, gateway, second, bucket):
    def has_met_the_copy():
        with open(bucket.dir / "large", "wb") as file:
            file.truncate(64 * MIB)
        (bucket.dir / "f").unlink(missing_ok=True)
        (bucket.dir / "f").hardlink_to(bucket.dir / "large")
        copy = gateway.begin("PUT", path, headers={"x-amz-copy-source": path, "x-amz-metadata-directive": "REPLACE"})
        wait_for(lambda: gateway.metric("free_budget_bytes") < 128 * MIB or select([copy.sock], [], [], 0)[0], pause=0)
        stop(cluster.processes["first"])
        try:
            assert second.call("PUT", path, b"new") == b""
        finally:
            cluster.processes["first"].send_signal(signal.SIGCONT)
        # After 10 s, the error comes with the status 200.
        answer = copy.getresponse().read()
        assert bucket.etag("f") == etag_of(b"new")
        return b"ServiceUnavailable" in answer

    path = f"/{bucket.name}/f"
    wait_for(has_met_the_copy)


def test_an_upload_follows_its_directory_to_another_rank(cluster, gateway, bucket):
    data = os.urandom(3 * MIB)
    upload = gateway.begin("PUT", f"/{bucket.name}/d/f", data[:-1], length=len(data))
    wait_for(lambda: gateway.metric("free_budget_bytes") == 127 * MIB)
    bucket.put("d/other")
    cluster.pin(f"{bucket.path}/d", 1)
    upload.send(data[-1:])
    assert (outcome(upload), bucket.etag("d/f"), etag_of(bucket.get("d/f"))) == (b"", etag_of(data), etag_of(data))


def test_a_killed_gateway_leaves_nothing_after_the_expiry(cluster, bucket):
    doomed = cluster.serve("doomed")
    bucket.put("f", b"old")
    upload = bucket.create_multipart_upload(Key="f")["UploadId"]
    bucket.upload_part(Key="f", UploadId=upload, PartNumber=1, Body=bytes(MIB))
    paths = ["f", "new/f", f"f?partNumber=2&uploadId={upload}"]
    begun = [doomed.begin("PUT", f"/{bucket.name}/{path}", bytes(3 * MIB - 1), length=3 * MIB) for path in paths]
    wait_for(lambda: doomed.metric("free_budget_bytes") == (128 - len(begun)) * MIB)
    cluster.kill("doomed")
    cluster.serve("sweeper", "--upload-expiry=1s")
    wait_for(lambda: os.listdir(bucket.dir) == ["f"])
    cluster.kill("sweeper")
    assert bucket.get("f") == b"old"


@pytest.mark.parametrize("verb", ["PUT", "DELETE"])
def test_a_killed_gateway_leaves_no_empty_parents(cluster, gateway, bucket, verb):
    top, path = bucket.dir / "d", f"/{bucket.name}/{'d/' * 60}f"
    doomed = cluster.serve("doomed")
    assert gateway.call("DELETE" if verb == "PUT" else "PUT", path) == b""
    call = doomed.begin(verb, path)
    wait_for(lambda: top.exists() if verb == "PUT" else gateway.call("GET", path) == "NoSuchKey", pause=0)
    cluster.kill("doomed")
    call.close()
    assert (top.exists(), gateway.call("GET", path)) == ((True, b"") if verb == "PUT" else (False, "NoSuchKey"))


def test_a_cluster_that_does_not_answer_gives_503_and_never_a_missing_key(cluster, bucket):
    impatient = cluster.serve("impatient", "--timeout=2s")
    cluster.pando("subtree", "split", bucket.path)
    for rank in range(3):
        cluster.kill(f"mds.{rank}")
    calls = [
        impatient.begin(verb, f"/{bucket.name}/{key}") for verb, key in [("GET", "f"), ("GET", ""), ("DELETE", "f")]
    ]
    outcomes = [outcome(call) for call in calls]
    for rank in range(3):
        cluster.start_daemon(f"mds.{rank}")
    assert outcomes == ["ServiceUnavailable"] * 3
    wait_for(lambda: impatient.call("GET", f"/{bucket.name}/f") == "NoSuchKey")
