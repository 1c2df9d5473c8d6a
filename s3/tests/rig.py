"""A secured cluster of real daemons, its gateways, and a client that can send any request."""

import hashlib
import http.client
import json
import os
import re
import shutil
import ssl
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path
from urllib.request import urlopen

import boto3
import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

PANDO = os.environ["PANDO"]
ROUNDS = int(os.environ["PANDO_S3_ROUNDS"])
MON = "127.0.0.1:7300"
DAEMONS = ["mon.1", "osd.1", "mds.0", "mds.1", "mds.2"]
RANK_METRICS = ["127.0.0.1:7310", "127.0.0.1:7311", "127.0.0.1:7312"]
MIB = 1 << 20
TIMEOUT = 120


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def wait_for(condition, pause=0.1):
    deadline = time.monotonic() + TIMEOUT
    while not (result := condition()):
        assert time.monotonic() < deadline
        time.sleep(pause)
    return result


@contextmanager
def refused(code):
    with pytest.raises(ClientError) as caught:
        yield
    assert caught.value.response["Error"]["Code"] == code, caught.value


def etag_of(data):
    return f'"{hashlib.md5(data).hexdigest()}"'


def total(metrics, name):
    return sum(float(line.split()[-1]) for line in metrics.splitlines() if line.startswith(name))


class Cluster:
    def __init__(self, directory, program=PANDO):
        self.dir = directory
        self.program = program
        self.processes = {}
        self.admin = ["--mons", MON, "--credential", self.dir / "admin.root.pem"]
        run(program, "secure", "init", "--dir", self.dir, "admin.root", *DAEMONS)
        self.start_daemon("mon.1", "--bootstrap", "--replicas=1", "--expected-osds=1").wait(TIMEOUT)
        for daemon in DAEMONS:
            self.start_daemon(daemon)
        self.pando("mkdir", "/buckets")
        self.key = self.add_key("all", "--rw")
        self.mount = self.dir / "mount"
        self.mount.mkdir()
        self.start("mount", os.environ["PANDO_MOUNT"], *self.admin, "mount", "/buckets", self.mount)
        wait_for(self.mount.is_mount)

    def start(self, name, *command, **options):
        with open(self.dir / f"{name}.out", "w") as out, open(self.dir / f"{name}.log", "a") as log:
            child = subprocess.Popen(command, stdout=out, stderr=log, cwd=self.dir, start_new_session=True, **options)
        self.processes[name] = child
        return child

    def kill(self, name):
        child = self.processes.pop(name)
        child.kill()
        child.wait(TIMEOUT)

    def end(self):
        run("umount", "--lazy", self.mount)
        self.pando("fsck")
        for name in list(self.processes):
            self.kill(name)
        shutil.rmtree(self.dir / "osd.1")
        assert not [log for log in self.dir.glob("*.log") if "panicked" in log.read_text()]

    def start_daemon(self, name, *flags):
        kind, number = name.split(".")
        flags += ("--listen", MON) if kind == "mon" else ("--mons", MON, "--listen=127.0.0.1:0")
        flags += ("--rank", number, "--http", RANK_METRICS[int(number)]) if kind == "mds" else ("--data-dir", name)
        return self.start(name, self.program, "daemon", kind, "--credential", f"{name}.pem", *flags)

    def pando(self, *words, credential="admin.root.pem"):
        return run(self.program, "--timeout=60s", "--mons", MON, "--credential", credential, *words, cwd=self.dir)

    def rank_metric(self, name):
        context = ssl.create_default_context(cafile=self.dir / "admin.root.pem")
        context.check_hostname = False
        context.load_cert_chain(self.dir / "admin.root.pem")
        pages = (urlopen(f"https://{address}/metrics", timeout=TIMEOUT, context=context) for address in RANK_METRICS)
        return sum(total(page.read().decode(), f"pando_mds_{name}") for page in pages)

    def add_key(self, name, *rights, user="0:0"):
        self.pando("user", "add", name, "--dir=.", *rights)
        flags = ["--keys=keys", f"--with={name}.pem", f"--as-user={user}"]
        return json.loads(self.pando("--json", "s3", "key", "add", name, *flags))

    def add_ready_key(self, gateway, name, *rights, **options):
        """Adds a key, and waits until a running gateway has read it."""
        key = self.add_key(name, *rights, **options)
        wait_for(lambda: gateway.call("GET", "/", key=key) != "InvalidAccessKeyId")
        return key

    def pin(self, path, rank):
        self.pando("subtree", "split", path)
        self.pando("subtree", "pin", path, str(rank))
        self.await_owner(path, rank)

    def await_owner(self, path, rank):
        """Waits for the balancer, which moves a subtree some time after its pin, or after the return of its rank."""

        def has_arrived():
            subtrees = map(json.loads, self.pando("--json", "subtree", "ls").splitlines())
            return any((it["path"], it["owner"], it["moving_to"]) == (path, rank, None) for it in subtrees)

        wait_for(has_arrived)

    def serve(self, name, *flags, **options):
        flags += ("--keys=keys", "--listen=127.0.0.1:0", "--http=127.0.0.1:0")
        command = [self.program, "--json", "--mons", MON, "s3", "serve", "/buckets"]
        child = self.start(name, *command, *flags, **options)
        return Gateway(json.loads(wait_for((self.dir / f"{name}.out").read_text)), self.key, child.pid)


class Gateway:
    def __init__(self, facts, key, pid):
        self.url, self.metrics, self.key, self.pid = facts["url"], facts["metrics"], key, pid
        self.host = self.url.split("/")[2]

    def client(self, key=None, verify=None, signature="s3v4"):
        key = key or self.key
        config = Config(signature_version=signature, retries={"max_attempts": 0}, max_pool_connections=32)
        names = {"aws_access_key_id": key["access_key"], "aws_secret_access_key": key["secret_key"]}
        return boto3.client("s3", "us-east-1", endpoint_url=self.url, config=config, verify=verify, **names)

    def metric(self, name):
        return total(urlopen(self.metrics, timeout=TIMEOUT).read().decode(), f"pando_s3_{name}")

    def peak_bytes(self):
        return 1024 * int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{self.pid}/status").read_text())[1])

    def sign(self, method, path, headers=(), key=None, service="s3"):
        """Returns the signer, and the request with its signed headers."""
        key = key or self.key
        headers = {"host": self.host, "x-amz-content-sha256": "UNSIGNED-PAYLOAD", **dict(headers)}
        request = AWSRequest(method, self.url + path, headers)
        signer = SigV4Auth(Credentials(key["access_key"], key["secret_key"]), service, "us-east-1")
        signer._normalize_url_path = lambda path: path
        signer.add_auth(request)
        return signer, request

    def send(self, method, path, headers, body=b"", length=None):
        """Sends exactly these headers, and a body that may be shorter than its announced length."""
        connection = http.client.HTTPConnection(self.host, timeout=TIMEOUT)
        connection.putrequest(method, path, skip_host=True, skip_accept_encoding=True)
        for name, value in [*headers, ("content-length", len(body) if length is None else length)]:
            connection.putheader(name, value)
        connection.endheaders(body)
        return connection

    def begin(self, method, path, body=b"", headers=(), length=None, **signing):
        return self.send(method, path, self.sign(method, path, headers, **signing)[1].headers.items(), body, length)

    def call(self, *arguments, **options):
        return outcome(self.begin(*arguments, **options))


def outcome(connection):
    """Returns the code of an error as a text, or else the body."""
    answer = connection.getresponse()
    body = answer.read()
    connection.close()
    code = re.search(rb"<Code>(\w+)", body)
    return body if answer.status < 300 else code[1].decode() if code else str(answer.status)


class Bucket:
    """A client of boto3 whose calls name one bucket."""

    def __init__(self, s3, name, mount):
        self.s3, self.name, self.dir, self.path = s3, name, mount / name, f"/buckets/{name}"

    def __getattr__(self, call):
        return lambda **fields: getattr(self.s3, call)(Bucket=self.name, **fields)

    def through(self, s3):
        return Bucket(s3, self.name, self.dir.parent)

    def put(self, key, body=b"", **fields):
        return self.put_object(Key=key, Body=body, **fields)["ETag"]

    def get(self, key, **fields):
        return self.get_object(Key=key, **fields)["Body"].read()

    def etag(self, key):
        return self.head_object(Key=key)["ETag"]

    def listed(self, **fields):
        pages = self.s3.get_paginator("list_objects_v2").paginate(Bucket=self.name, **fields)
        return [it["Key"] for page in pages for it in page.get("Contents", [])]
