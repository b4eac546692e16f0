"""Live producers whose partitions only seem silent, or only seem busy, beside faults of the workers.

By the rule for time, none of their good records may be late: each producer is heard within the wait,
keeps its delay, or is held up by the broker or by the app's own step. And while the useless records
and the aborted transactions keep coming, all windows must close and the state must shrink.
"""

import asyncio
import json
import random
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import count, product
from unittest.mock import patch

import flowlog as fl
from flowlog.streams.partitioner import partition_of
from flowlog.streams.runtime.memory import worker as memory_worker
from flowlog.streams.transports.memory.log import Transaction
from flowlog.streams.transports.memory.readers import MemoryInput
from flowlog.testing.workers import WorkerSimulation
from tests.streams.accepted_apps import Warnings
from tests.streams.simulation import runs

WAIT_S, JOIN_WAIT_S = 2, 5
BUSY_GAP_S = 0.7
INPUT_S = 9
"""For so long good records are written. Afterwards only one partition's heartbeats move time."""
CLOSING_MAX_S = 60
KEPT_ROWS_MAX = 8
WITHIN_MS = 500
YEAR_MS = 365 * 86_400_000
HABITS = "busy", "lags", "rare", "rare", "useless", "useless", "empty"


@dataclass
class Event:
    id: int
    """0 in heartbeats and useless records."""
    at: int


class LiveApp:
    """The topics a and b lead to a window, to a join, or to state with a `ttl`."""

    def __init__(self, pick):
        self.kind = pick.choice(("window", "window", "window", "inner", "left", "ttl"))
        # An app may not combine a topic that it writes with another one.
        self.has_own_topic = self.kind == "window" and pick.random() < 0.5
        self.topics = "a" if self.has_own_topic else "ab"
        self.partitions = pick.choice((1, 2)) + self.has_own_topic
        self.has_by = self.has_own_topic or pick.random() < 0.5
        self.app = fl.App("live", partitions=self.partitions, wait=f"{WAIT_S}s", on_error="skip")
        sides = [self.app.topic(name, key=str, value=Event, ts="at") for name in self.topics]
        if self.has_own_topic:
            results = self._window(self._moved(self._through_own_topic(sides[0]), "own2"))
        elif self.kind in ("inner", "left"):
            results = self._join(self._moved(sides[0], "a2"), self._moved(sides[1], "b2"))
        elif self.kind == "window":
            results = self._window(self._moved(sides[0].merge(sides[1]), "both"))
        else:
            results = self._with_ttl(sides[0].merge(sides[1]))
        results.to(self.app.topic("out", value=list[int]))

    def __str__(self):
        return str({name: value for name, value in vars(self).items() if name != "app"})

    def _through_own_topic(self, stream):
        own = self.app.topic("own", key=str, value=Event, ts="at")

        @self.app.stream(stream, to=own)
        async def call(event: Event) -> Event:
            await asyncio.sleep(0)
            return event

        return own

    def _moved(self, stream, name):
        return stream.by(lambda _: "all", name=name, key=str) if self.has_by else stream

    def _window(self, stream):
        agg = fl.agg(ids=fl.collect("id"))
        table = self.app.table(stream, name="ids", agg=agg, window=fl.tumbling("1s"), emit="close")

        @self.app.stream(table)
        def closed(row: dict) -> fl.Rec[str, list[int]]:
            return fl.rec(row["ids"], key="ids")

        return closed

    def _join(self, left, right):
        @self.app.join(left, right, within=WITHIN_MS, how=self.kind)
        def kept(first: Event, second: Event | None) -> list[int]:
            return [first.id, second.id] if second else []

        return kept

    def _with_ttl(self, stream):
        stream.by(lambda event: str(event.at), name="times", key=str).count(name="kept", ttl="1s")
        return stream.map(lambda event: [event.id], value=list[int])

    def batch(self, good):
        """The results for these (topic, partition, event)."""
        if self.kind in ("window", "ttl"):
            return sorted(event.id for _, _, event in good)
        return sorted(
            [first.id, second.id]
            for (left, left_number, first), (right, right_number, second) in product(good, good)
            if (left, right) == ("a", "b") and abs(first.at - second.at) <= WITHIN_MS
            if self.has_by or left_number == right_number
        )

    def results(self, simulation):
        rows = [json.loads(message.value()) for message in simulation.cluster.read("out")]
        if self.kind in ("window", "ttl"):
            return sorted(id_ for ids in rows for id_ in ids if id_)
        return sorted(ids for ids in rows if ids and all(ids))


class Producers:
    """Plans all writes. `good` has the records that must count."""

    def __init__(self, simulation, app, *, has_aborts):
        self._simulation, self._app, self._pick = simulation, app, simulation.random
        self._clock = simulation.cluster.clock
        self._start_s, self._start_ms = self._clock.now_s, self._clock.now_ms()
        self._outage_s = self._pick.uniform(2, 5)
        self._back_s = self._outage_s + self._pick.choice((0, 2.5, 4))
        self._reconnect_s = {}
        self.good = []
        for part in product(app.topics, range(app.partitions)):
            self._reconnect_s[part] = self._pick.uniform(0, 0.8 * WAIT_S)
            # Without `by`, each task needs a partition that moves its time.
            is_leading = part[0] == "a" and not (part[1] and app.has_by)
            habit = "leads" if is_leading else self._pick.choice(HABITS)
            if has_aborts and habit in ("useless", "empty"):
                habit = "aborts"
            simulation.note(f"{part}: {habit}")
            self._plan(part, habit)
        simulation.note(f"the broker is away from {self._outage_s:.1f} to {self._back_s:.1f} s")

    @property
    def is_broker_away(self):
        return self._outage_s <= self._clock.now_s - self._start_s < self._back_s

    def _plan(self, part, habit):
        if habit == "empty":
            return
        gap_s, delay_s = BUSY_GAP_S, 0
        if habit == "lags":
            delay_s = 3 * WAIT_S
        elif habit == "rare":
            gap_s, delay_s = (
                self._pick.uniform(1.2, 2) * WAIT_S,
                self._pick.uniform(0, 0.7) * WAIT_S,
            )
        end_s = INPUT_S + CLOSING_MAX_S if habit in ("leads", "useless", "aborts") else INPUT_S
        for number in range(int(end_s / gap_s) + 1):
            at_s = number * gap_s
            event = Event(0, self._start_ms + round((at_s - delay_s) * 1000))
            is_aborted = habit == "aborts" and number > 0
            if habit == "useless" and number:
                event.at = self._pick.choice(
                    ("no time", event.at + YEAR_MS, event.at - 20 * YEAR_MS)
                )
            elif at_s < INPUT_S and not is_aborted:
                event.id = len(self.good) + 1
                self.good.append((*part, event))
            if self._outage_s <= at_s and self._outage_s < self._back_s:
                at_s = max(at_s, self._back_s + self._reconnect_s[part])
            self._simulation.plan(at_s, partial(self._write, part, event, is_aborted))

    def _write(self, part, event, is_aborted):
        keys = (b"%d" % number for number in count())
        key = next(key for key in keys if partition_of(key, self._app.partitions) == part[1])
        row = key, json.dumps(vars(event)).encode(), self._clock.now_ms(), None, None
        if not is_aborted:
            self._simulation.write(part[0], row)
            return
        cluster, transaction = self._simulation.cluster, Transaction(self._clock.now_s)
        cluster.write(part[0], row, transaction=transaction)
        abort = partial(cluster.end_transaction, transaction, is_aborted=True)
        self._simulation.plan(self._pick.uniform(0, 2 * BUSY_GAP_S), abort)


@contextmanager
def outages_and_slow_calls(simulation, app, producers):
    """Workers fetch no input while the broker is away, and one call takes longer than the wait."""
    poll = MemoryInput.poll
    inputs = set(product(("a", "b", "own"), range(app.partitions)))
    calls_s = [3 * WAIT_S, *[0] * simulation.random.randint(1, 5)]

    def poll_unless_away(reader, *arguments, **options):
        reader.cut_off = inputs if producers.is_broker_away else set()
        reader._machine.call_s = lambda: calls_s.pop() if calls_s else 0
        return poll(reader, *arguments, **options)

    def break_connections():
        if producers.is_broker_away:
            simulation.cluster.away_s = simulation.cluster.clock.now_s

    for second in range(INPUT_S):
        simulation.plan(second, break_connections)
    with (
        patch.object(MemoryInput, "poll", poll_unless_away),
        patch.object(
            memory_worker, "TIMING", replace(memory_worker.TIMING, join_wait_s=JOIN_WAIT_S)
        ),
    ):
        yield


def problems(simulation, app, producers):
    """What is still wrong or missing."""
    results, batch = app.results(simulation), app.batch(producers.good)
    if results != batch:
        yield f"has {results}, and not {batch}"
    tasks = [task for session in simulation.sessions() for task in session.tasks.running.values()]
    stores = [task.stores["kept"] for task in tasks if "kept" in task.stores]
    row_counts = [len(list(store.scan(b"", None))) for store in stores]
    if app.kind != "window" and (len(stores) < app.partitions or max(row_counts) > KEPT_ROWS_MAX):
        yield f"its stores have {row_counts} rows"


def run(seed, fault_seed):
    app = LiveApp(random.Random(seed))
    with Warnings() as warnings, closing(WorkerSimulation(app.app, fault_seed)) as simulation:
        producers = Producers(simulation, app, has_aborts=seed % 4 == 1)
        with outages_and_slow_calls(simulation, app, producers):
            simulation.start_workers(simulation.random.randint(1, 2))
            if fault_count := simulation.random.choice((0, 1, 3)):
                simulation.disturb(INPUT_S, fault_count=fault_count)
            else:
                simulation.run_for(INPUT_S)
            for _ in range(CLOSING_MAX_S - 10):  # It ends while the useless records still come.
                simulation.run_for(1)
                if not (differences := list(problems(simulation, app, producers))):
                    break
        return runs.Outcome(app, simulation, differences, list(warnings))
