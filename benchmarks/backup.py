"""`python -m benchmarks.backup`: `flowlog backup` beside `cp` of the same broker's files.

One topic of four partitions is filled, copied both ways, grown to ten times the size, and copied
again. A backup is on disk when it ends, so `cp` is timed with and without an fsync of its files.
All read from the page cache. The times of flowlog's commands include their start.
"""

from __future__ import annotations

import argparse
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from confluent_kafka import Producer

from benchmarks import report
from benchmarks.servers import cpu_seconds, peak_resident_mb
from flowlog.testing.broker_process import BrokerProcess

TOPIC = "events"
PARTITIONS = 4
VALUE_BYTES = 1_000
QUICK_MB = 2

# A child's `ru_maxrss` begins at its parent's, so the child reads its own peak.
_COMMAND = """
import pathlib, re, sys, time
from flowlog.cli.main import main
code, status = main(sys.argv[1:]), pathlib.Path("/proc/self/status")
peak_kib = re.search(r"VmHWM:\\s*(\\d+)", status.read_text())[1] if status.exists() else "nan"
print(time.process_time(), peak_kib)
sys.exit(code)
"""


@dataclass(frozen=True, slots=True)
class Ran:
    """One command of flowlog."""

    seconds: float
    cpu_s: float
    peak_mb: float


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.backup", description=__doc__)
    parser.add_argument("--mb", type=int, default=400, help="the smaller size (default 400)")
    parser.add_argument("--rounds", type=int, default=3, help="cells are their medians")
    parser.add_argument("--quick", action="store_true", help="seconds, to see that it runs")
    chosen = parser.parse_args(arguments)
    size_mb, rounds = (QUICK_MB, 1) if chosen.quick else (chosen.mb, chosen.rounds)
    with (
        tempfile.TemporaryDirectory(prefix="flowlog-bench-") as folder,
        BrokerProcess(Path(folder) / "broker") as broker,
    ):
        print(report.machine())
        _flowlog("topics", "create", TOPIC, "-p", PARTITIONS, "-b", broker.bootstrap)
        columns = []
        for more_mb in (size_mb, 9 * size_mb):
            _fill(broker, more_mb)
            columns.append([_round(broker, Path(folder) / "copy") for _ in range(rounds)])
    rows = [
        [name, *(report.number(median(one[name] for one in column)) for column in columns)]
        for name in columns[0][0]
    ]
    print(report.markdown(["", f"{size_mb} MB", f"{10 * size_mb} MB"], rows))
    return 0


def _fill(broker: BrokerProcess, size_mb: int) -> None:
    failures: list[object] = []
    settings = {"linger.ms": 20, "delivery.report.only.error": True}
    settings |= {"bootstrap.servers": broker.bootstrap, "enable.idempotence": True}
    producer = Producer(settings, on_delivery=lambda error, _: failures.append(error))
    value = random.Random(93).randbytes(VALUE_BYTES)
    for number in range(size_mb * 10**6 // VALUE_BYTES):
        producer.produce(TOPIC, value, partition=number % PARTITIONS)
        if number % 50_000 == 0:
            producer.flush()
    producer.flush()
    assert not failures, failures[0]
    _sync(broker.data_dir)


def _round(broker: BrokerProcess, folder: Path) -> dict[str, float]:
    size_mb = sum(path.stat().st_size for path in broker.data_dir.rglob("*.log")) / 1e6
    started_s = time.perf_counter()
    subprocess.run(["cp", "-R", broker.data_dir, folder], check=True)
    cp_s = time.perf_counter() - started_s
    _sync(folder)
    synced_s = time.perf_counter() - started_s
    shutil.rmtree(folder)

    target, broker_cpu_s = folder / "target", cpu_seconds(broker.pid)
    full = _flowlog("backup", target, "-b", broker.bootstrap)
    broker_cpu_s = cpu_seconds(broker.pid) - broker_cpu_s
    again = _flowlog("backup", target, "-b", broker.bootstrap)
    verified = _flowlog("backups", "verify", target)
    restored = _flowlog("restore", target, "--data-dir", folder / "restored")
    shutil.rmtree(folder)
    return {
        "`cp`, MB/s": size_mb / cp_s,
        "`cp` and fsync, MB/s": size_mb / synced_s,
        "backup, MB/s": size_mb / full.seconds,
        "backup's speed over that of `cp`": cp_s / full.seconds,
        "backup's speed over that of `cp` and fsync": synced_s / full.seconds,
        "backup, CPU s": full.cpu_s,
        "broker meanwhile, CPU s": broker_cpu_s,
        "backup with nothing new, s": again.seconds,
        "verify, MB/s": size_mb / verified.seconds,
        "restore, MB/s": size_mb / restored.seconds,
        "backup, peak MB": full.peak_mb,
        "broker, peak MB": peak_resident_mb(broker.pid) or float("nan"),
        "restore, peak MB": restored.peak_mb,
    }


def _flowlog(*words: object) -> Ran:
    command, started_s = [sys.executable, "-c", _COMMAND, *map(str, words)], time.perf_counter()
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    seconds = time.perf_counter() - started_s
    assert done.returncode == 0, done.stderr
    cpu_s, peak_kib = map(float, done.stdout.split()[-2:])
    return Ran(seconds, cpu_s, peak_kib * 1024 / 1e6)


def _sync(folder: Path) -> None:
    for path in folder.rglob("*.log"):
        with path.open("rb") as file:
            os.fsync(file.fileno())


if __name__ == "__main__":
    sys.exit(main())
