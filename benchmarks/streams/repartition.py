"""Repartition a table of many keys, and compare that with restoring it.

    python -m benchmarks.streams.repartition --keys 1000000

"Work" is the time that each process reports, without its start. CPU time and memory are the whole process's.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time

import flowlog as fl
from benchmarks.servers import peak_resident_mb
from benchmarks.streams.drain import Drained, WrongAnswersError
from benchmarks.streams.frameworks import FRAMEWORKS
from benchmarks.streams.jobs import RESTORE
from benchmarks.streams.programs.flowlog_jobs import build
from benchmarks.streams.restore import restore
from flowlog.client.bounded import read_records
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.streams.control.commands.repartition.repartition import (
    apply_repartition,
    survey_repartition,
)
from flowlog.streams.control.commands.repartition.repartition_plan import plan_repartition
from flowlog.streams.stored.changelog import INPUTS_KEY
from flowlog.streams.transports.direct.transport import admin_of

APP = "grown"
CHANGELOG = f"{APP}-counts-changelog"


def _move(bootstrap: str) -> None:
    """Double the partitions, and print what that has cost. It runs in a process of its own."""
    admin = admin_of(Cluster(ClientSettings(bootstrap)))
    topology = build(RESTORE, f"{APP}-events", f"{APP}-answers", fl.App(APP)).topology()
    count, started_s = 2 * admin.partition_counts()[CHANGELOG], time.monotonic()
    apply_repartition(admin, plan_repartition(survey_repartition(admin, topology), count))
    print(time.monotonic() - started_s, time.process_time(), peak_resident_mb(os.getpid()) or 0)


def _check(bootstrap: str, keys: int) -> None:
    admin, sizes = admin_of(Cluster(ClientSettings(bootstrap))), []
    for part, held in admin.offset_ranges(admin.partitions([CHANGELOG])).items():
        rows = {one.key: one.value for one in read_records(admin, {part: held})}
        sizes.append(sum(key != INPUTS_KEY and value is not None for key, value in rows.items()))
    if sum(sizes) != keys or not all(sizes):
        raise WrongAnswersError(f"of {keys} keys, the partitions have {sizes}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--move", metavar="BOOTSTRAP", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.move:
        _move(options.move)
        return
    with (
        tempfile.TemporaryDirectory(prefix="flowlog-bench-") as folder,
        fl.Broker(data_dir=folder) as broker,
    ):
        restored = restore(
            FRAMEWORKS["flowlog"], broker.bootstrap, options.keys, deadline_s=600, name=APP
        )
        command = [
            sys.executable,
            "-m",
            "benchmarks.streams.repartition",
            "--move",
            broker.bootstrap,
        ]
        work_s, cpu_s, peak_mb = map(float, subprocess.check_output(command).split())
        _check(broker.bootstrap, options.keys)
    moved = Drained(options.keys, work_s, cpu_s, peak_mb)
    for name, one in ("restore", restored), ("repartition", moved):
        print(
            f"{name:12} work {one.seconds:.2f} s, CPU {one.cpu_s:.2f} s, peak {one.peak_mb or 0:.0f} MB"
        )
    cpu_ratio = f", CPU {cpu_s / restored.cpu_s:.1f}" if restored.cpu_s else ""
    print(f"{'ratio':12} work {work_s / restored.seconds:.1f}{cpu_ratio}")


if __name__ == "__main__":
    main()
