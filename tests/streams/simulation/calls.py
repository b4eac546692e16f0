"""Random apps with slow and failing calls at random places, beside kills and rebalances.

Each app is built twice: with `async def`, and with plain functions, which take one record after the
other. The plain one runs without faults. Results, states, dead letters and late records must be equal.
"""

import asyncio
import random
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from unittest.mock import patch

import flowlog as fl
from flowlog.streams.runtime.steps import call_queue
from flowlog.testing import workers
from flowlog.testing.workers import Faults, WorkerSimulation
from tests.streams.accepted_apps import Warnings
from tests.streams.simulation import runs

KEYS = "abcde"
INPUT_S = 3
DISORDER_MS, TIMER_MS = 1_500, 2_000
CALLS_S = 0.02, 0.4, 0.4, 2.5
STEPS = "call", "call", "batch", "chat", "chat", "twice", "sum", "by", "window", "join", "merge"


@dataclass
class Event:
    number: int


class CallingApp:
    """A chain of steps. It has only those whose results do not depend on when commits happen."""

    def __init__(self, seed, *, is_async):
        self._pick = pick = random.Random(seed)
        self._is_async = is_async
        self.partitions = pick.choice((1, 1, 2))
        self.app = fl.App("calls", partitions=self.partitions, wait="1s", on_error=fl.dlq())
        self.steps = []
        self.ids = defaultdict(set)
        """By `ctx.id`, the records that have had it."""
        self.has_key_order = self.has_order = self.has_exact_time = True
        self._attempts = Counter()
        self._sent = self.app.topic("sent", key=str, value=int)
        self._rates = self.app.topic("rates", key=str, value=int)
        self._late = self.app.topic("late", key=str, value=Event)
        stream = self.app.topic("in", key=str, value=Event)
        kinds = [*pick.choices(STEPS, k=pick.randint(1, 4)), pick.choice(("call", "chat"))]
        pick.shuffle(kinds)
        for kind in [*kinds, pick.choice(("window", "table", "table"))]:
            stream = getattr(self, f"_{kind}")(stream, f"{kind}{len(self.steps)}") or stream
            self.steps.append(kind)
        stream.to(self.app.topic("out", key=str, value=Event))

    def __str__(self):
        return f"{self.steps} on {self.partitions} partitions"

    async def _service(self, name, ctx, number):
        """It refuses some attempts, after the function has changed all that it can."""
        await asyncio.sleep(0)
        self.ids[ctx.id].add((name, ctx.key, number))
        self._attempts[ctx.id] += 1
        if self._attempts[ctx.id] == 1 and number % 5 == 0:
            raise ConnectionError
        if self._attempts[ctx.id] <= 3 and number % 7 == 0:
            raise fl.RetryLaterError("busy", after_s=1)

    def _options(self):
        independent = self._pick.random() < 0.4
        self.has_order &= not independent
        retry = fl.retry(2, on=ConnectionError)
        return {"retry": retry, "independent": independent} if self._is_async else {}

    def _call(self, stream, name):
        def plain(event: Event, ctx: fl.Ctx) -> Event | None:
            event.number += 1
            ctx.send(self._sent, event.number, key=name)
            if event.number % 13 == 0:
                raise ValueError("a bad record")
            return None if event.number % 17 == 0 else event

        async def call(event: Event, ctx: fl.Ctx) -> Event | None:
            result = plain(event, ctx)
            await self._service(name, ctx, event.number)
            return result

        step = self.app.stream(stream, name=name, **self._options())
        return step(call if self._is_async else plain)

    def _batch(self, stream, name):
        def plain(event: Event) -> Event:
            if event.number % 11 == 0:
                raise ValueError("a bad record")
            return Event(event.number + 2)

        async def call(events: fl.Batch[Event]) -> list[Event]:
            await asyncio.sleep(0)
            return list(map(plain, events))

        self.has_order = False
        if not self._is_async:
            return self.app.stream(stream, name=name)(plain)
        return self.app.stream(stream, name=name, batch=4, within="200ms", independent=True)(call)

    def _chat(self, stream, name):
        if not self.has_key_order:
            return self._call(stream, name)
        has_timers = self.has_exact_time and self._pick.random() < 0.6
        ttl = "3s" if self.has_exact_time and not has_timers and self._pick.random() < 0.5 else None

        def plain(event: Event, history: fl.State[list[int]], ctx: fl.Ctx) -> Event:
            history.value = history.value or []
            history.value.append(event.number)
            if has_timers and event.number % 4:
                ctx.timer("quiet", after=TIMER_MS)
            elif has_timers:
                ctx.cancel_timer("quiet")
            if event.number % 13 == 1:
                raise ValueError("a bad record")
            return Event(sum(history.value))

        def plain_quiet(history: fl.State[list[int]], ctx: fl.Ctx) -> Event:
            number = history.value.pop()
            if history.value and number % 2:
                ctx.timer("quiet", after=700)
            return Event(-number)

        async def chat(event: Event, history: fl.State[list[int]], ctx: fl.Ctx) -> Event:
            result = plain(event, history, ctx)
            await self._service(name, ctx, event.number)
            return result

        async def quiet(history: fl.State[list[int]], ctx: fl.Ctx) -> Event:
            await asyncio.sleep(0)
            return plain_quiet(history, ctx)

        decorate = self.app.stream(stream, name=name, ttl=ttl, **self._options())
        step = decorate(chat if self._is_async else plain)
        self.has_order = False
        if has_timers:
            step.on_timer("quiet")(quiet if self._is_async else plain_quiet)
            self.has_exact_time = False
        return step

    def _twice(self, stream, name):
        @self.app.stream(stream, name=name)
        def twice(event: Event) -> Iterator[Event]:
            yield event
            if event.number % 3 == 0:
                yield Event(event.number + 1_000)

        return twice

    def _sum(self, stream, name):
        def running(event: Event, total: fl.State[int]) -> Event:
            total.value = (3 * (total.value or 0) + event.number) % 100_003
            return Event(total.value)

        return self.app.stream(stream, name=name)(running) if self.has_key_order else None

    def _by(self, stream, name):
        self.has_key_order = self.has_order = self.has_exact_time = False
        return stream.by(lambda event: KEYS[event.number % 3], name=name, key=str)

    def _merge(self, stream, name):
        other = self._call(stream.filter(lambda event: event.number % 2), name)
        self.has_key_order = self.has_order = self.has_exact_time = False
        return stream.filter(lambda event: event.number % 2 == 0).merge(other)

    def _join(self, stream, name):
        if "join" in self.steps:
            return None

        @self.app.join(stream, self.app.table(self._rates), name=name)
        def priced(event: Event, rate: int) -> Event:
            return Event(event.number + rate)

        return priced

    def _window(self, stream, name):
        grace_ms = 300 if self.has_exact_time else 2 * DISORDER_MS
        window = fl.tumbling("1s", grace=grace_ms)
        agg = fl.agg(total=fl.sum("number"))
        totals = self.app.table(
            stream, name=name, agg=agg, window=window, emit="close", late=self._late
        )
        self.has_key_order = self.has_order = self.has_exact_time = False

        @self.app.stream(totals, name=f"{name}-closed")
        def closed(row: dict) -> fl.Rec[str, Event]:
            return fl.rec(Event(row["total"]), key=KEYS[row["total"] % 2])

        return closed

    def _table(self, stream, name):
        """A branch with a call behind a table. Only each key's last result is the same in every run."""

        def plain(count: int) -> int:
            return count

        async def call(count: int) -> int:
            await asyncio.sleep(0)
            return count

        if self._pick.random() < 0.5:
            counts = self.app.topic("counts", key=str, value=int)
            step = self.app.stream(stream.count(name=name), name="reported", to=counts)
            step(call if self._is_async else plain)


def plan_input(simulation, seed):
    """All keys stay busy until the end, so that no record is late because its partition was silent."""
    pick, now_ms = random.Random(seed), simulation.cluster.clock.now_ms() - 3_600_000
    for rate, key in enumerate(KEYS):
        simulation.write("rates", (key.encode(), b"%d" % rate, now_ms - 60_000, None, None))
    round_count = pick.choice((5, 8))
    pause_s = pick.choice((0, INPUT_S / round_count))
    for number in range(round_count):
        for key in pick.sample(KEYS, len(KEYS)):
            now_ms += pick.choice((50, 200, 1_200))
            time_ms = now_ms - pick.choice((0, 0, 0, pick.randrange(DISORDER_MS)))
            row = key.encode(), b'{"number":%d}' % pick.randrange(1_000), time_ms, None, None
            simulation.plan(number * pause_s, partial(simulation.write, "in", row))


def results_of(app, simulation):
    def read(topic):
        messages = simulation.cluster.read(topic) if topic in simulation.cluster.topics else ()
        return [(message.key(), message.value()) for message in messages]

    results = {topic: sorted(read(topic)) for topic in ("out", "sent", "late")}
    if app.has_key_order:
        results["order of each key"] = sorted(read("out"), key=lambda row: row[0])
    if app.has_order and app.partitions == 1:
        results["order"] = read("out")
    results["counts"] = sorted(dict(read("counts")).items())
    results["dead letters"] = [len(read("calls-dlq"))]
    results["stored calls"] = [
        row for row in dict(read("calls-flowlog-calls-changelog")).values() if row
    ]
    tasks = (task for session in simulation.sessions() for task in session.tasks.running.values())
    for task in tasks:
        for name, store in task.stores.items():
            if name.startswith(("chat", "sum")):
                results[f"store {name}-{task.partition}"] = list(store.scan(b"", None))
    return results


def difference(rows, expected):
    extra, missing = Counter(rows) - Counter(expected), Counter(expected) - Counter(rows)
    return f"too many {list(extra)}, missing {list(missing)}" if extra or missing else "differs"


def run(seed, schedule=0):
    plain, calling = CallingApp(seed, is_async=False), CallingApp(seed, is_async=True)
    with (
        Warnings(),
        closing(WorkerSimulation(plain.app, seed, faults=Faults(slows_workers=False))) as calm,
    ):
        plan_input(calm, seed)
        calm.start_workers(1)
        calm.settle(quiet_s=2.5)
        expected = results_of(plain, calm)
    with (
        Warnings() as warnings,
        patch.object(workers, "CALLS_S", CALLS_S),
        patch.object(call_queue, "RECORDS_MAX", 10_000 if seed % 4 else 5),
        closing(WorkerSimulation(calling.app, seed + schedule * 1_000_003)) as simulation,
    ):
        plan_input(simulation, seed)
        simulation.start_workers(simulation.random.randint(1, 2))
        simulation.wait_for_group()
        simulation.disturb(INPUT_S + 2, fault_count=simulation.random.choice((1, 3, 5)))
        simulation.settle(quiet_s=2.5)
        results = results_of(calling, simulation)
    differences = [
        f"{name}: {difference(results.get(name, []), rows)}"
        for name, rows in expected.items()
        if results.get(name) != rows
    ]
    differences += [
        f"{records} share an id" for records in calling.ids.values() if len(records) > 1
    ]
    return runs.Outcome(calling, simulation, differences, list(warnings))


def problem(seed, schedule=0):
    """What went wrong with this seed; "" if nothing did."""
    return runs.problem(seed, schedule, run)
