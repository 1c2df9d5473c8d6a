"""Clients that are too large, too many or too slow, at a gateway with a cap on its memory."""

import contextlib
import resource
import socket

from rig import MIB, TIMEOUT, outcome, wait_for

CAP_BYTES = 384 * MIB


def test_a_gateway_under_a_cap_outlasts_them_all(cluster, bucket):
    resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
    # The cap counts reserved addresses too.
    gateway = cluster.serve("capped", "--budget=48M", env={"MIMALLOC_ARENA_RESERVE": "32MiB"})
    resource.prlimit(gateway.pid, resource.RLIMIT_DATA, (CAP_BYTES, CAP_BYTES))
    top = f"/{bucket.name}"
    assert gateway.call("PUT", f"{top}/f", b"small") == b""
    assert gateway.call("PUT", f"{top}/f", headers={"expect": "100-continue"}, length=6 << 30) == "EntityTooLarge"
    assert gateway.call("POST", f"{top}?delete", bytes(5 * MIB)) == "MalformedXML"
    for document in [b"<a>" * MIB, b"<Object><Key>f</Key></Object>" * 140_000]:
        assert gateway.call("POST", f"{top}?delete", b"<Delete>" + document + b"</Delete>") == "MalformedXML"
    for headers in [{"long": "x" * MIB}, {f"h{number}": "x" for number in range(101)}]:
        with contextlib.suppress(ConnectionError):
            assert gateway.call("DELETE", f"{top}/f", headers=headers) == "431"

    address = ("127.0.0.1", int(gateway.host.split(":")[1]))
    idle = [socket.create_connection(address, TIMEOUT, ("127.0.0.2", 0)) for _ in range(1025)]
    assert idle.pop().recv(1) == b""
    for connection in idle:
        connection.sendall(b"GET / HTTP/1.1\r\nendless: " + b"x" * 60_000)
    with open(bucket.dir / "large", "wb") as file:
        file.truncate(1 << 30)
    writer = gateway.begin("PUT", f"{top}/f", bytes(MIB), length=1 << 30)
    reader = gateway.begin("GET", f"{top}/large").getresponse()
    crowd = [
        gateway.begin(verb, f"{top}/large", bytes(size // MIB), length=size)
        for verb, size in [("GET", 0), ("PUT", 4 * MIB)] * 100
    ]
    wait_for(lambda: gateway.metric("free_budget_bytes") == 0)
    assert gateway.call("GET", f"{top}/f") == b"small"
    assert outcome(writer) == "RequestTimeout" and not any(b" 200 " in it.recv(100) for it in idle)
    for connection in crowd:
        connection.close()
    # The reader is still connected, and loses its share all the same.
    wait_for(lambda: gateway.metric("free_budget_bytes") == 48 * MIB)
    assert (reader.status, gateway.call("GET", f"{top}/f")) == (200, b"small")
    print(f"peak: {gateway.peak_bytes() // MIB} MiB")
    cluster.kill("capped")
