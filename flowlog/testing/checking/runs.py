"""Runs an app on simulated workers for `fl.testing.check`, with or without injected faults.

The records go to the workers one at a time, as in `app.test()`.

A fault delays a record. If later ones overtook it, a correct app could give other results, so each
record is finished before the next is written. For the same reason the wall clock stands still.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from itertools import count
from typing import Final, Literal

from flowlog.errors import ConfigError
from flowlog.streams.ports import BY_KEY
from flowlog.streams.queries.local import QueryService
from flowlog.streams.runnable import RunnableApp
from flowlog.streams.runtime.memory.worker import MemoryWorker
from flowlog.streams.topology.graph.resources import Fakes
from flowlog.streams.topology.topology import Topology
from flowlog.streams.transports.memory.cluster import START_MS, VirtualClock
from flowlog.testing.workers import WORKERS_MAX, Faults, WorkerSimulation

from .inputs import Advance, Send
from .results import Results, results_of
from .variables import Variables

PARTITIONS: Final = 3
FAULTS_PER_RUN: Final = 6

Kind = Literal["undisturbed", "delays", "faults"]
"""undisturbed: one worker. delays: several, which only start late and pause briefly."""


class _StillClock(VirtualClock):
    """A virtual clock whose wall time moves only when the input says so."""

    wall_ms = START_MS
    idle_ms = 0
    """How far it has advanced since the last record; `idle_close` counts this."""

    def now_ms(self) -> int:
        return self.wall_ms


class _TestedApp:
    """A wrapper that runs the app under test with a test's time rules and several partitions."""

    def __init__(self, app: RunnableApp, partitions: int | None, fakes: Fakes | None) -> None:
        self._app = app
        self._topology = app.topology().for_tests(fakes)
        declared = (topic.partitions for topic in self._topology.external_topics)
        self.name = app.name
        self.processing = app.processing
        self.replication_factor = None
        self.partitions = partitions or app.partitions or next(filter(None, declared), PARTITIONS)

    def topology(self) -> Topology:
        return self._topology

    def set_query_service(self, queries: QueryService | None) -> None:
        self._app.set_query_service(queries)


class Runs:
    """A runner of one app on one input, any number of times."""

    def __init__(
        self,
        app: RunnableApp,
        steps: Sequence[Send | Advance],
        partitions: int | None,
        fakes: Fakes | None = None,
    ) -> None:
        self._app = _TestedApp(app, partitions, fakes)
        self._steps = steps
        self.out_of_order: dict[str, str] = {}
        """By step, the warning that it got a key's records out of order without any fault."""
        topology = self._app.topology()
        self.variables = Variables(app.topology())  # without the fakes: all workers share those
        is_timed = any(node.time.affects_results for _, node in topology.stores())
        self._quiet_s = None if is_timed else 0.25

    def run(self, kind: Kind, seed: int = 0, *, shares_variables: bool = False) -> Results:
        """Run the app once, and return its results.

        Raises whatever stops a worker. Without faults the workers always share variables.
        """
        has_faults = kind == "faults"
        faults = Faults(
            ends_workers=has_faults,
            loses_work=has_faults and self._app.processing != "at_least_once",
            slows_workers=False,
        )
        clock = _StillClock()
        simulation = WorkerSimulation(self._app, seed, clock=clock, faults=faults)
        owns_variables = has_faults and not shares_variables

        def switch(worker: MemoryWorker | None) -> None:
            self.variables.switch(worker if owns_variables else simulation)
            if worker is not None and worker.session is not None:
                for task in worker.session.tasks.running.values():
                    task.progress.idleness.given_idle_ms = clock.idle_ms

        simulation.on_switch = switch
        try:
            with closing(simulation):
                self._drive(simulation, clock, kind)
                if kind == "undisturbed":
                    for session in simulation.sessions():
                        self.out_of_order |= session.out_of_order
                return results_of(simulation, self._app.topology())
        finally:
            self.variables.switch(None)

    def _drive(self, simulation: WorkerSimulation, clock: _StillClock, kind: Kind) -> None:
        rng = simulation.random
        cluster = simulation.cluster
        turns = count()
        for step in self._steps:
            if isinstance(step, Send) and step.topic.name not in cluster.topics:
                cluster.create_topic(step.topic.name, self._app.partitions)
        simulation.start_workers(1 if kind == "undisturbed" else rng.randint(2, WORKERS_MAX))
        simulation.settle(self._quiet_s)
        rate = {"undisturbed": 0, "delays": 1, "faults": FAULTS_PER_RUN / len(self._steps)}[kind]
        for step in self._steps:
            is_disturbed = rng.random() < rate
            if is_disturbed and kind == "faults" and rng.random() < 0.4:
                self._restart(simulation)
            if isinstance(step, Advance):
                clock.wall_ms += step.duration_ms
                if is_disturbed and kind == "faults":
                    simulation.fail_next_commit()
                clock.idle_ms += step.duration_ms
                simulation.settle()
                continue
            clock.idle_ms = 0
            simulation.write(step.topic.name, step.row, _partition(simulation, step, turns))
            if is_disturbed and kind == "faults" and rng.random() < 0.5:
                simulation.fail_next_commit()
            elif is_disturbed:
                simulation.disturb(0.5, fault_count=2)
            simulation.settle(self._quiet_s)
        if kind == "faults":  # The tables must also be right after a restore.
            self._restart(simulation)

    def _restart(self, simulation: WorkerSimulation) -> None:
        simulation.stop_workers()
        simulation.start_workers(simulation.random.randint(1, WORKERS_MAX))
        simulation.settle()


def _partition(simulation: WorkerSimulation, send: Send, turns: count[int]) -> int:
    """Choose the partition for a record.

    Records without a key take turns of their own, so that all runs place them alike.
    """
    topic = send.topic
    key, value, *_ = send.row
    partition_count = len(simulation.cluster.topics[topic.name])
    if send.partition is not None:
        if not 0 <= send.partition < partition_count:
            raise ConfigError(
                f"topic {topic.name} has no partition {send.partition}",
                hint=f"it has {partition_count}; check takes partitions=",
            )
        return send.partition
    if topic.partitioner is not None:
        return topic.choose_partition(key, value, partition_count)
    return BY_KEY if key is not None else next(turns) % partition_count
