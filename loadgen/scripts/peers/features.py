"""The groups about features that only Pando has."""

import json
import os
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import pairwise
from pathlib import Path

from .work import Work, check, pack, read_tree, run, running, sync_directory, unpack

# Amounts at scale 1.
TREE_FILES = 8000
ROUNDS = 7
STORE_FILES = 8000
STORE_LARGE_FILES = 512
IDLE_SECONDS = 20
VOLUME_FILES = 1_000_000

# List prices of S3 Standard in us-east-1, in dollars for one request.
GET_PRICE = 0.0004 / 1000
PUT_PRICE = 0.005 / 1000
# An OSD counts its requests to the bucket once a second, and its next heartbeat takes the count to the mons.
REPORT_SECONDS = 3.0
CSI_PROTOS = Path(__file__).resolve().parents[3] / "csi/proto"
CSI_CAPABILITY = {"mount": {}, "access_mode": {"mode": "MULTI_NODE_MULTI_WRITER"}}


def wait_until(is_ready: Callable[[], object]) -> None:
    """Waits without a limit of its own: the whole group has a deadline."""
    while not is_ready():
        time.sleep(0.05)


def call_driver(service: str, method: str, **fields: object) -> None:
    socket = Path(f"{service.lower()}.sock").resolve()
    options = ["-plaintext", f"-import-path={CSI_PROTOS}", "-proto=csi.proto", f"-d={json.dumps(fields)}"]
    run("grpcurl", *options, f"unix://{socket}", f"csi.v1.{service}/{method}")


def create_volume(name: str, **fields: object) -> None:
    fields |= {"capacity_range": {"required_bytes": 100 << 30}, "volume_capabilities": [CSI_CAPABILITY]}
    call_driver("Controller", "CreateVolume", name=name, **fields)


class Features(Work):
    def make_archive(self) -> dict[str, bytes]:
        """Writes `small.tar`, with 100 files of 4 KB in each directory, and returns its files."""
        tree = {f"tree/{number // 100}/{number}": os.urandom(4000) for number in range(self.scaled(TREE_FILES))}
        pack(tree, Path("small.tar"))
        return tree

    def unpack_archive(self, row: str, directory: Path) -> None:
        with self.timed(f"tar x of {self.scaled(TREE_FILES):,} files of 4 KB, {row}"):
            run("tar", "xf", "small.tar", "-C", directory)
            sync_directory(directory)

    def teams(self) -> None:
        """Measures what a quota and a trash cost. All three directories are subtrees."""
        tree, kinds = self.make_archive(), ["plain", "quota", "trash"]
        self.pando("mkdir", *(self.a / kind for kind in kinds))
        self.pando("subtree", "split", self.a / "plain")
        self.pando("quota", "set", self.a / "quota", "--bytes=1T")
        self.pando("trash", "on", self.a / "trash")
        for number in range(self.scaled(ROUNDS)):
            first = number % len(kinds)
            for kind in kinds[first:] + kinds[:first]:
                self.unpack_archive(kind, self.a / kind)
                with self.timed(f"rm -rf of them, {kind}"):
                    run("rm", "-rf", self.a / kind / "tree")
                    sync_directory(self.a / kind)
        with self.timed("pando trash restore of them"):
            self.pando("trash", "restore", self.a / "trash/tree")
        check(unpack(read_tree(self.a / "trash")) == tree, "the restored tree")

    @contextmanager
    def priced(self, row: str, factor: float) -> Iterator[None]:
        """Records the requests to the bucket during the block, and their price, each multiplied by `factor`."""

        def count_requests() -> tuple[int, int]:
            time.sleep(REPORT_SECONDS)
            status = json.loads(self.pando("--json", "status"))
            return status["bucket_reads"], status["bucket_writes"]

        before = count_requests()
        yield
        gets, puts = ((now - then) * factor for now, then in zip(count_requests(), before, strict=True))
        self.rows[f"{row} (GETs)"] = gets
        self.rows[f"{row} (PUTs and LISTs)"] = puts
        self.rows[f"{row} ($)"] = gets * GET_PRICE + puts * PUT_PRICE

    def stores(self) -> None:
        """Measures the speed of a store through the SDK, and the price of its requests."""
        words = ["small-files", "--clients=1", "--files=200", "--size=1024"]
        report = self.loadgen(None, *words, "--phases=create,unlink")
        self.rows["create of 1 KiB, 1 client, median (ms)"] = report["latencies_us"]["create"]["p50"] / 1000
        for name, size, files, later_phases in [
            ("1 KiB", 1 << 10, self.scaled(STORE_FILES), "stat,rename,unlink"),
            ("1 MiB", 1 << 20, self.scaled(STORE_LARGE_FILES), "unlink"),
        ]:
            words = ["small-files", "--clients=16", f"--files={files}", f"--size={size}"]
            with self.priced(f"a million creates of {name}", 1e6 / files):
                phases = self.loadgen(None, *words, "--phases=create")["phases"]
            phases += self.loadgen(None, *words, f"--phases={later_phases}")["phases"]
            for phase in phases:
                self.rows[f"{phase['name']} of {name}, 16 clients (1/s)"] = phase["ops_per_s"]
        seconds = self.scaled(IDLE_SECONDS)
        with self.priced("an idle day, by the time after these deletes", 86400 / (seconds + REPORT_SECONDS)):
            time.sleep(seconds)

    def failover(self) -> None:
        """Measures the longest time that tar needs for one name, if its rank is killed after a third of the files."""
        tree, times = self.make_archive(), []
        with running(*self.tools["pando"], "daemon", "mds", "--rank=1") as rank:
            wait_until(lambda: json.loads(self.pando("--json", "status"))["ranks_up"] == 2)
            self.pando("subtree", "split", self.a)
            self.pando("subtree", "move", self.a, "1")
            self.pando("subtree", "pin", self.a, "1")
            command = ["stdbuf", "-oL", "tar", "xvf", "small.tar", "-C", str(self.a)]
            with subprocess.Popen(command, stdout=subprocess.PIPE) as tar:
                for number, _ in enumerate(tar.stdout or []):
                    times.append(time.monotonic())
                    if number == len(tree) // 3:
                        rank.kill()
        sync_directory(self.a)
        times.append(time.monotonic())
        self.rows["longest stall of tar x in a failover (s)"] = max(end - start for start, end in pairwise(times))
        check(tar.returncode == 0 and unpack(read_tree(self.b)) == tree, "the tree after the failover")

    def revocation(self) -> None:
        """Measures the time from the start of `pando user revoke` until a mount stops reading a cached file."""
        if "credentials" not in self.tools:
            return
        (self.a / "file").write_bytes(b"x")
        sync_directory(self.a)
        for number in range(self.scaled(ROUNDS)):
            user, directory = f"user{number}", self.tools["credentials"][0]
            self.pando("user", "add", user, "--ro", "--dir", directory)
            Path(user).mkdir()
            file = Path(user, self.a.name, "file")
            with running(*self.tools["mount"], f"--credential={directory}/{user}.pem", "/", user) as mount:
                wait_until(file.exists)
                file.read_bytes()
                with self.timed("revocation of a user with a mount"):
                    self.pando("user", "revoke", user)
                    # A read that waits gives no data either.
                    read = ["timeout", "--signal=KILL", "0.05", "cat", str(file)]
                    while subprocess.run(read, capture_output=True, check=False).returncode == 0:
                        pass
                mount.kill()

    @contextmanager
    def published(self, row: str, name: str) -> Iterator[Path]:
        """Mounts a volume as kubelet does for a pod, and times that together with a listing of its top."""
        volume, staged, pod = f"/volumes/{name}", str(Path("staged").resolve()), Path("pod").resolve()
        fields = {"volume_id": volume, "staging_target_path": staged, "volume_capability": CSI_CAPABILITY}
        with self.timed(f"stage and publish {row}"):
            call_driver("Node", "NodeStageVolume", **fields)
            call_driver("Node", "NodePublishVolume", target_path=str(pod), **fields)
            os.listdir(pod)
        yield pod
        call_driver("Node", "NodeUnpublishVolume", volume_id=volume, target_path=str(pod))
        call_driver("Node", "NodeUnstageVolume", volume_id=volume, staging_target_path=staged)

    def volumes(self) -> None:
        """Measures the driver for Kubernetes by the calls of its sidecars and of kubelet, without their own times."""
        files = self.scaled(VOLUME_FILES)
        self.make_archive()
        Path("staged").mkdir()
        with ExitStack() as daemons:
            for part in ("controller", "node --node-id=n --mounter=mounter.sock", "mounter --credentials-dir=secrets"):
                socket = Path(f"{part.split()[0]}.sock")
                daemons.enter_context(running(*self.tools["pando"], "csi", *part.split(), f"--socket={socket}"))
                wait_until(socket.exists)

            create_volume("small")
            with self.published("an empty volume", "small") as pod:
                for number in range(self.scaled(ROUNDS)):
                    for row, top in (("in a pod", pod), ("on a plain mount", self.a)):
                        (top / f"round{number}").mkdir()
                        self.unpack_archive(row, top / f"round{number}")

            create_volume("large")
            words = [f"--files={files}", "--size=100", "--batch=256", "--clients=1", "--phases=create"]
            self.loadgen(None, "small-files", *words)
            self.pando("mv", "/client-0", "/volumes/large")
            for number in range(self.scaled(ROUNDS)):
                with self.published(f"{files:,} files", "large"):
                    pass
                with self.timed(f"create a volume as a clone of {files:,} files"):
                    create_volume(f"job{number}", volume_content_source={"volume": {"volume_id": "/volumes/large"}})
                with self.published("the clone", f"job{number}"):
                    pass
