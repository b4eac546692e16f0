"""Random small apps, each with the results that the guide promises for its input.

Every method of `RandomApp` declares one step and computes the step's results from plain lists.
Records are out of order by at most the grace, so none may be late. Heartbeats follow them: records
with negative values that pass all steps, reach all partitions and close all windows.
"""

import asyncio
import random
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

import flowlog as fl

KEYS = ("a", "b", "c", "d")
HEARTBEATS = ("z", "y", "t")  # on all of 2 or 3 partitions
START_MS, END_MS = 1_000, 10_000
BY = frozenset(["by"])
"""Among the `topics` of a stream or table: its records have passed a repartition topic."""

Event = tuple[int, str, int]
"""Time, key and value."""

Delete = tuple[int, str, None]

Input = tuple[int, str, str, int | None]
"""Time, topic, key and value."""


@dataclass
class Stream:
    name: str
    handle: Any
    events: list[Event]
    topics: frozenset[str]
    """Where its records come from."""
    prompt: bool = True
    """Its records are in order, and no step before it holds them back."""


@dataclass
class Table:
    name: str
    handle: Any
    at: Callable[[int], dict[str, int]]
    """Its rows at a time."""
    topics: frozenset[str]
    prompt: bool = True


def mix(left: int | None, right: int | None) -> int:
    """A value that depends on both; a heartbeat stays what it is."""
    first = left or right or 0
    return first if first < 0 else ((left or 0) * 31 + (right or 0) * 17) % 1009 + 1


def key_of(value: int) -> str:
    return HEARTBEATS[~value % len(HEARTBEATS)] if value < 0 else KEYS[value % len(KEYS)]


def same(value: int) -> int:
    return value


def add(total: int, value: int) -> int:
    return total + value


def by_key(events: list[Event]) -> dict[str, list[tuple[int, int]]]:
    found = defaultdict(list)
    for time, key, value in sorted(events):
        found[key].append((time, value))
    return found


def rows_at(changes: Sequence[tuple[int, str, int | None]]) -> Callable[[int], dict[str, int]]:
    """The rows that sorted changes leave, by time."""

    def at(now: int) -> dict[str, int]:
        rows = {key: value for time, key, value in changes if time <= now}
        return {key: value for key, value in rows.items() if value}

    return at


def spans(kind: str, size: int, times: list[int]) -> set[tuple[int, int]]:
    """The first and last millisecond of the windows for one key's sorted times."""
    if kind == "sliding":
        return {span for t in times for span in ((t - size, t), (t + 1, t + 1 + size))}
    if kind == "session":
        starts = {t for t in times if not any(t - size <= other < t for other in times)}
        ends = {t for t in times if not any(t < other <= t + size for other in times)}
        return set(zip(sorted(starts), sorted(ends), strict=True))
    step = size if kind == "tumbling" else size // 2
    return {(s, s + size - 1) for t in times for s in range(t - t % step, t - size, -step)}


@dataclass(frozen=True)
class Promises:
    """What the guide promises for the way in which the app is run; see its tables of exceptions.

    rows: a record is joined with the row of its time. rows_after_by: also after `by`.
    order_after_by: a key's records from several partitions are processed in order.
    """

    rows: bool = True
    rows_after_by: bool = True
    order_after_by: bool = True


class RandomApp:
    span_ms = 300
    """The input's times lie within so many milliseconds, and no two are equal."""
    step_range = 3, 8
    """The fewest and the most steps to draw."""

    def __init__(
        self,
        seed: int,
        step_count: int | None = None,
        promises: Promises | None = None,
        version: int = 1,
        wait: str | None = None,
    ) -> None:
        """`step_count`: draw from so many steps only, to get the app from before more were added."""
        self.seed = seed
        self.promises = promises or Promises()
        self.random = random.Random(seed)
        self.partitions = self.random.choice((1, 2, 2, 3))
        self.app = self.new_app(partitions=self.partitions, version=version, wait=wait)
        self.late = self.app.topic("late", value=int)
        self.lines: list[str] = []
        self.inputs: list[Input] = []
        self.streams: list[Stream] = []
        self.tables: list[Table] = []
        self.times = self.random.sample(range(START_MS, START_MS + self.span_ms), self.span_ms)
        self.stream_topics: list[str] = []
        self.deletes: dict[str, list[Delete]] = {}  # by stream; most steps do not pass them on
        self.global_rows: list[Input] = []
        self.waits = 0
        self.disorder_ms = self.random.choice((0, 0, 0, 35))
        steps = [
            *(self.map, self.flat_map, self.awaited, self.merge, self.by, self.by, self.by),
            *(self.repartition, self.numbered, self.delayed, self.silence, self.fold, self.fold),
            *(self.window, self.window, self.window, self.pairs, self.pairs, self.lookup),
            *(self.lookup, self.history, self.table_join, self.foreign_key, self.regroup),
        ]
        steps += [self.changes, self.updates, self.global_lookup, self.deleting, self.to_table]
        steps += [self.step_with_deletes, self.fold_with_deletes, self.copy]
        steps += [self.suspending]
        steps = self.kinds_of_steps(steps[:step_count])
        # Few kinds of steps in one app make rare combinations of them likely.
        steps = self.random.sample(steps, self.random.choice((4, 6, len(steps))))
        for step in self.random.choices(steps, k=self.random.randint(*self.step_range)):
            made = step()
            if isinstance(made, Stream):
                self.streams.append(made)
            elif made:
                self.tables.append(made)
        self.add_outputs()
        self.inputs.sort(
            key=lambda r: (
                r[0] + self.random.randint(0, self.disorder_ms) * (r[1] in self.stream_topics)
            )
        )
        # At its first start an app reads all of a table first; that is over after these.
        self.first: list[Input] = self.global_rows + [
            (START_MS // 2, topic, key, ~index)
            for topic in sorted({topic for _, topic, _, _ in self.inputs})
            for index, key in enumerate(HEARTBEATS)
        ]
        self.heartbeats: list[list[Input]] = [
            [
                (END_MS * (turn + 2), topic, key, ~index)
                for topic in self.stream_topics
                for index, key in enumerate(HEARTBEATS)
            ]
            for turn in range(self.waits + 1)
        ]

    def new_app(self, **options: Any) -> Any:
        return fl.App(f"random{self.seed}", **options)

    def add_outputs(self) -> None:
        for node in self.nodes():
            node.handle.to(self.app.topic(f"out-{node.name}", key=str, value=int))

    def kinds_of_steps(self, steps: list[Callable[[], Any]]) -> list[Callable[[], Any]]:
        """Those to draw from. A subclass may choose others."""
        return steps

    def __str__(self) -> str:
        return "\n".join([f"partitions={self.partitions}", *self.lines])

    def nodes(self) -> list[Stream | Table]:
        return sorted([*self.streams, *self.tables], key=lambda node: int(node.name[1:]))

    def differences(
        self, read: Callable[[str], list[tuple[int, str, int | None]]]
    ) -> Iterator[str]:
        """What is wrong in the output topics."""
        for node in self.nodes():
            records = [record for record in read(f"out-{node.name}") if record[1] in KEYS]
            got: Counter[Any]
            wanted: Counter[Any]
            if isinstance(node, Stream):
                got, wanted = Counter(records), Counter(self.with_deletes(node))
            else:
                rows = {key: value for _, key, value in records}
                got = Counter(row for row in rows.items() if row[1])
                wanted = Counter(node.at(END_MS).items())
            if got != wanted:
                lacks, has = (sorted(some, key=str)[:3] for some in (wanted - got, got - wanted))
                yield f"{node.name} lacks {lacks}, has {has}"
        if late := [record for record in read("late") if record[1] in KEYS]:
            yield f"late: {late[:3]}"

    def name(self, step: str, *arguments: object) -> str:
        name = f"n{len(self.lines)}"
        shown = ", ".join(str(getattr(argument, "name", argument)) for argument in arguments)
        self.lines.append(f"{name} = {step}({shown})")
        return name

    def with_deletes(self, stream: Stream) -> list[Event | Delete]:
        return [*stream.events, *self.deletes.get(stream.name, [])]

    def grace(self) -> int:
        return self.disorder_ms or self.random.choice((0, 0, 35))

    # Sources

    def records(self, count: int) -> list[Event]:
        pick = self.random
        return sorted(
            (self.times.pop(), pick.choice(KEYS), pick.randint(1, 99)) for _ in range(count)
        )

    def stream(self, *, new: float = 0.05) -> Stream:
        """Mostly the latest stream, for long chains; else any, for diamonds; or a new topic."""
        if not self.streams or self.random.random() < new:
            name, events = self.name("topic"), self.records(16)
            self.stream_topics.append(name)
            self.inputs += [(time, name, key, value) for time, key, value in events]
            topic = self.app.topic(name, key=str, value=int)
            self.streams.append(
                Stream(name, topic, events, frozenset([name]), not self.disorder_ms)
            )
        elif self.random.random() < 0.3 + new:
            return self.random.choice(self.streams)
        return self.streams[-1]

    def table(self, *, new: float = 0.2) -> Table:
        if self.tables and self.random.random() > new:
            return self.random.choice(self.tables)
        name = self.name("table")
        changes = [
            (time, key, value if value % 5 else None) for time, key, value in self.records(12)
        ]
        self.inputs += [(time, name, key, value) for time, key, value in changes]
        handle = self.app.table(name, key=str, value=int)
        self.tables.append(Table(name, handle, rows_at(changes), frozenset([name])))
        return self.tables[-1]

    # Steps without state

    def step(self, what: str, source: Stream, function: Any, events: list[Event]) -> Stream:
        name = self.name(what, source)
        handle = self.app.stream(source.handle, name=name)(function)
        return replace(source, name=name, handle=handle, events=events)

    def map(self) -> Stream:
        source = self.stream()
        name = self.name("filter_map", source)
        kept = source.handle.filter(lambda v: v < 0 or v % 3, name=f"{name}-kept")
        handle = kept.map(lambda v: mix(v, 1), name=name, value=int)
        events = [(t, k, mix(v, 1)) for t, k, v in source.events if v % 3]
        return replace(source, name=name, handle=handle, events=events)

    def flat_map(self) -> Stream:
        def some(value: int) -> Iterator[int]:
            yield from (mix(value, i) for i in range(1 if value < 0 else value % 3))

        source = self.stream()
        events = [(t, k, each) for t, k, v in source.events for each in some(v)]
        return self.step("flat_map", source, some, events)

    def awaited(self) -> Stream:
        async def call(value: int) -> int:
            return mix(value, 2)

        source = self.stream()
        return self.step("awaited", source, call, [(t, k, mix(v, 2)) for t, k, v in source.events])

    def suspending(self) -> Stream:
        """Its calls run on the event loop, and later ones may finish first."""

        async def call(value: int) -> int:
            for _ in range(1 + value % 3):
                await asyncio.sleep(0)
            return mix(value, 4)

        source = self.stream()
        events = [(t, k, mix(v, 4)) for t, k, v in source.events]
        return self.step("suspending", source, call, events)

    def merge(self) -> Stream | None:
        one, other = self.stream(), self.stream(new=0.4)
        if one is other:
            return None
        name = self.name("merge", one, other)
        handle, events = one.handle.merge(other.handle, name=name), one.events + other.events
        self.deletes[name] = self.deletes.get(one.name, []) + self.deletes.get(other.name, [])
        return Stream(name, handle, events, one.topics | other.topics, one.prompt and other.prompt)

    def by(self) -> Stream:
        source = self.stream()
        name = self.name("by", source)
        events = [(t, key_of(v), v) for t, _, v in source.events]
        handle = source.handle.by(key_of, name=name)
        return self.after_by(replace(source, name=name, handle=handle, events=events))

    def after_by(self, stream: Stream) -> Stream:
        prompt = stream.prompt and self.promises.order_after_by
        return replace(stream, topics=stream.topics | BY, prompt=prompt)

    def repartition(self) -> Stream | None:
        source = self.stream()
        if self.deletes.get(source.name):
            return None  # Whether they pass depends on the steps that follow.
        partitions = self.random.choice((None, None, 1, 3))
        name = self.name("repartition", source, partitions)
        handle = source.handle.repartition(name=name, partitions=partitions)
        return self.after_by(replace(source, name=name, handle=handle))

    # Steps with fl.State

    def numbered(self) -> Stream:
        def number(value: int, ctx: fl.Ctx, seen: fl.State[list[tuple[int, int]]]) -> int:
            seen.value = [*(seen.value or []), (ctx.timestamp, value)]
            return mix(value, seen.value.count((ctx.timestamp, value)))

        source = self.stream()
        counts = Counter(source.events)
        events = [(t, k, mix(v, i + 1)) for (t, k, v), n in counts.items() for i in range(n)]
        return self.step("numbered", source, number, events)

    def delayed(self) -> Stream:
        """Every record comes 25 ms later, from a timer."""

        def hold(value: int, ctx: fl.Ctx, held: fl.State[list[tuple[int, int]]]) -> int | None:
            held.value = sorted([*(held.value or []), (ctx.timestamp + 25, value)])
            ctx.timer("due", at=held.value[0][0])
            return None

        def release(ctx: fl.Ctx, held: fl.State[list[tuple[int, int]]]) -> Iterator[int]:
            yield from [value for due, value in held.value or [] if due == ctx.timestamp]
            held.value = [entry for entry in held.value or [] if entry[0] != ctx.timestamp]
            if held.value:
                ctx.timer("due", at=held.value[0][0])

        source = self.stream()
        made = self.step("delayed", source, hold, [(t + 25, k, v) for t, k, v in source.events])
        made.handle.on_timer("due")(release)
        self.waits += 1
        return replace(made, prompt=False)

    def silence(self) -> Stream | None:
        """A record for each key that had none for 40 ms."""

        def watch(value: int, ctx: fl.Ctx, last: fl.State[int]) -> int | None:
            last.value = value if value < 0 else ctx.timestamp
            ctx.timer("silent", after=40)
            return None

        def silent(ctx: fl.Ctx, last: fl.State[int]) -> int | None:
            return last.value

        source = self.stream()
        if not source.prompt:
            return None
        events = [
            (end + 40, key, end)
            for key, records in by_key(source.events).items()
            for _, end in spans("session", 39, [time for time, _ in records])
        ]
        made = self.step("silence", source, watch, events)
        made.handle.on_timer("silent")(silent)
        self.waits += 1
        return replace(made, prompt=False)

    # Deletes

    def deleting(self) -> None:
        """Add a stream with deletes: a new topic, or a step that makes some and passes others on."""

        def delete_some(value: int | None) -> int | type[fl.Tombstone]:
            return fl.Tombstone if value is None or (value > 0 and value % 3 == 0) else value

        if self.random.random() < 0.4:
            made = self.stream(new=1)
            deletes = [(time, key, None) for time, key, _ in self.records(6)]
            self.inputs += [(time, made.name, key, None) for time, key, _ in deletes]
        else:
            source = self.stream()
            kept = [event for event in source.events if event[2] % 3]
            deletes = [(t, k, None) for t, k, v in self.with_deletes(source) if not v or v % 3 == 0]
            self.streams.append(made := self.step("deleting", source, delete_some, kept))
        self.deletes[made.name] = deletes

    def stream_with_deletes(self) -> Stream:
        """Or any stream, to see that other steps hand on no deletes."""
        if self.random.random() < 0.3:
            return self.stream()
        self.deleting()
        return self.streams[-1]

    def step_with_deletes(self) -> Stream:
        def plain(value: int | None) -> int:
            return mix(value, 3)

        async def awaited(value: int | None) -> int:
            return plain(value)

        def stateful(value: int | None, last: fl.State[int]) -> int:
            last.value = value
            return plain(value)

        source = self.stream_with_deletes()
        function = self.random.choice((plain, awaited, stateful))
        events = [(t, k, plain(v)) for t, k, v in self.with_deletes(source)]
        return self.step(f"{function.__name__}_with_deletes", source, function, events)

    def fold_with_deletes(self) -> Table:
        def add_or_fine(total: int, value: int | None) -> int:
            return total + (value or 1_000)

        def at(now: int) -> dict[str, int]:
            sums: Counter[str] = Counter()
            for time, key, value in self.with_deletes(source):
                if time <= now:
                    sums[key] = add_or_fine(sums[key], value)
            return sums

        source = self.stream_with_deletes()
        name = self.name("fold_with_deletes", source)
        handle = self.app.table(source.handle, name=name)(add_or_fine)
        return Table(name, handle, at, source.topics, source.prompt)

    def to_table(self) -> Table | None:
        source = self.stream_with_deletes()
        changes = sorted(set(self.with_deletes(source)), key=lambda change: change[0])
        if not source.prompt or len({change[:2] for change in changes}) < len(changes):
            return None  # The guide does not say which value is the latest.
        name = self.name("to_table", source)
        return Table(name, source.handle.to_table(name=name), rows_at(changes), source.topics)

    def copy(self) -> Table:
        """A table's changes, deletes included, make the same table again."""

        def forward(value: int | None) -> int | type[fl.Tombstone]:
            return fl.Tombstone if value is None else value

        source = self.table()
        name = self.name("copy", source)
        changed = self.app.stream(source.handle, name=f"{name}-changes")(forward)
        return Table(name, changed.to_table(name=name), source.at, source.topics, False)

    # Folds and windows

    def fold(self) -> Table:
        source = self.stream()
        kind = self.random.choice(("plain", "plain", "ttl", "every"))
        if kind == "ttl" and not (source.prompt or self.promises.order_after_by):
            kind = "plain"
        name = self.name("fold", source, kind)
        ttl = 50 if kind == "ttl" else None
        emit: Any = fl.every(30) if kind == "every" else "update"
        self.waits += kind != "plain"

        def at(now: int) -> dict[str, int]:
            rows: dict[str, int] = {}
            for key, records in by_key([e for e in source.events if e[0] <= now]).items():
                after = now
                for time, value in reversed(records):
                    if ttl and after - time > ttl:
                        break
                    rows[key], after = rows.get(key, 0) + value, time
            return rows

        handle = self.app.table(source.handle, name=name, ttl=ttl, emit=emit)(add)
        return Table(name, handle, at, source.topics, source.prompt and kind != "every")

    def window(self) -> Stream:
        """The sums of closed windows, with the keys that the records had."""
        source = self.stream()
        kind = self.random.choice(("tumbling", "hopping", "sliding", "session"))
        size, grace = self.random.choice((20, 60)), self.grace()
        name = self.name(kind, source, size, f"grace={grace}")
        window = getattr(fl, kind)(
            size, grace=grace, **({"every": size // 2} if kind == "hopping" else {})
        )
        options: Any = {
            "name": f"{name}-sums",
            "window": window,
            "emit": "close",
            "late": self.late,
        }
        if self.random.random() < 0.3:
            sums = self.app.table(source.handle, agg=fl.agg(sum=fl.sum(lambda v: v)), **options)
        else:
            sums = self.app.table(source.handle, **options)(add)
            if kind == "session":
                sums.merge(add)

        def closed(total: Any, ctx: fl.Ctx) -> fl.Rec[str, int]:
            key = ctx.key.key
            total = total if isinstance(total, int) else int(total["sum"])
            return fl.rec(total if key in KEYS else ~HEARTBEATS.index(key), key=key)

        events = []
        for key, records in by_key(source.events).items():
            for first, last in spans(kind, size, [time for time, _ in records]):
                if inside := [record for record in records if first <= record[0] <= last]:
                    events.append((inside[-1][0], key, sum(value for _, value in inside)))
        self.waits += 1
        return Stream(name, self.app.stream(sums, name=name)(closed), events, source.topics, False)

    def updates(self) -> Table:
        """The greatest sum of a window, from the updates of all windows."""

        def unwindowed(total: int, ctx: fl.Ctx) -> fl.Rec[str, int]:
            return fl.rec(total, key=ctx.key.key)

        def greatest(most: int, total: int) -> int:
            return max(most or total, total)

        source = self.stream()
        emit: Any = self.random.choice(("update", fl.every(30), fl.changes()))
        name, window = self.name("updates", source, emit), fl.tumbling(60, grace=self.grace())
        options = {"name": f"{name}-sums", "window": window, "emit": emit, "late": self.late}
        sums = self.app.table(source.handle, **options)(add)
        totals = self.app.stream(sums, name=f"{name}-totals")(unwindowed)
        rows = {
            key: max(sum(v for t, v in records if t // 60 == time // 60) for time, _ in records)
            for key, records in by_key(source.events).items()
        }
        self.waits += 1
        handle = self.app.table(totals, name=name)(greatest)
        return Table(name, handle, lambda _: rows, source.topics, False)

    def changes(self) -> None:
        """How many changes a table hands on depends on the commits, but none of them is late."""
        source = self.table()
        name = self.name("changes", source)
        changed = self.app.stream(source.handle, name=f"{name}-changes")(same)
        if self.random.random() < 0.5:
            changed = changed.by(key_of, name=self.name("by", name))
        changed.count(name=name, window=fl.tumbling(20, grace=self.grace()), late=self.late)

    def regroup(self) -> Table:
        def undo(total: int, value: int) -> int:
            return total - value or fl.Tombstone  # type: ignore[return-value]

        def at(now: int) -> dict[str, int]:
            sums: Counter[str] = Counter()
            for value in source.at(now).values():
                sums[key_of(value)] += value
            return sums

        source = self.table()
        name = self.name("regroup", source)
        handle = self.app.table(source.handle, by=key_of, name=name)(add)
        handle.undo(undo)
        return Table(name, handle, at, source.topics, False)

    # Joins

    def pairs(self) -> Stream:
        left, right = self.stream(), self.stream(new=0.4)
        how: Any = self.random.choice(("inner", "left", "outer"))
        low, high = within = self.random.choice(((-20, 20), (0, 40), (-30, 0)))
        grace = self.grace()
        name = self.name("pairs", left, right, how, within, f"grace={grace}")
        join = self.app.join(
            left.handle,
            right.handle,
            how=how,
            within=within,
            grace=grace,
            late=self.late,
            name=name,
        )
        met = [
            (a, b)
            for a in left.events
            for b in right.events
            if a[1] == b[1] and low <= b[0] - a[0] <= high
        ]
        events = [(max(a[0], b[0]), a[1], mix(a[2], b[2])) for a, b in met]
        lefts, rights = {a for a, _ in met}, {b for _, b in met}
        if how != "inner":
            events += [(t, k, mix(v, None)) for t, k, v in left.events if (t, k, v) not in lefts]
        if how == "outer":
            events += [(t, k, mix(None, v)) for t, k, v in right.events if (t, k, v) not in rights]
        self.waits += 1
        return Stream(name, join(mix), events, left.topics | right.topics, False)

    def lookup(self) -> Stream:
        source, table = self.stream(new=0.2), self.table()
        # Otherwise the guide does not say which row a record meets, only that it comes once.
        exact = source.prompt and table.prompt and not source.topics & table.topics - BY
        has_by = BY & (source.topics | table.topics)
        exact = exact and (self.promises.rows_after_by if has_by else self.promises.rows)

        def meet(value: int, row: int | None) -> int:
            return mix(value, row if exact else None)

        name = self.name("lookup", source, table, f"exact={exact}")
        handle = self.app.join(source.handle, table.handle, how="left", name=name)(meet)
        events = [(t, k, meet(v, table.at(t).get(k))) for t, k, v in source.events]
        return replace(source, name=name, handle=handle, events=events)

    def global_lookup(self) -> Stream:
        """By a key from the value, in a table that is complete before the first record."""
        source, topic = self.stream(), self.name("global_table")
        table = self.app.global_table(topic, key=str, value=int)
        changes = [(0, key, value if value % 3 else None) for _, key, value in self.records(8)]
        changes += [(0, key, 1) for key in HEARTBEATS]
        self.global_rows += [(time, topic, key, value) for time, key, value in changes]

        def get(value: int) -> int:
            return mix(value, table.get(key_of(value)))

        how: Any = self.random.choice(("inner", "left", "get"))
        name, rows = self.name("global_lookup", source, topic, how), rows_at(changes)(0)
        if how == "get":
            handle = self.app.stream(source.handle, name=name)(get)
        else:
            handle = self.app.join(source.handle, table, on=key_of, how=how, name=name)(mix)
        found = [(t, k, v, rows.get(key_of(v))) for t, k, v in source.events]
        events = [(t, k, mix(v, row)) for t, k, v, row in found if row or how != "inner"]
        return replace(source, name=name, handle=handle, events=events)

    def history(self) -> Stream:
        source, table = self.stream(), self.table()
        if table.name not in table.topics:
            table = self.table(new=1)
        grace = self.grace()
        name = self.name("history", source, table, f"grace={grace}")
        join = self.app.join(
            source.handle,
            table.handle,
            how="left",
            history=100,
            grace=grace,
            late=self.late,
            name=name,
        )
        events = [(t, k, mix(v, table.at(t).get(k))) for t, k, v in source.events]
        self.waits += 1
        return Stream(name, join(mix), events, source.topics, source.prompt and not grace)

    def table_join(self) -> Table:
        left, right = self.table(), self.table(new=0.4)
        how: Any = self.random.choice(("inner", "left", "outer"))

        def at(now: int) -> dict[str, int]:
            a, b = left.at(now), right.at(now)
            keys = {"inner": a.keys() & b, "left": set(a), "outer": a.keys() | b}[how]
            return {key: mix(a.get(key), b.get(key)) for key in keys}

        name = self.name("table_join", left, right, how)
        handle = self.app.join(left.handle, right.handle, how=how, name=name)(mix)
        return Table(name, handle, at, left.topics | right.topics, left.prompt and right.prompt)

    def foreign_key(self) -> Table:
        left, right = self.table(), self.table(new=0.4)
        how: Any = self.random.choice(("inner", "left"))

        def at(now: int) -> dict[str, int]:
            found = [(k, v, right.at(now).get(key_of(v))) for k, v in left.at(now).items()]
            return {key: mix(value, row) for key, value, row in found if row or how == "left"}

        name = self.name("foreign_key", left, right, how)
        handle = self.app.join(left.handle, right.handle, fk=key_of, how=how, name=name)(mix)
        return Table(name, handle, at, left.topics | right.topics, False)
