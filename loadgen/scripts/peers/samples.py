"""The samples of a benchmark that runs `pando up` in a network of its own."""

import json
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import median

from .processes import Processes, run
from .systems import private_network

RANK_REQUESTS = "pando_mds_request_duration_seconds_count"

Rows = Iterator[tuple[str, float]]


def metric_totals(*names: str) -> list[float]:
    """Returns the sum of each metric over all daemons of the cluster with the usual ports."""
    targets = json.loads(run("curl", "-sf", "http://127.0.0.1:7180/targets"))
    lines = run("curl", "-sf", *(f"http://{it['targets'][0]}/metrics" for it in targets)).splitlines()
    return [sum(float(line.split()[-1]) for line in lines if line.startswith(name)) for name in names]


def print_medians(prefix: Path, measure: Callable[[Processes], Rows]) -> None:
    """Runs a benchmark in a new directory whose path begins with `prefix`, and prints the median of each row."""
    samples: defaultdict[str, list[float]] = defaultdict(list)
    with private_network():
        processes = Processes(Path(tempfile.mkdtemp(prefix=prefix.name, dir=prefix.parent)), None)
        try:
            for row, value in measure(processes):
                print(f"{row}: {value:.2f}", file=sys.stderr, flush=True)
                samples[row].append(value)
        finally:
            processes.close()
    for row, values in samples.items():
        print(f"| {row} | {median(values):,.2f} |")
