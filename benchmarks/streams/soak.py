"""Run an app at 200 events a second for a long time: what levels off, and what grows?

A broker and a worker run with their default settings. Each sample is appended to a file as a line of JSON;
`--report` judges such a file again. Compaction and rewrites make sawteeth of about half an hour, so the verdict
compares the peaks of the second and the last third of the run. It means little for a run of under 90 minutes.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import signal
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from benchmarks.report import machine, markdown, number
from benchmarks.servers import cpu_seconds, resident_mb
from benchmarks.streams.program import Program
from benchmarks.streams.programs import flowlog_trickle as trickle
from flowlog.broker.storage.files.names import PARTITION_METADATA
from flowlog.broker.storage.files.text_formats import (
    CorruptCheckpointError,
    decode_partition_metadata,
)
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.streams.transports.kafka.admin import KafkaAdmin
from flowlog.testing.broker_process import BrokerProcess

LEVEL: Final = 0.05
"""A peak that rises by less than this share counts as level."""

Sample = dict[str, float]


def wait_for_topics(worker: Program, admin: KafkaAdmin) -> None:
    """The worker creates them."""
    names = {one.name for one in trickle.build().topology().internal_topics}
    worker.wait_until(lambda: names <= admin.partition_counts().keys(), "create its topics", 120)


def of_process(who: str, pid: int) -> Sample:
    return {
        f"{who}: memory, MB": resident_mb(pid) or 0,
        f"{who}: descriptors": len(os.listdir(f"/proc/{pid}/fd")),
        f"{who}: threads": len(os.listdir(f"/proc/{pid}/task")),
    }


def cpu_with_children(pid: int) -> float:
    """The broker's cleaner is a child, which counts once it has ended."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return cpu_seconds(pid) + sum(map(int, fields[13:15])) / os.sysconf("SC_CLK_TCK")


def of_files(who: str, root: Path) -> Sample:
    """Bytes and count of each kind of file. Its kind is its name without numbers, and its topic's role."""
    found = Counter[str]()
    for folder, _, names in os.walk(root):
        role = _topic_role(Path(folder)) if PARTITION_METADATA in names else ""
        for name in names:
            with suppress(FileNotFoundError):
                size_bytes = os.stat(f"{folder}/{name}").st_size
                kind = f"{who}: {role}{re.sub(r'[0-9]+', '*', name)}"
                found.update({f"{kind}, bytes": size_bytes, f"{kind}, files": 1})
    return dict(found)


def _topic_role(folder: Path) -> str:
    try:
        topic = decode_partition_metadata((folder / PARTITION_METADATA).read_bytes()).topic
    except OSError, CorruptCheckpointError:
        return "new topic "
    if topic.startswith("__"):
        return f"{topic} "
    role = next((one for one in ("changelog", "repartition") if one in topic), None)
    return f"{role or ('input or output' if topic.startswith(f'{trickle.NAME}-') else 'app log')} "


def soak(minutes: float, every_s: float, path: Path) -> None:
    """Raises ProgramFailedError if the worker ends."""
    with (
        tempfile.TemporaryDirectory(prefix="flowlog-bench-") as folder,
        BrokerProcess(Path(folder, "data")) as broker,
        Program(trickle.command(broker.bootstrap, f"{folder}/state")) as worker,
        path.open("a", buffering=1) as lines,
    ):
        wait_for_topics(worker, KafkaAdmin(Cluster(ClientSettings(broker.bootstrap))))
        pids = {"broker": broker.pid, "worker": worker.pid}
        used = {who: cpu_with_children(pid) for who, pid in pids.items()}
        began_s = last_s = time.monotonic()
        with closing(trickle.Events(broker.bootstrap)) as events:
            while last_s - began_s < minutes * 60:
                events.write_for(every_s)
                worker.check_running()
                now_s = time.monotonic()
                sample: Sample = {"seconds": now_s - began_s}
                for who, pid in pids.items():
                    before, used[who] = used[who], cpu_with_children(pid)
                    sample[f"{who}: CPU, % of a core"] = (
                        100 * (used[who] - before) / (now_s - last_s)
                    )
                    sample |= of_process(who, pid)
                sample |= of_files("broker", Path(folder, "data"))
                sample |= of_files("worker", Path(folder, "state"))
                print(json.dumps(sample), file=lines)
                last_s = now_s


def verdicts(samples: Sequence[Sample]) -> list[list[str]]:
    """For each measure: its peak in the second and in the last third, and the verdict. CPU has means."""
    third = len(samples) // 3
    earlier, later = samples[-2 * third : -third], samples[-third:]
    hours = (later[-1]["seconds"] - earlier[-1]["seconds"]) / 3600
    rows = []
    for name in sorted({name for one in samples for name in one} - {"seconds"}):
        thirds = ([one.get(name, 0) for one in part] for part in (earlier, later))
        before, after = (sum(x) / len(x) if "CPU" in name else max(x) for x in thirds)
        is_level = after <= before * (1 + LEVEL)
        verdict = "level" if is_level else f"grows by {number((after - before) / hours)} an hour"
        rows.append([name, number(before), number(after), verdict])
    return rows


def report(path: Path) -> None:
    samples = [json.loads(line) for line in path.read_text().splitlines()]
    if len(samples) < 3:
        print(f"{path} has too few samples for a verdict")
        return
    print(f"{samples[-1]['seconds'] / 60:.1f} minutes on {machine()}; the samples are in {path}\n")
    print(markdown(["", "second third", "last third", "verdict"], verdicts(samples)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=120)
    parser.add_argument("--every", type=float, default=10, help="seconds between samples")
    parser.add_argument("--samples", type=Path, default=Path("soak.jsonl"), help="is overwritten")
    parser.add_argument("--report", action="store_true", help="only judge the file of samples")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        if not options.report:
            options.samples.write_text("")
            with suppress(KeyboardInterrupt):
                soak(options.minutes, options.every, options.samples)
    finally:
        report(options.samples)


if __name__ == "__main__":
    main()
