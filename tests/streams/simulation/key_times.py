"""Windows with `time_per_key=True`, whose keys run at different speeds, beside faults of the workers.

Each key's records are written in the order of their times, so the windows must equal a batch query.
After `by` or a merge, those records lie in several partitions, among records of keys that are far ahead.
"""

import asyncio
import json
import random
from collections import defaultdict
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from itertools import product

import flowlog as fl
from flowlog.testing.workers import WorkerSimulation
from tests.streams.accepted_apps import Warnings
from tests.streams.random_apps import KEYS, spans
from tests.streams.simulation import commands, runs

SIZE_MS = 20
HOUR_MS = 3_600_000
WINDOWS = {
    "tumbling": partial(fl.tumbling, "20ms"),
    "hopping": partial(fl.hopping, "20ms", every="10ms"),
    "session": partial(fl.session, "20ms"),
}


@dataclass
class Reading:
    sensor: str
    at: int
    id: int
    """0 in the last record of a key, which closes its windows."""


class KeyedApp:
    """One or two topics, perhaps a `by`, a call or a step that sets the times, and one windowed table."""

    def __init__(self, pick):
        self.partitions, self.topics = pick.choice((1, 2, 3)), pick.choice(("a", "a", "ab"))
        self.has_by, self.kind = pick.random() < 0.7, pick.choice(list(WINDOWS))
        self.step = pick.choice(("", "", "call", "call after by", "sets times"))
        self.is_rebuilt, self.is_backlog = pick.random() < 0.15, pick.random() < 0.3
        self.records = list(self._pages(pick))

    def __str__(self):
        return str({name: value for name, value in vars(self).items() if name != "records"})

    def version(self, number):
        app = fl.App("keyed", version=number, partitions=self.partitions, wait="1s")
        ts = None if self.step == "sets times" else "at"
        first, *others = (app.topic(name, key=str, value=Reading, ts=ts) for name in self.topics)
        stream = first.merge(*others) if others else first

        async def call(reading: Reading) -> Reading:
            await asyncio.sleep(0)
            return reading

        def dated(reading: Reading) -> Reading:
            return fl.rec(reading, timestamp=reading.at)

        if self.step in ("call", "sets times"):
            stream = app.stream(stream)(call if self.step == "call" else dated)
        if self.has_by:
            stream = stream.by("sensor", name="sensors")
        if self.step == "call after by":
            stream = app.stream(stream)(call)
        table = app.table(
            stream,
            name="windows",
            agg=fl.agg(ids=fl.sum(lambda reading: reading.id and 1 << reading.id)),
            window=WINDOWS[self.kind](retention="50ms", time_per_key=True),
            emit="close",
            late=app.topic("late", value=Reading),
        )
        table.to("out")
        return app

    def _pages(self, pick):
        """The records in the order in which they are written: some of one key, then some of another."""
        ids, left = iter(range(1, 61)), {}
        for key in KEYS:
            at = 1_000 + pick.choice((0, 100, HOUR_MS))
            left[key] = [
                Reading(key, at := at + pick.choice((0, 3, 9, 30)), next(ids)) for _ in range(15)
            ]
            left[key].append(Reading(key, at + 1_000, 0))
        while left := {key: page for key, page in left.items() if page}:
            page, size = left[pick.choice(sorted(left))], pick.choice((1, 1, 8))
            yield from page[:size]
            del page[:size]

    def write(self, simulation, reading):
        pick = simulation.random
        key = f"gateway-{pick.randrange(5)}" if self.has_by else reading.sensor
        row = key.encode(), json.dumps(vars(reading)).encode(), simulation.cluster.clock.now_ms()
        simulation.write(pick.choice(self.topics), (*row, None, None))

    def batch(self):
        """The ids in each window, as bits."""
        by_key = defaultdict(list)
        for reading in filter(lambda reading: reading.id, self.records):
            by_key[reading.sensor].append(reading)
        return sorted(
            sum(1 << one.id for one in own if first <= one.at <= last)
            for own in by_key.values()
            for first, last in self._bounds([one.at for one in own])
        )

    def _bounds(self, times):
        if self.kind != "hopping":
            return spans(self.kind, SIZE_MS, times)
        starts = {at - at % 10 - back for at, back in product(times, (0, 10))}
        return [(start, start + SIZE_MS - 1) for start in starts]

    def differences(self, simulation):
        results = sorted(json.loads(one.value())["ids"] for one in simulation.cluster.read("out"))
        if late := simulation.cluster.read("late"):
            yield f"late: {[one.value() for one in late]}"
        if results != (batch := self.batch()):
            yield f"has {results}, and not {batch}"


def run(seed, fault_seed):
    app = KeyedApp(random.Random(seed))
    with (
        Warnings() as warnings,
        closing(WorkerSimulation(app.version(1), fault_seed)) as simulation,
    ):
        pick, records = simulation.random, app.records
        cut = len(records) // 2 if app.is_rebuilt else len(records)
        if app.is_backlog:
            for reading in records[:cut]:
                app.write(simulation, reading)
        simulation.start_workers(pick.randint(1, 3))
        duration_s = pick.choice((0.5, 3, 8))
        for number, reading in enumerate(() if app.is_backlog else records[:cut]):
            simulation.plan(duration_s * number / cut, partial(app.write, simulation, reading))
        if fault_count := pick.choice((0, 1, 3, 6)):
            simulation.disturb(duration_s + 0.5, fault_count=fault_count)
        simulation.settle()
        if app.is_rebuilt:
            simulation.finish(simulation.command(commands.rebuild(simulation, app.version(2))))
            for reading in records[cut:]:
                app.write(simulation, reading)
            simulation.settle()
        return runs.Outcome(app, simulation, list(app.differences(simulation)), list(warnings))
