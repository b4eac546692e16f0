"""The generated apps: the steps of `RandomApp`, the rest of the API, and slow calls behind any of them.

Values are integers and keys are letters, so that any step can follow any other. A step with other
results, such as a window or a view, gets its slow calls first, and is then converted or ends its branch.

A release imports this module too. So use a new part of the API only within a step, and in few apps.
"""

import asyncio
import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from itertools import count, cycle, islice
from random import Random
from typing import Annotated

import polars as pl

import flowlog as fl
from tests.streams.random_apps import HEARTBEATS, KEYS, START_MS, Stream, Table, key_of, mix
from tests.upgrade.behaviour.functions import Calls, is_heartbeat, key_text, number_of, watched
from tests.upgrade.behaviour.observed_apps import Query
from tests.upgrade.behaviour.promises import INPUT, UNORDERED, UPDATES, Promise, Records
from tests.upgrade.behaviour.slow_calls import ATTEMPTS, FORMS, WAITING, SlowCallsApp, result_of
from tests.views.random_queries import FIELDS, Queries
from tests.views.random_values import Row, random_row
from tests.views.timed_queries import TimedQueries

DAY_MS = 86_400_000
MIDNIGHT_MS = int(datetime.fromisoformat("2025-03-30T00:00+01:00").timestamp()) * 1000
"""The start of a day of 23 hours in Berlin. It is in the middle of the input."""
STRAGGLER_MS = 250
"""How far a record may be behind on a topic with late records."""
TIMINGS = "timer", "repeated timer", "ttl"
KEPT = {"retention": "1000d"}


def shifts(timestamp_ms):
    """100 ms, then 200."""
    start_ms = timestamp_ms - timestamp_ms % 300
    middle_ms = start_ms + 100
    return (start_ms, middle_ms) if timestamp_ms < middle_ms else (middle_ms, start_ms + 300)


WINDOWS = {
    "tumbling": partial(fl.tumbling, 200),
    "hopping": partial(fl.hopping, 300, every=100),
    "hopping by 20": partial(fl.hopping, 240, every=20),  # Aggregates keep panes for these.
    "sliding": partial(fl.sliding, 120),
    "session": partial(fl.session, 70),
    "calendar": partial(fl.calendar, "day", tz="Europe/Berlin"),
    "custom": partial(fl.custom_windows, shifts, longest=200),
}
EMITS = {"update": "update", "close": "close", "every": fl.every(90), "changes": fl.changes()}
COLUMNS = {
    "count": fl.count(),
    "quantile": fl.quantile(int, 0.5),
    "top": fl.top(2, by=int),
    **{name: getattr(fl, name)(int) for name in ("sum", "min", "max", "mean", "distinct")},
    **{name: getattr(fl, name)(int) for name in ("count_distinct", "earliest", "latest")},
}
COLUMNS_BY_ORDER = {name: getattr(fl, name)(int) for name in ("first", "last", "collect")}

VIEW_PARTS = (
    r"union all.*_table",
    r"_table.* over \([^)]*order by",
    r"^select (?!.*(_table|select|distinct|group|over|limit|left|right|full|semi|anti)).* join ",
    r" except | intersect ",
)
"""Patterns for queries whose plans have different steps."""
CLOCK = r"now\(\)"
SQL_LETTERS_MAX = 600


@dataclass
class Timed:
    """A record for `TimedQueries`."""

    who: str
    n: int
    ms: int
    t: datetime


@dataclass
class Deposit:
    amount: int


@dataclass
class Deposited:
    amount: int


def add(total: int, value: int) -> int:
    return total + value


def add_in_order(total: int, value: int) -> int:
    return (3 * total + value) % 1009


def row_of(value: int) -> Row:
    return random_row(Random(value))


class BehaviourApp(SlowCallsApp):
    """An app with its input.

    has_driver: it runs in `app.test()`, whose clock stands still.
    has_backlog: all its input arrives at once.
    """

    def __init__(self, seed, *, has_driver, has_backlog, record_factor):
        self._has_backlog = has_backlog
        self.encoders = {}
        """By topic, a function from a record's time and value to its bytes."""
        self.matched_topics = []
        self._straggling = set()
        self._window_kinds = islice(cycle(WINDOWS), seed // 2 % len(WINDOWS), None)
        super().__init__(seed, has_driver=has_driver, record_factor=record_factor)
        shift_ms = MIDNIGHT_MS - START_MS - self.span_ms // 2
        self.first = [(time + shift_ms, *rest) for time, *rest in self.first]
        self.inputs = [
            (time + shift_ms - self._lag_ms(topic), topic, *rest)
            for time, topic, *rest in self.inputs
        ]
        self.heartbeats = [  # A calendar window delays the windows behind it by over a day.
            [(MIDNIGHT_MS + 5 * DAY_MS * turn, *rest) for _, *rest in records]
            for turn, records in enumerate(self.heartbeats, 1)
        ]

    def _lag_ms(self, topic):
        is_behind = topic in self._straggling and self.random.random() < 0.25
        return self.random.randrange(0, STRAGGLER_MS, 10) if is_behind else 0

    def kinds_of_steps(self, steps):
        steps = [step for step in steps if step not in (self.updates, self.changes)]
        steps += [self.maximum, self.ranked, self.row_join, self.derived_table, self.aggregates]
        steps += [self.in_order, self.sequence, self.sequence, self.rekey, self.frame, self.pattern]
        steps += [self.stateful, self.event_sourced, self.view, self.timed_view]
        steps += [self.global_history, self.two_lookups, self.window_rows, *[self.window] * 7]
        steps += [*[self.slow_call] * 3, *[self.with_exact_time] * 7]
        timed = [partial(self.with_exact_time, partial(self.stateful, each)) for each in TIMINGS]
        instead = dict(zip((self.window, self.slow_call, self.with_exact_time), timed, strict=True))
        self._turns = [  # The frequent steps need no turn.
            *(instead.get(step, step) for step in dict.fromkeys(steps)),
            *(partial(self.view, part) for part in VIEW_PARTS),
            partial(self.with_exact_time, self.expiring_fold),
            *(partial(self.stopping, step) for step in (self.plain_step, self.slow_call)),
        ]
        return [partial(self._add, step) for step in steps]

    def add_outputs(self):
        """First add the kind of step whose turn it is, so that a short range of seeds has them all."""
        self._add(self._turns[self.seed % len(self._turns)])
        by_the_clock = self.wall_timers, self.cron, partial(self.view, CLOCK), None, None
        if self.has_driver and (step := by_the_clock[self.seed % len(by_the_clock)]):
            self._add(step)
        if not self.has_driver and self.seed % 5 == 0:  # Calls take time only on workers.
            self.before_each_call(list(EMITS)[self.seed // 5 % len(EMITS)])
        if self._has_backlog:
            self.as_columns()
        super().add_outputs()

    def _add(self, step):
        """Add a step, and maybe slow calls behind what it has made, new sources included."""
        known = {node.name for node in self.nodes()}
        if made := step():
            (self.streams if isinstance(made, Stream) else self.tables).append(made)
        for node in self.nodes():
            if isinstance(node, Table):
                self.promised[node.name] = UPDATES
            is_source = not self.steps[node.name].sources
            if node.name not in known and self.random.random() < (0.15 if is_source else 0.6):
                self.add_calls(node, int | None if isinstance(node, Table) else int)

    def end_branch(self, stream, value=int):
        self.write(stream)
        self.add_calls(stream, value)

    def converted(self, source, value):
        """A stream with the usual keys and values, from one with others."""
        name, given = self.name("converted", source), self.promised[source.name]

        def convert(result: value, ctx: fl.Ctx) -> fl.Rec[str, int]:
            key = key_text(ctx.key).partition(" ")[0]
            number = ~HEARTBEATS.index(key) if is_heartbeat(key) else number_of(result)
            return fl.rec(number, key=key)

        handle = self.real_app.stream(source.handle, name=name)(convert)
        promise = replace(given.at_most(Records.ALL), has_offsets=False, has_ids=False)
        return self.made(name, handle, promise, like=source)

    def stopping(self, step):
        """A step that stops the app. Little else can be compared then, so few apps have one."""
        self.needs_stop = True
        while self.needs_stop:
            self.write(step())

    # Sources

    def _topic(self, name, size=16):
        self.stream_topics.append(name)
        self.inputs += [(time, name, key, value) for time, key, value in self.records(size)]

    def pattern(self):
        name = self.name("pattern")
        for topic in f"{name}-x", f"{name}-y":
            self._topic(topic, 8)
            self.matched_topics.append(topic)
        matched = self.real_app.topics_matching(f"{name}-[xy]", key=str, value=int)
        handle = matched.repartition(name=f"{name}-moved")
        return self.made(name, handle, replace(UNORDERED, has_source=True))

    def with_exact_time(self, step=None):
        """A step that goes by time, on a topic of its own with late records.

        Its task has no other stream, so it is definite what is late, and when timers fire.
        """
        name = self.name("topic", "with late records")
        self._topic(name)
        self._straggling.add(name)
        source = self.made(name, self.real_app.topic(name, key=str, value=int), INPUT)
        if self.random.random() < 0.4:
            source = self.slow_call(source)
        others = self.in_order, self.sequence, self.pairs, self.history
        step = step or self.random.choice([*[self.window, self.stateful] * 2, *others])
        shared_late, self.given_source = self.late, source
        self.late = self.side_topic(source.name, "late records", UNORDERED)
        if made := step():
            self.end_branch(made)
        self.late, self.given_source = shared_late, None

    def cron(self):
        name = self.name("cron", form := self.random.choice(("plain", "async", "generator")))
        promise = Promise(Records.KEY_ORDER, has_ids=True)
        calls, options = self.watch(name, promise)

        def plain(ctx: fl.Ctx) -> int:
            calls.note(None, ctx)
            calls.maybe_fail(ctx.timestamp, ctx)
            return number_of(ctx.timestamp)

        async def awaited(ctx: fl.Ctx) -> int:
            await asyncio.sleep(0)
            return plain(ctx)

        def generator(ctx: fl.Ctx) -> Iterator[int]:
            yield from [plain(ctx)] * 2

        function = {"plain": plain, "async": awaited, "generator": generator}[form]
        handle = self.real_app.cron("0 */2 * * *", name=name, **options)(function)
        self.end_branch(self.made(name, handle, promise))

    # Steps without state

    def plain_step(self):
        return self.plain(self.stream())

    def rekey(self):
        source = self.stream()
        name = self.name("rekey", source)

        def rekey(value: int) -> fl.Rec[str, int]:
            return fl.rec(value, key=key_of(value), headers=[("rekeyed", b"%d" % value)])

        handle = self.real_app.stream(source.handle, name=name)(rekey)
        return self.made(name, handle, UNORDERED, like=source)

    def frame(self):
        source = self.stream()
        name = self.name("frame", source)
        calls, options = self.watch(name, self.promised[source.name], at_most=Records.DISTINCT)

        def step(frame: pl.DataFrame) -> Annotated[pl.DataFrame, int]:
            values = [value for value in frame["value"] if value > 0]
            for value in values:
                calls.note(value)
            for value in values:
                calls.maybe_fail(value)
            return frame.filter((pl.col("value") < 0) | (pl.col("value") % 5 > 0))

        handle = self.real_app.stream(source.handle, name=name, **options)(step)
        return self.made(name, handle, UNORDERED, like=source)

    # Steps with state

    def ordered_stream(self):
        """A stream in which each key's records have a definite order."""
        source = self.stream()
        return source if self.promised[source.name].is_ordered else self.in_order(source)

    def stateful(self, timing=None):
        """A step with `fl.State`. Where time is exact, it has timers or a ttl.

        With a given `timing` it surely fails too, so that its state must be restored.
        """
        pick, source, must_fail = self.random, self.ordered_stream(), timing is not None
        form = pick.choice(("plain", "map", *([] if must_fail else ["map", "async", "retry"])))
        timing = timing or (pick.choice(TIMINGS) if self.given_source else "no timer")
        name, given = self.name("stateful", source, form, timing), self.promised[source.name]
        calls, options = self.watch(name, given, must_fail=must_fail)
        has_timer = timing in ("timer", "repeated timer")

        def plain(value: int, ctx: fl.Ctx, seen: fl.State[list[int]]) -> int:
            calls.note(value, ctx, state=seen.value)
            seen.value = seen.value or []
            seen.value.append(value)
            if has_timer and (value < 0 or value % 4 == 0):
                ctx.cancel_timer("quiet")
            elif has_timer:
                ctx.timer("quiet", after=60)
            if form == "retry" and calls.is_first_attempt(value, ctx):
                raise ConnectionError
            calls.maybe_fail(value, ctx)
            return result_of(value, seen.value)

        def with_map(
            value: int, ctx: fl.Ctx, seen: fl.State[list[int]], counts: fl.StateMap[int, int]
        ) -> int:
            counts[value % 3] = counts.get(value % 3, 0) + 1
            return result_of(plain(value, ctx, seen), list(counts.items()))

        async def awaited(value: int, ctx: fl.Ctx, seen: fl.State[list[int]]) -> int:
            await asyncio.sleep(0)
            return plain(value, ctx, seen)

        def quiet(ctx: fl.Ctx, seen: fl.State[list[int]]) -> int:
            calls.note("timer", ctx, state=seen.value)
            result = number_of(seen.value)
            seen.value = (seen.value or [])[1:] or None
            if timing == "repeated timer" and seen.value:
                ctx.timer("quiet", after=50)  # With `every=`, the batches decide what is skipped.
            return result

        options |= {"ttl": 100} if timing == "ttl" else {}
        options |= {"retry": fl.retry(ATTEMPTS, on=ConnectionError)} if form == "retry" else {}
        function = {"map": with_map, "async": awaited}.get(form, plain)
        handle = self.real_app.stream(source.handle, name=name, **options)(function)
        promise = given.at_most(Records.KEY_ORDER)
        if has_timer:
            handle.on_timer("quiet")(quiet)
        return self.made(name, handle, promise, like=source)

    def wall_timers(self):
        source = self.stream()
        name = self.name("wall_timers", source)
        promise = replace(UNORDERED, has_times=False)

        def step(value: int, ctx: fl.Ctx, total: fl.State[int]) -> int | None:
            total.value = (total.value or 0) + value
            ctx.timer("later", after="1h")
            return None

        def later(total: fl.State[int]) -> int:
            result, total.value = total.value, None
            return result

        handle = self.real_app.stream(source.handle, name=name)(step)
        handle.on_timer("later", wall_clock=True)(later)
        self.end_branch(self.made(name, handle, promise))

    def event_sourced(self):
        source = self.ordered_stream()
        is_erasable = self.random.random() < 0.3
        name = self.name("event_sourced", source, f"erasable={is_erasable}")
        promise = Promise(Records.KEY_ORDER, has_times=False)
        calls = Calls(name, promise, fails=False)
        self.calls[name] = calls, Records.DISTINCT
        accounts = self.real_app.aggregate(name, state=int, erasable=is_erasable)

        @self.real_app.stream(source.handle, name=f"{name}-commands")
        def send(value: int, ctx: fl.Ctx) -> None:
            if value > 0:
                ctx.execute(accounts, ctx.key, Deposit(value))

        @accounts.command
        def deposit(balance: int, command: Deposit) -> list[Deposited]:
            calls.note(command, state=balance)
            if (balance + command.amount) % 5 == 0:
                raise fl.Reject("an unlucky balance")
            return [Deposited(command.amount)] * (command.amount % 3)

        @accounts.event
        def deposited(balance: int, event: Deposited) -> int:
            return add_in_order(balance, event.amount)

        events = accounts.events_of(Deposited) if self.seed % 2 else accounts.events
        self.end_branch(self.made(name, events, promise), Deposited)
        if self.random.random() < 0.5:
            states = self.name("states", self.made(name, None, promise))
            self.query_rows(states, accounts.states)
            self.end_branch(self.made(states, accounts.states, UPDATES), int | None)

    # The order of event time

    def _sorting(self):
        return {"grace": self.grace(), "late": self.late}

    def in_order(self, source=None):
        source = source or self.stream()
        name = self.name("in_order", source)
        self.waits += 1
        handle = source.handle.in_order(name=name, **self._sorting())
        return self.made(name, handle, Promise(Records.KEY_ORDER), like=source)

    def sequence(self):
        source, agg = self.stream(), fl.agg(all=fl.collect(int), high=fl.max(int))
        stream, pair = source.handle, tuple
        method, value = self.random.choice(
            [
                (partial(stream.distinct, lambda value: value % 4, within=200), int),
                (partial(stream.lag, 2), pair),
                (partial(stream.rolling, agg, over=150), pair),
                (partial(stream.rolling, agg, rows=3), pair),
                (partial(stream.count_windows, 3, agg, every=2), dict),
            ]
        )
        name = self.name(method.func.__name__, source, *method.keywords)
        self.waits += 1
        is_sorted = self.steps[source.name].traits[0] == "in_order"
        handle = method(name=name, **{} if is_sorted else self._sorting())
        made = self.made(name, handle, Promise(Records.KEY_ORDER), like=source)
        self.end_branch(made, value)
        return self.converted(made, value)

    # Tables

    def to_table(self):
        source = self.stream_with_deletes()
        by_time = not self.promised[source.name].is_ordered or self.random.random() < 0.3
        name = self.name("to_table", source, f"by_time={by_time}")
        return self.made_table(
            name, source.handle.to_table(name=name, by_time=by_time), like=source
        )

    def expiring_fold(self):
        """All its rows expire in the end, but its calls show when each did."""
        source = self.stream()
        name = self.name("expiring_fold", source)
        calls, options = self.watch(name, self.promised[source.name], at_most=Records.DISTINCT)
        fold = watched(add_in_order, calls, values=slice(1, 2), has_state=True)
        table = self.real_app.table(source.handle, name=name, ttl=100, **options)(fold)
        self.query_rows(name, table)
        self.end_branch(self.made(name, table, UPDATES), int | None)

    def derived_table(self):
        source = self.table()
        name = self.name("derived_table", source)
        kept = source.handle.filter(lambda value: value < 0 or value % 3, name=f"{name}-kept")
        return self.made_table(name, kept.map(result_of, name=name, value=int), like=source)

    def as_columns(self):
        """Simple aggregates, alone on a busy topic. They get a backlog as columns."""
        pick, topic = self.random, self.name("topic", "busy")
        times = sorted(pick.choices(range(START_MS, START_MS + self.span_ms, 5), k=280))
        self.inputs += [(time, topic, pick.choice(KEYS), pick.randint(1, 99)) for time in times]
        self.stream_topics.append(topic)
        source = self.made(topic, self.real_app.topic(topic, key=str, value=int), INPUT)
        agg = fl.agg(**{name: COLUMNS[name] for name in ("count", "sum", "min", "max", "mean")})
        for kind in None, pick.choice(("tumbling", "hopping", "hopping by 20", "session")):
            by, emit = pick.choice((None, key_of)), "close" if kind else "update"
            name = self.name("as_columns", source, kind, f"emit={emit}", *["by"] * bool(by))
            window = kind and WINDOWS[kind](grace=self.grace(), **KEPT)
            table = self.real_app.table(
                source.handle, name=name, by=by, agg=agg, window=window, emit=emit
            )
            self.write(self.made(name, table, Promise(Records.KEY_ORDER) if kind else UPDATES))

    def _columns(self, promise):
        """The names of a few aggregates, and the aggregates."""
        columns = COLUMNS | (COLUMNS_BY_ORDER if promise.is_ordered else {})
        names = self.random.sample(list(columns), self.random.randint(1, 3))
        return "+".join(names), fl.agg(**{name: columns[name] for name in names})

    def aggregates(self):
        source, emit = self.stream(), self.random.choice(("update", "every"))
        by = self.random.choice((None, key_of))
        columns, agg = self._columns(UNORDERED if by else self.promised[source.name])
        name = self.name("aggregates", source, columns, f"emit={emit}", *["by"] * bool(by))
        self.waits += 1
        table = self.real_app.table(source.handle, name=name, by=by, agg=agg, emit=EMITS[emit])
        self.query_rows(name, table)
        self.end_branch(self.made(name, table, UPDATES), dict | None)

    def before_each_call(self, emit):
        """A window with this `emit=`, before a slow call of each form.

        It is so long that each key has many results, which queue up before the calls.
        """
        made, value = self._window(self.stream(new=1), emit, by=None, kind="calendar")
        for form in FORMS:
            self.write(self.slow_call(made, value | None, form, [WAITING]))

    def window(self):
        by = key_of if self.given_source is None and self.random.random() < 0.2 else None
        made, value = self._window(self.stream(), self.random.choice(list(EMITS)), by)
        self.end_branch(made, value | None)
        return None if self.promised[made.name].is_updates else self.converted(made, value)

    def _window(self, source, emit, by, kind=None):
        """Any kind of window, of a fold or of declared aggregates; and the type of its values."""
        pick, kind = self.random, kind or next(self._window_kinds)
        given = UNORDERED if by else self.promised[source.name]
        # Sessions and sliding windows combine their parts in an order of their own.
        order = given.at_most(Records.ALL) if kind in ("session", "sliding") else given
        columns, agg = self._columns(order) if pick.random() < 0.5 else ("fold", None)
        name = self.name("window", source, kind, columns, f"emit={emit}", *["by"] * bool(by))
        window = WINDOWS[kind](grace=self.grace(), **KEPT)
        options = {"name": name, "by": by, "window": window, "emit": EMITS[emit], "late": self.late}
        if agg:
            table, value = self.real_app.table(source.handle, agg=agg, **options), dict
        else:
            calls, policy = self.watch(name, given, at_most=Records.DISTINCT)
            fold = watched(add_in_order if order.is_ordered else add, calls, values=slice(1, 2))
            table, value = self.real_app.table(source.handle, **options, **policy)(fold), int
            if kind == "session":
                table.merge(add)
        self.waits += 1
        self.queries.append(Query(name, "rows", partial(_windows, table)))
        promise = UPDATES
        if emit == "close":
            promise = Promise(Records.KEY_ORDER, has_ids=given.has_ids)
        elif emit == "changes" and given.is_ordered:
            promise = Promise(Records.KEY_ORDER)
        return self.made(name, table, promise, like=source), value

    def window_rows(self):
        """The rows of open windows: as they are, ranked, or grouped again."""
        source, kind = self.stream(), self.random.choice(("tumbling", "hopping", "custom"))
        way = self.random.choice(("rows", "ranked", "grouped"))
        name, window = self.name("window_rows", source, kind, way), WINDOWS[kind]
        window = window(grace=self.grace(), **KEPT)
        options = {"window": window, "late": self.late}
        sums = self.real_app.table(source.handle, name=f"{name}-sums", **options)(add)
        rows = (sums.top(2) if way == "ranked" else sums).to_table(name=f"{name}-rows")
        if way == "grouped":
            groups = rows.by(key_of, name=f"{name}-by").count(name=f"{name}-counts", window=window)
            rows = groups.to_table(name=f"{name}-groups").filter(bool, name=f"{name}-not-empty")
        self.waits += 1
        self.query_rows(name, rows)
        self.end_branch(self.made(name, rows, UPDATES), int | None)

    def two_lookups(self):
        """One table, before and after a `by`. Steps that go by time cannot follow that."""
        source, table = self.stream(new=1), self.table(new=1)
        name = self.name("two_lookups", source, table)
        first = self.real_app.join(source.handle, table.handle, how="left", name=f"{name}-first")
        moved = first(mix).by(key_of, name=f"{name}-by")
        handle = self.real_app.join(moved, table.handle, how="left", name=name)(mix)
        self.end_branch(self.made(name, handle, UNORDERED))
        self.streams.remove(source)
        self.tables.remove(table)

    def global_history(self):
        source, topic = self.stream(), self.name("global_table")
        table = self.real_app.global_table(topic, key=str, value=int)
        self.global_rows += [(time, topic, key, value) for time, key, value in self.records(4)]
        name = self.name("global_history", source, topic)

        def meet(value: int, rows: Mapping[str, int]) -> int:
            return mix(value, sum(rows.get(key, 0) for key in KEYS))

        handle = self.real_app.join(source.handle, table, history="1000d", name=name)(meet)
        return self.made(name, handle, self.promised[source.name], like=source)

    # Views

    def view(self, part=""):
        """A random query over a stream and a table of the app, in which this pattern occurs."""
        sources = self.stream(), self.table()
        queries = Queries(self.random, has_clock=part == CLOCK)
        names = [f"n{len(self.steps)}_{kind}" for kind in ("stream", "table")]
        queries.names = dict.fromkeys(names, FIELDS)
        drawn = (queries.query(self.random.choice((0, 1, 1)))[0] for _ in count())
        sql = next(sql for sql in drawn if re.search(part, sql) and len(sql) < SQL_LETTERS_MAX)
        read = {name: source for name, source in zip(names, sources, strict=True) if name in sql}
        options = {"partitioned": True} if self.random.random() < 0.25 else {}
        name = self.name("view", *read.values(), *options, sql)
        for rows, source in read.items():
            kept = source.handle.filter(lambda value: value > 0, name=f"{rows}_kept")
            kept.map(row_of, name=rows, value=Row)
        self._end_view(name, self.real_app.view(name, sql, keep_streams=True, **options))

    def timed_view(self):
        """A random query that goes by event time, over topics of its own."""
        if self.encoders:
            return
        sql = TimedQueries(self.random).timed_query()
        name = self.name("timed_view", sql)
        for topic in sorted(set(re.findall(r"from ([abcd]) x", sql))):
            self.real_app.topic(topic, value=Timed, ts="t" if topic in "ab" else "ms")
            self._topic(topic)
            self.encoders[topic] = _timed_record
        self.waits += 3
        self._end_view(name, self.real_app.view(name, sql, grace="3s", keep_streams=True))

    def _end_view(self, name, view):
        """Compare the rows through a step, because equal rows may have other bytes."""
        is_table = isinstance(view, fl.Table)
        promise = replace(UPDATES if is_table else UNORDERED, has_keys=False, has_times=False)
        made, value = self.made(name, view, promise), dict | None if is_table else dict
        if is_table:
            self.query_rows(name, view, promise)
        self.write(self.plain(made, value))
        self.add_calls(made, value)


def _windows(table, _):
    for key, window in table.local.scan():
        yield fl.Windowed(key, window.start, window.end), (window.value, window.closed)


def _timed_record(time_ms, value):
    """`TimedQueries` go by seconds, so the input is stretched to last half a minute."""
    if value > 0:
        time_ms = MIDNIGHT_MS + 30 * (time_ms - MIDNIGHT_MS)
    elif time_ms < MIDNIGHT_MS:
        time_ms -= 60_000
    moment = datetime.fromtimestamp(time_ms / 1000, UTC).isoformat()
    return json.dumps({"who": key_of(value), "n": value % 5, "ms": time_ms, "t": moment}).encode()
