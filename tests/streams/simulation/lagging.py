"""Producers that lag, pause and load files, beside workers that are slow, frozen or killed.

`may_be_late` is the model of the rule for time. It knows the producers' schedules, and nothing of the workers.
"""

import json
import random
from collections import Counter, defaultdict
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from itertools import product
from typing import ClassVar, NamedTuple

import flowlog as fl
from flowlog.streams.partitioner import partition_of
from flowlog.streams.transports.memory.log import Transaction
from flowlog.testing.workers import WorkerSimulation
from tests.streams.accepted_apps import Warnings, accepted_app
from tests.streams.random_apps import (
    END_MS,
    HEARTBEATS,
    KEYS,
    START_MS,
    Promises,
    RandomApp,
    Stream,
    by_key,
    spans,
)
from tests.streams.simulation import key_times, runs, silences

WAITS_S = 1, 2, 4
SPAN_MS = 300
"""Of the event times of an app's input."""


class Write(NamedTuple):
    """What a producer does, in seconds from the start."""

    at_s: float
    topic: str
    partition: int
    time_ms: int
    record: object
    """None for a heartbeat, which shows that the producer is there, and that no result includes."""


def may_be_late(writes, *, grace_ms, wait_s):
    """The records that the rule allows to be late. All partitions have a record at the start.

    After a long silence, that is only what is no newer than the records of the others were then.
    """
    found, latest_ms, passed_ms = set(), Counter(), Counter()
    heard_s = defaultdict(float)
    for one in sorted(writes, key=lambda one: one.at_s):
        part = one.topic, one.partition
        if one.at_s - heard_s[part] > wait_s:
            passed_ms[part] = max(latest_ms.values(), default=0)
        if one.time_ms + grace_ms < max(latest_ms[part], passed_ms[part]):
            found.add(one.record)
        heard_s[part], latest_ms[part] = one.at_s, max(latest_ms[part], one.time_ms)
    return found - {None}


def schedule(pick, records, partitions, wait_s, *, keeps_talking):
    """When each partition's producer writes its records, which are tuples of time, topic and key."""
    duration_s, by_part = pick.choice((0.5, 2, 5)), defaultdict(list)
    for record in records:
        by_part[record[1], partition_of(record[2].encode(), partitions)].append(record)
    writes = []
    for topic in sorted({topic for _, topic, *_ in records}):
        own = pick.choice(("steady", "lags", "pauses", "loads a file", None, None))
        delay_s, from_s = wait_s * pick.uniform(0.2, 2.5), pick.uniform(0, duration_s)
        for partition in range(partitions):
            habit = own or pick.choice(("steady", "steady", "lags", "pauses"))
            last = Write(0, topic, partition, START_MS // 2, None)
            is_heard = keeps_talking or pick.random() < 0.3
            for record in by_part[topic, partition]:
                at_s = (record[0] - START_MS) / SPAN_MS * duration_s
                if habit == "lags":
                    at_s += delay_s
                elif habit == "pauses" and at_s > from_s:
                    at_s = max(at_s, from_s + delay_s)
                elif habit == "loads a file":
                    at_s = delay_s
                while is_heard and at_s - last.at_s > 0.9 * wait_s:
                    writes.append(last := last._replace(at_s=last.at_s + 0.9 * wait_s, record=None))
                at_s = max(at_s, last.at_s)
                writes.append(last := Write(at_s, topic, partition, record[0], record))
    return writes


def heartbeat_key(partition, partitions):
    return next(k for k in HEARTBEATS if partition_of(k.encode(), partitions) == partition)


def drive(simulation, writes, write):
    """Start with a heartbeat in each partition, and disturb the workers while the producers write."""
    pick = simulation.random
    for topic, partition in sorted({(one.topic, one.partition) for one in writes}):
        write(Write(0, topic, partition, START_MS // 2, None))
    for one in writes:
        simulation.plan(one.at_s, partial(write, one))
    duration_s = max((one.at_s for one in writes), default=0) + 0.5
    if fault_count := pick.choice((0, 1, 3, 6)):
        simulation.disturb(duration_s, fault_count=fault_count)
    simulation.settle()


# Random apps, whose producers never allow a late record


class LaggingApp(RandomApp):
    """Its streams are out of step, so only a sorter puts merged records in order."""

    def __init__(self, seed, promises):
        super().__init__(seed, promises=promises, wait=f"{WAITS_S[seed // 3 % len(WAITS_S)]}s")

    def kinds_of_steps(self, steps):
        return [*steps, self.sorted, self.sorted]

    def merge(self):
        if merged := super().merge():
            merged.prompt = False
        return merged

    def sorted(self):
        source = self.stream()
        name = self.name("in_order", source)
        handle = source.handle.filter(bool, name=f"{name}-values").in_order(
            name=name, grace=self.grace(), late=self.late
        )
        self.waits += 1
        return Stream(name, handle, source.events, source.topics, False)


def run_random(seed, fault_seed):
    """Live results must equal the batch answer. Tables are written first: they hold no time back."""
    app = accepted_app(seed, Promises(False, False, False), LaggingApp)
    wait_s = app.app.topology().time_rules.wait_ms / 1000
    with Warnings() as warnings, closing(WorkerSimulation(app.app, fault_seed)) as simulation:
        pick = simulation.random
        records = [one for one in app.inputs if one[1] in app.stream_topics]
        writes = schedule(pick, records, app.partitions, wait_s, keeps_talking=True)
        assert not may_be_late(writes, grace_ms=app.disorder_ms, wait_s=wait_s)

        def write(one):
            key = heartbeat_key(one.partition, app.partitions)
            heartbeat = one.time_ms, one.topic, key, ~HEARTBEATS.index(key)
            runs.write(simulation, [one.record or heartbeat])

        runs.write(simulation, app.first)
        simulation.start_workers(pick.randint(1, 3))
        simulation.settle(pick.choice((0.25, None)))
        runs.write(simulation, [one for one in app.inputs if one[1] not in app.stream_topics])
        drive(simulation, writes, write)
        for heartbeats in app.heartbeats:
            runs.write(simulation, heartbeats)
            simulation.settle()
        differences = list(app.differences(partial(runs.read, simulation)))
        return runs.Outcome(app, simulation, differences, list(warnings))


# Apps whose results show each record, so that some may be late


@dataclass
class Event:
    id: int
    at: int
    bit: int


class TracedApp:
    """Two topics, some `by` steps, and one step that goes by time. Each id stands for one record.

    dated_at: where a step gives the records their times, which are earlier than the moments at which
        they were written. With "", `ts=` reads them.
    """

    def __init__(self, pick, dated_at=""):
        self.partitions, self.wait_s = pick.choice((1, 2, 3)), pick.choice(WAITS_S)
        self.grace_ms, self.kind = pick.choice((0, 30)), pick.choice(list(self.STEPS))
        self.app = fl.App("traced", partitions=self.partitions, wait=f"{self.wait_s}s")
        self.late = self.app.topic("late", value=Event)
        self.late_name = "late-rows" if self.kind == "view" else "late"
        self.exchanges = [pick.choice((0, 0, 1, 2)) for _ in range(3)]
        if self.kind == "join":  # Both sides need the same keys.
            self.exchanges = (
                [1 + self.exchanges[0] % 2, 1, 0] if any(self.exchanges[:2]) else [0, 0, 0]
            )
        self.dated_at = {"view": "", "join": dated_at and "sides"}.get(self.kind, dated_at)
        ts = None if self.dated_at else "at"
        sides = [
            self._dated(self.app.topic(name, key=str, value=Event, ts=ts), name, "topics")
            for name in "ab"
        ]
        self.sides = [
            self._dated(self._moved(one, name, n), name, "sides")
            for one, name, n in zip(sides, "ab", self.exchanges[:2], strict=True)
        ]
        self.STEPS[self.kind](self).to(self.app.topic("out", value=list[int]))
        times = pick.sample(range(START_MS, START_MS + SPAN_MS), 40)
        disorder_ms = pick.choice((0, self.grace_ms, 60))
        times.sort(key=lambda time_ms: time_ms + pick.randint(0, disorder_ms))
        self.records = [
            (at, pick.choice("ab"), KEYS[id_ % 4], id_) for id_, at in enumerate(times, 1)
        ]

    def __str__(self):
        return f"{self.kind}, grace {self.grace_ms}, wait {self.wait_s}, {self.partitions} partitions, exchanges {self.exchanges}, dated at {self.dated_at!r}"

    def _dated(self, stream, name, place):
        def dated(event: Event) -> Event:
            return fl.rec(event, timestamp=event.at)

        return (
            self.app.stream(stream, name=f"{name}-dated")(dated)
            if place == self.dated_at
            else stream
        )

    def _moved(self, stream, name, exchange_count):
        """The last `by` gives a record the key that it came with."""

        def keep(event: Event, _: fl.State[int]) -> Event:
            return event

        for left in reversed(range(exchange_count)):
            key_of = partial(_key_of, shift=left)
            moved = stream.by(key_of, name=f"{name}{left}", key=str)
            stream = self.app.stream(moved, name=f"{name}{left}-kept")(keep)
        return stream

    def _merged(self):
        merged = self._dated(self.sides[0].merge(self.sides[1]), "m", "merge")
        return self._dated(self._moved(merged, "m", self.exchanges[2]), "m", "end")

    def _windows(self, window):
        agg = fl.agg(ids=fl.collect("id"))
        options = {"window": window, "emit": "close", "late": self.late}
        table = self.app.table(self._merged(), name="windows", agg=agg, **options)

        def ids(row: dict) -> fl.Rec[str, list[int]]:
            return fl.rec(row["ids"], key="ids")

        return self.app.stream(table)(ids)

    def tumbling(self):
        return self._windows(fl.tumbling(20, grace=self.grace_ms))

    def sessions(self):
        return self._windows(fl.session(20, grace=self.grace_ms))

    def sorter(self):
        ordered = self._merged().in_order(name="ordered", grace=self.grace_ms, late=self.late)
        return ordered.map(lambda event: [event.id], value=list[int])

    def view(self):
        """A view reads only topics, and gives the records their new keys itself."""
        sql = """select sum(bit) as bits from (select id, "at", bit from a union all select id, "at", bit from b)
            group by case when id > 0 then id % 4 else id end, "at" // 20 * 20"""
        rows = self.app.view("rows", sql, grace=self.grace_ms, late=self.late_name)

        def ids(row: dict) -> fl.Rec[str, list[int]]:
            return fl.rec([n + 1 for n in range(64) if row["bits"] >> n & 1], key="ids")

        return self.app.stream(rows)(ids)

    def join(self):
        options = {"within": 20, "how": "left", "grace": self.grace_ms, "late": self.late}

        @self.app.join(*self.sides, **options)
        def pair(left: Event, right: Event | None) -> list[int]:
            return [left.id, right.id] if right else [left.id]

        return pair

    STEPS: ClassVar = {
        "tumbling": tumbling,
        "sessions": sessions,
        "sorter": sorter,
        "join": join,
        "view": view,
    }

    def write(self, simulation, one, transaction=None):
        key = heartbeat_key(one.partition, self.partitions)
        _, _, key, id_ = one.record or (0, "", key, ~HEARTBEATS.index(key))
        value = json.dumps({"id": id_, "at": one.time_ms, "bit": 1 << id_ - 1 if id_ > 0 else 0})
        time_ms = simulation.cluster.clock.now_ms() if self.dated_at else one.time_ms
        row = key.encode(), value.encode(), time_ms, None, None
        simulation.cluster.write(one.topic, row, transaction=transaction)

    def abort_some(self, simulation, pick, duration_s):
        """Plan transactions that are aborted. Their records would make all others late."""

        def begin(topic, partition, open_s):
            transaction = Transaction(simulation.cluster.clock.now_s)
            self.write(simulation, Write(0, topic, partition, END_MS, None), transaction)
            end = partial(simulation.cluster.end_transaction, transaction, is_aborted=True)
            simulation.plan(open_s, end)

        for _ in range(pick.choice((0, 3, 20))):
            part = pick.choice("ab"), pick.randrange(self.partitions)
            simulation.plan(
                pick.uniform(0, duration_s), partial(begin, *part, pick.uniform(0, 1.5))
            )

    def read(self, simulation):
        """The results, each as sorted ids, and the ids of the late records."""
        out, late = (
            [json.loads(m.value()) for m in simulation.cluster.read(t)]
            for t in ("out", self.late_name)
        )
        late_ids = {[*one.values()][-1].bit_length() for one in late} - {0}  # The last is "bit".
        return [sorted(ids) for ids in out if ids and min(ids) > 0], late_ids

    def batch(self):
        """The results if no record is late, each as sorted ids."""
        events = [(at, key, id_) for at, _, key, id_ in self.records]
        if self.kind == "sorter":
            return [[id_] for _, _, id_ in events]
        if self.kind == "join":
            left, right = ([one for one in self.records if one[1] == side] for side in "ab")

            def near(a):
                return [b[3] for b in right if a[2] == b[2] and abs(a[0] - b[0]) <= 20]

            return [sorted(ids) for a in left for ids in [[a[3], b] for b in near(a)] or [[a[3]]]]
        kind = "session" if self.kind == "sessions" else "tumbling"
        return [
            sorted(id_ for at, id_ in own if first <= at <= last)
            for own in by_key(events).values()
            for first, last in spans(kind, 20, [at for at, _ in own])
        ]

    def differences(self, results, late, allowed):
        """`allowed`: the ids that may be late."""
        if wrong := late - allowed:
            yield f"late against the rule: {sorted(wrong)}"
        batch = self.batch()
        if not allowed and sorted(results) != sorted(batch):
            yield f"has {sorted(results)}, and not {sorted(batch)}"
        if self.kind == "join":
            pairs = (ids for ids in batch if len(ids) == 2 and allowed.isdisjoint(ids))
            if lost := [ids for ids in pairs if ids not in results]:
                yield f"lacks the pairs {lost}"
        elif sorted([*late, *(id_ for ids in results for id_ in ids)]) != sorted(
            r[3] for r in self.records
        ):
            yield f"lost or repeated a record: {sorted(results)}, late {sorted(late)}"


def _key_of(event, shift):
    return HEARTBEATS[(~event.id + shift) % 3] if event.id < 0 else KEYS[(event.id + shift) % 4]


def run_traced(seed, fault_seed):
    """No record is lost but those that the rule allows to be late, and these are in the late topic."""
    more = random.Random(f"more {seed}")
    app = TracedApp(random.Random(seed), more.choice(("", "", "topics", "sides", "merge", "end")))
    with Warnings() as warnings, closing(WorkerSimulation(app.app, fault_seed)) as simulation:
        pick = simulation.random
        writes = schedule(
            pick, app.records, app.partitions, app.wait_s, keeps_talking=pick.random() < 0.3
        )
        write = partial(app.write, simulation)
        simulation.start_workers(pick.randint(1, 3))
        simulation.settle(pick.choice((0.25, None)))
        app.abort_some(simulation, more, max(one.at_s for one in writes))
        drive(simulation, writes, write)
        for topic, partition in product("ab", range(app.partitions)):
            write(Write(0, topic, partition, END_MS, None))
        simulation.settle()
        results, late_ids = app.read(simulation)
        allowed = {one[3] for one in may_be_late(writes, grace_ms=app.grace_ms, wait_s=app.wait_s)}
        simulation.note(f"{len(allowed)} records may be late, and {len(late_ids)} are")
        differences = list(app.differences(results, late_ids, allowed))
        return runs.Outcome(app, simulation, differences, list(warnings))


def run(seed, schedule=0):
    """Another `schedule` gives the same app with other producers, timing and faults."""
    chosen = key_times.run if seed % 4 == 3 else (run_random, run_traced, silences.run)[seed % 3]
    return chosen(seed, seed + (schedule << 32))


def problem(seed, schedule=0):
    """What went wrong with this seed; "" if nothing did."""
    return runs.problem(seed, schedule, run)
