"""Runs generated chains of views on several workers that get killed, and checks each commit against DuckDB.

python -m tests.views.every_commit --seeds 2000
python -m tests.views.every_commit --first 17 --seeds 1 --show      # one seed, with its plans

Each task adds a *probe* to each of its commits, with its offsets and the rows of views that it publishes.
The committed probes and their commit batches give the order in which the input was taken. A view's
table must always equal DuckDB's answer for the input up to an earlier probe, and never go back to an
earlier one.

Most seeds make parts, steps and commits tiny, so that changes are cut into many commits. In some, the last
view is added with a backfill while the app runs.
"""

from __future__ import annotations

import pickle
import sys
from collections import Counter, defaultdict, deque
from contextlib import ExitStack, closing
from copy import copy
from dataclasses import dataclass
from datetime import timedelta
from functools import cache
from unittest.mock import patch

import flowlog as fl
from flowlog.streams.api.table import Table
from flowlog.streams.control.watches.app_topics import AppTopics
from flowlog.streams.errors import TopologyError
from flowlog.streams.operators.gathering import inbox
from flowlog.streams.operators.gathering.commit_batches import unpack_part
from flowlog.streams.operators.operator import Operator
from flowlog.streams.runtime.jobs import due_results, scheduler
from flowlog.streams.runtime.results import commit_batch_writer
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.transports.memory.cluster import VirtualClock
from flowlog.testing.workers import WorkerSimulation

from . import against_duckdb
from .random_queries import TABLES
from .random_values import START, Row

PROBES, GATHER_TOPIC = "probes", "app-flowlog-views-repartition"
OFF_THE_HOUR = timedelta(minutes=10)
"""The queries compare the clock with whole hours, and a simulation takes less than this."""


class FalseAnswerError(AssertionError):
    """A view has published what never was true."""


@dataclass
class Probe:
    """What one commit of one task has read and published.

    writer: the key of its commit batch; None if it has sent none.
    rows: by view, each changed key with its row, or None.
    mixed: the views whose scans have to wait after this commit.
    """

    partition: int
    offsets: dict[str, int]
    now_ms: int
    rows: dict[str, list[tuple[bytes, tuple | None]]]
    mixed: set[str]
    writer: bytes | None


def flush_with_probe(views):
    flush = Task.flush

    def probing(task, joint_watermarks=None):
        if not flush(task, joint_watermarks):
            return False
        nodes = [node for node in task.sub_topology.stores if node.name in views]
        rows = {
            node.name: [
                (key, stored and _row_of(node, stored))
                for key, stored in task.pipeline.store_writer._flushed[node.name].changes
            ]
            for node in nodes
        }
        held = task.pipeline.views._views if task.pipeline.views else {}
        mixed = {name for name, view in held.items() if view.staged.hold > 1}
        writer = task.outputs.commit_batches._key if task.outputs.commit_batch_row_count() else None
        probe = Probe(
            task.partition, dict(task.next_offsets), task.wall_clock(), rows, mixed, writer
        )
        task.outputs.add_to(PROBES, 0, [(b"", pickle.dumps(probe), 1)])
        return True

    return probing


def _row_of(node, stored):
    return tuple(node.result_serde.decode(node.stored_value(stored)[1]).values())


class BusyRun(against_duckdb.Run):
    """Up to three views, of which the later ones mostly read the earlier ones."""

    view_counts = (1, 1, 2, 2, 3)
    partitioned = False

    def declare(self) -> fl.App:
        self._partitions = self.random.choice((1, 2, 3))
        self._first_app = None
        if self.random.random() < 0.3:
            try:
                self._first_app = self._app(list(self.queries)[:-1])
                app = self._app(self.queries, backfilled=list(self.queries)[-1])
                app.topology()
            except TopologyError, fl.ConfigError:  # It takes a rebuild, or has nothing to fill.
                self._first_app = None
            else:
                return app
        return self._app(self.queries)

    def _app(self, names, backfilled=""):
        app, self.views = fl.App("app", partitions=self._partitions), {}
        for name in self.read:
            source = (app.table if name in TABLES else app.topic)(name, value=Row)
            if name not in TABLES:
                source.count(name=f"{name}-count")  # So that it is read before any view is added.
        for name in names:
            options = {"partitioned": self.partitioned, "backfill": name == backfilled}
            self.views[name] = app.view(name, self.queries[name], keep_streams=True, **options)
            self.views[name].to(f"{name}-out")
        return app

    def run(self, app: fl.App | None = None) -> None:
        app, random = app or self.declare(), self.random
        tables = {name for name, view in self.views.items() if isinstance(view, Table)}
        clock = VirtualClock(int((START + OFF_THE_HOUR).timestamp() * 1000))
        with ExitStack() as stack:
            stack.enter_context(patch.object(Task, "flush", flush_with_probe(tables)))
            stack.enter_context(
                patch.object(AppTopics, "maybe_trim")
            )  # The commit batches are read later.
            for owner, name, value in self._small_sizes():
                stack.enter_context(patch.object(owner, name, value))
            simulation = WorkerSimulation(
                self._first_app or app, random.randrange(2**32), clock=clock
            )
            stack.enter_context(closing(simulation))
            simulation.cluster.create_topic(PROBES, 1)
            self._simulate(simulation, app)
            history = History(self, simulation.cluster)
            plans = simulation.sessions()[-1].topology.view_plans
            is_flawed = any(plan.flaw for plan in plans.values()) and not self.partitioned
            for name in self.views:
                if name not in tables:
                    history.check_stream(name)
                elif (
                    is_flawed and name == list(self.views)[-1]
                ):  # It reads a stored, partitioned view.
                    history.check_end(name)
                elif name in plans and plans[name].is_gathered:
                    history.check_answers(name)
                else:
                    history.check_rows(name)

    def _small_sizes(self):
        random = self.random
        if random.random() < 0.7:
            yield commit_batch_writer, "PART_BYTES", random.choice((1, 300))
            yield inbox, "STEP_BYTES", 1
            yield Operator, "step_rows", random.choice((1, 2, 5))
            yield due_results, "CHUNK_ROWS", random.choice((1, 3))
            yield scheduler, "WORK_S", 0
            # Half of the seeds hold all large changes on disk. A copy draws that, to keep the found seeds.
            yield due_results, "DEFERRED_ROWS_MAX", copy(random).choice((0, 0, 6, 1_000))

    def _simulate(self, simulation, app):
        random, encode = self.random, app.topics[self.read[0]].value_serde.encode
        simulation.start_workers(random.choice((1, 2, 3)))
        simulation.wait_for_group()
        now = START
        for number, next_round in enumerate(self.rounds[1:]):
            if number == 2 and self._first_app is not None:
                simulation.deploy(app)
                simulation.start_workers(random.choice((1, 2, 3)))
            duration_s = random.choice((0.05, 1, 2))
            times_s = sorted(random.uniform(0, duration_s) for _ in next_round.records)
            for delay_s, (name, key, row) in zip(times_s, next_round.records, strict=True):
                time_ms = simulation.cluster.clock.now_ms() - random.choice((0, 0, 5, 90_000))
                record = key.encode(), row and encode(row), time_ms, None, None
                simulation.plan(delay_s, lambda x=name, y=record: simulation.write(x, y))
            if (
                number == 0
            ):  # The checks of a start take an app without commits for one that lost them.
                simulation.run_for(duration_s)
                simulation.settle(0.25)
                continue
            if random.random() < 0.3:
                simulation.fail_next_commit()
            simulation.disturb(duration_s + 0.2, random.choice((0.1, 1, 2)))
            simulation.cluster.clock._wall_offset_ms += (next_round.now - now) // timedelta(
                milliseconds=1
            )
            now = next_round.now
        simulation.disturb(0.5, 1)
        simulation.settle(1)


def probes_of(cluster) -> list[Probe]:
    """The committed probes. Those with commit batches are in the order of these, because two commits may overlap."""
    probes = [pickle.loads(message.value()) for message in cluster.read(PROBES)]
    parts = cluster.read(GATHER_TOPIC) if GATHER_TOPIC in cluster.topics else []
    writers = deque(x.key() for x in parts if x.key() and unpack_part(x.value()).is_last)
    ordered = []
    while probes:
        next_writer = writers.popleft() if probes[0].writer else None
        place = next(at for at, probe in enumerate(probes) if probe.writer == next_writer)
        ordered.append(probes.pop(place))
    return ordered


class History:
    """The committed probes of a run, and DuckDB's answers for the input that they have passed."""

    def __init__(self, run: BusyRun, cluster) -> None:
        self._run, self._cluster = run, cluster
        self._probes = probes_of(cluster)
        self._times = sorted({past.now for past in run.rounds})
        decode = run.views["v1"]._app.topics[run.read[0]].value_serde.decode
        left = defaultdict(list)
        for name in run.read:
            for message in cluster.read(name):
                row = message.value() and decode(message.value())
                left[name, message.partition()].append(
                    (message.offset(), (name, message.key().decode(), row))
                )
        self._records = []
        """In the order in which the commits have passed them."""
        self._counts = []
        """For each probe, how many of those are passed with it."""
        for probe in self._probes:
            for name, end in probe.offsets.items():
                waiting = left[name, probe.partition]
                while waiting and waiting[0][0] < end:
                    self._records.append(waiting.pop(0)[1])
            self._counts.append(len(self._records))
        assert not any(left.values()), "the app has read all its input"
        self._answer = cache(self._answer)

    def _answer(self, view: str, count: int, time_index: int) -> Counter:
        return self._run.answer_for(
            view, self._records[:count], self._times[time_index] + OFF_THE_HOUR
        )

    def _time_count(self, probe: Probe) -> int:
        return sum(time.timestamp() * 1000 <= probe.now_ms for time in self._times)

    def _commits(self, view: str):
        """For each commit that has changed the view: its place, its probe, and the table after it."""
        table, was_mixed = {}, False
        for place, probe in enumerate(self._probes):
            if view in probe.rows and (probe.rows[view] or was_mixed):
                table = {key: row for key, row in (table | dict(probe.rows[view])).items() if row}
                was_mixed = view in probe.mixed
                yield place, probe, Counter(table.values())

    def check_answers(self, view: str) -> None:
        """The whole table is one answer after each commit, unless scans wait. Answers only advance."""
        possible = {(0, 0)}
        for place, probe, table in self._commits(view):
            later = [
                (count, time_index)
                for count in sorted({0, *self._counts[: place + 1]})
                for time_index in range(self._time_count(probe))
                if any(count >= least and time_index >= earliest for least, earliest in possible)
            ]
            if view in probe.mixed:
                self._check_published(view, probe, later)
                continue
            possible = {point for point in later if self._answer(view, *point) == table}
            if not possible:
                raise FalseAnswerError(f"commit {place} of {view} is no answer: {table}")
        self.check_end(view)

    def check_rows(self, view: str) -> None:
        """Each row of a partitioned view belongs to some answer."""
        for place, probe, _ in self._commits(view):
            counts, time_count = range(self._counts[place], -1, -1), self._time_count(probe)
            self._check_published(view, probe, [(x, y) for x in counts for y in range(time_count)])
        self.check_end(view)

    def _check_published(self, view: str, probe: Probe, points) -> None:
        for _, row in probe.rows[view]:
            if row and not any(row in self._answer(view, *point) for point in points):
                raise FalseAnswerError(f"{view} has published {row}, which never was true")

    def check_end(self, view: str) -> None:
        """The table and its output have the last answer."""
        table = [Counter(), *(rows for _, _, rows in self._commits(view))][-1]
        wanted = self._answer(view, len(self._records), len(self._times) - 1)
        assert table == wanted, f"{view} lacks {wanted - table}, and has {table - wanted} too"
        published = {
            key for _, probe, _ in self._commits(view) for key, row in probe.rows[view] if row
        }
        output = {message.key(): message.value() for message in self._cluster.read(f"{view}-out")}
        assert {key for key, value in output.items() if value} <= published
        assert sum(map(bool, output.values())) == wanted.total(), (
            f"{view}-out differs from its table"
        )

    def check_stream(self, view: str) -> None:
        wanted = self._answer(view, len(self._records), len(self._times) - 1)
        decode = self._run.views[view]._app.topics[f"{view}-out"].value_serde.decode
        messages = self._cluster.read(f"{view}-out")
        found = Counter(tuple(decode(message.value()).values()) for message in messages)
        assert not found - wanted, f"{view} has {found - wanted} too"
        is_added = self._run._first_app is not None and view == list(self._run.views)[-1]
        assert is_added or found == wanted, f"{view} lacks {wanted - found}"


class PartitionedRun(BusyRun):
    """The same views on the plan of 0.4.0, which does not keep the promise."""

    partitioned = True


if __name__ == "__main__":
    sys.exit(against_duckdb.main(BusyRun, __doc__))
