"""Restores two stores into the RocksDB that they share, for each pair of kinds of store.

A worker fills one store of each kind on a cluster in memory. The real restorer then reads two of these
changelogs at once. So the times leave out the fetches, and include RocksDB's threads.
"""

from __future__ import annotations

import gc
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from itertools import combinations_with_replacement
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import flowlog as fl
from benchmarks.streams.drain import WrongAnswersError
from flowlog.client.offsets import Partition
from flowlog.streams.runtime.restoring.follower import StoreToRestore
from flowlog.streams.runtime.restoring.restorer import RestoreJob, Restorer
from flowlog.streams.state.budget import StateMemory
from flowlog.streams.state.indexing import attach_indexes
from flowlog.streams.state.rocks_folders import StoreFolders
from flowlog.streams.topology.topology import TaskId
from flowlog.streams.topology.upkeep.indexers import indexers_of
from flowlog.streams.transports.memory.cluster import START_MS
from flowlog.streams.transports.memory.transport import MemoryTransport
from flowlog.testing.workers import Faults, WorkerSimulation

KINDS: Final = "table", "indexed", "windows", "panes", "sessions", "join", "sorter", "state-map"
START_S: Final = 60.0


@dataclass
class Click:
    ms: int


def build() -> fl.App:
    app = fl.App("shared", partitions=1)
    clicks, more = (app.topic(name, key=str, value=Click) for name in ("clicks", "more"))
    clicks.count(name="table")
    clicks.count(name="indexed").index(lambda count: count, name="count")
    clicks.count(name="windows", window=fl.tumbling("1h"))
    clicks.count(name="panes", window=fl.hopping("1d", every="1h"), emit="close")
    clicks.count(name="sessions", window=fl.session("1h"))
    clicks.in_order(grace="1h", name="sorter")

    @app.join(clicks, more, within="1h", name="join")
    def first(left: Click, right: Click) -> Click:
        return left

    @app.stream(clicks)
    def state(click: Click, map: fl.StateMap[int, int]) -> None:
        map[click.ms] = 1

    return app


class Changelogs:
    """One of each kind, after a record for each of so many keys, which come in no order."""

    def __init__(self, key_count: int) -> None:
        app = build()
        self._topology = app.topology()
        self._nodes = {node.name: node for _, node in self._topology.stores()}
        with closing(WorkerSimulation(app, 0, faults=Faults(False, False, False))) as simulation:
            simulation.start_workers(1)
            simulation.run_for(START_S)
            for number in range(key_count):
                key = b"%08x" % (number * 2_654_435_761 % 2**32)
                simulation.write("clicks", (key, b'{"ms":%d}' % number, START_MS, None, None))
            simulation.settle()
            tasks = simulation.sessions()[0].tasks.running.values()
            stores = {name: store for task in tasks for name, store in task.stores.items()}
            self.rows = {name: list(store.scan(b"", None)) for name, store in stores.items()}
        self._cluster = simulation.cluster

    def restore(self, kinds: Sequence[str]) -> float:
        """The CPU seconds that it takes. Raises WrongAnswersError if a store gets other rows."""
        names, cluster = [f"{kind}-{n}" for n, kind in enumerate(kinds)], self._cluster
        transport, items = MemoryTransport(cluster), []
        with TemporaryDirectory(prefix="flowlog-bench-") as folder, ExitStack() as stack:
            folders = StoreFolders(Path(folder), StateMemory(), [names])
            for name, node in zip(names, map(self._nodes.__getitem__, kinds), strict=True):
                store = stack.enter_context(closing(folders.open_store(name, 0)))
                attach_indexes(store, indexers_of(node))
                cluster.topics[name] = cluster.topics[self._topology.changelog_of(node)]
                items.append(StoreToRestore(node, store, Partition(name, 0)))
            job, started_s = RestoreJob(TaskId(0, 0), START_MS, items), time.process_time()
            with closing(Restorer(transport, transport.open_admin())) as restorer:
                restorer.submit([job])
            items[0].store.flush()
            cpu_s = time.process_time() - started_s
            if job.error is not None:
                raise job.error
            for one in items:
                if list(one.store.scan(b"", None)) != self.rows[one.node.name]:
                    raise WrongAnswersError(f"the restore of {one.node.name} gave other rows")
        return cpu_s


def compare_pairs(key_count: int) -> None:
    """Print each pair's time, and how that compares with the two restores alone."""
    changelogs = Changelogs(key_count)
    gc.freeze()  # Otherwise each full collection walks through the cluster's records.
    changelogs.restore(["table"])  # The first one imports RocksDB.
    alone_s = {kind: changelogs.restore([kind]) for kind in KINDS}
    for kind, cpu_s in alone_s.items():
        print(
            f"{kind} alone, {len(changelogs.rows[kind]):,} rows: {cpu_s:.2f} s of CPU", flush=True
        )
    for pair in combinations_with_replacement(KINDS, 2):
        cpu_s = changelogs.restore(pair)
        ratio = cpu_s / sum(alone_s[kind] for kind in pair)
        print(
            f"{' and '.join(pair)}: {cpu_s:.2f} s of CPU, {ratio:.1f} times their sum", flush=True
        )
