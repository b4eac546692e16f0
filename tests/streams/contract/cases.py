"""The apps of the contract. A new operator needs a function here, which returns what to compare.

Their results must not depend on when a task commits, or on which keys share a partition.
"""

from collections.abc import Callable, Mapping
from dataclasses import astuple, dataclass, field
from functools import partial

import flowlog as fl
from flowlog.streams.api import row_steps
from flowlog.streams.api.table import Table
from flowlog.streams.windows.emit import When

HOUR = 3_600_000


@dataclass
class Event:
    """`other` is another key: the same one for all events of a key, and for no other key's."""

    n: int
    other: str


@dataclass
class Seen:
    seen: list[int] = field(default_factory=list)


@dataclass
class SeenBefore:
    """The state before a migration."""

    numbers: list[int] = field(default_factory=list)


def migrated(old: SeenBefore) -> Seen:
    return Seen(old.numbers)


def numbers(state):
    return [] if state is None else astuple(state)[0]


class Kit:
    """What a case builds with. `events` has been through `by` if the case asks for that."""

    def __init__(self, case, *, version=1, state=Seen):
        self.app = fl.App("app", version=version, partitions=2)
        self.State, self.has_by = state, case.has_by
        self._events = None
        made = case.build(self)
        self.results = {one._as_node().name: one for one in made}
        for name, one in self.results.items():
            one.to(f"out-{name}")

    @property
    def events(self):
        if self._events is None:
            self._events = self.app.topic("events", key=str, value=Event)
            if self.has_by:
                self._events = self._events.by(lambda event: event.other, name="by", key=str)
        return self._events

    def table(self, name="rows"):
        """The table of a topic, with deletes. `name` is "rows" or "more"."""
        return self.app.table(name, key=str, value=Event)

    def add(self, state, *more):
        return self.State(sorted([*numbers(state), *more]))

    def fold(self, name, **options):
        """A table of each key's numbers, with a state that can be migrated."""

        @self.app.table(self.events, name=name, **options)
        def table(state: self.State, event: Event) -> self.State:
            return self.add(state, event.n)

        if hasattr(options.get("window"), "gap_ms"):

            @table.merge
            def _(earlier: self.State, later: self.State) -> self.State:
                return self.add(earlier, *numbers(later))

        return table

    def total(self, name, source=None, **options):
        """A declared aggregate."""
        agg = fl.agg(count=fl.count(), total=fl.sum("n"))
        return self.app.table(source or self.events, name=name, agg=agg, **options)


@dataclass(frozen=True, eq=False)
class Case:
    """An app, and how it differs from the others.

    refuses: by disturbance, a part of the error with which the product refuses it on purpose.
    takes_bursts: its results are exact also if running workers get much input at once.
    folds_columns: a backlog must reach its tables as columns, and not record by record.
    stragglers_h: in each part of the input, how many hours some events are behind their key's last.
    keeps_erased_key: the stores that may have the bytes of an erased key for a while.
    has_time_per_key: only a key's own records close its windows.
    """

    name: str
    build: Callable
    has_by: bool = False
    refuses: Mapping[str, str] = field(default_factory=dict)
    takes_bursts: bool = True
    folds_columns: bool = False
    stragglers_h: tuple[int, int, int] = (0, 0, 0)
    keeps_erased_key: tuple[str, ...] = ()
    has_time_per_key: bool = False


CASES = {}


def case(build=None, *, name=None, by=(False,), **options):
    """Add a case, or one for each value of `by`."""
    if build is None:
        return partial(case, name=name, by=by, **options)
    for has_by in by:
        own = (name or build.__name__) + "_by" * has_by
        CASES[own] = Case(own, build, has_by, **options)
    return build


BOTH = False, True

# Windows


def shifts(timestamp_ms):
    """Four hours, then eight."""
    start_ms = timestamp_ms - timestamp_ms % (12 * HOUR)
    middle_ms = start_ms + 4 * HOUR
    return (start_ms, middle_ms) if timestamp_ms < middle_ms else (middle_ms, start_ms + 12 * HOUR)


KEPT = {"grace": "3h", "retention": "30d"}
WINDOWS = {
    "tumbling": fl.tumbling("8h", **KEPT),
    "hopping": fl.hopping("12h", every="6h", **KEPT),
    "sliding": fl.sliding("6h", **KEPT),
    "session": fl.session("5h", **KEPT),
    "calendar": fl.calendar("day", tz="Europe/Berlin", **KEPT),
    "custom": fl.custom_windows(shifts, longest="8h", **KEPT),
}
EMITS = {
    When.COMMIT: "update",
    When.CLOSE: "close",
    When.TIME: fl.every("7h"),
    When.CHANGE: fl.changes(),
}


def windows(window, kit):
    for when, emit in EMITS.items():
        yield kit.fold(when.value, window=window, emit=emit)
    if not kit.has_by:
        yield kit.total("totals", window=window, emit="close")


for kind, window in WINDOWS.items():
    # Only without `by` is the time at which a task takes an event known, and so what is late.
    case(partial(windows, window), name=kind, stragglers_h=(4, 2, 2))
    case(partial(windows, window), name=kind, by=[True], stragglers_h=(2, 2, 2))


PER_KEY = KEPT | {"time_per_key": True}
WINDOWS_PER_KEY = {
    "hopping": fl.hopping("12h", every="30m", **PER_KEY),  # More are open than a key's row lists.
    "sliding": fl.sliding("6h", **PER_KEY),
    "session": fl.session("5h", **PER_KEY),
    "custom": fl.custom_windows(shifts, longest="8h", **PER_KEY),
}


def windows_per_key(window, kit):
    yield kit.fold("commit", window=window)
    yield kit.fold("close", window=window, emit="close")
    yield kit.total("totals", window=window, emit="close")


for kind, window in WINDOWS_PER_KEY.items():
    case(
        partial(windows_per_key, window),
        name=f"{kind}_per_key",
        by=[kind == "session"],
        stragglers_h=(2 if kind == "session" else 4, 2, 2),
        has_time_per_key=True,
    )


@case(by=BOTH, folds_columns=True, stragglers_h=(2, 2, 2))
def panes(kit):
    window = fl.hopping("20h", every="90m", **KEPT)
    yield kit.total("totals", window=window, emit="close")
    yield kit.events.count(name="counts", window=window, emit="close")


def window_rows(window, kit):
    rows = kit.events.count(name="counts", window=window).to_table(name="rows-of-counts")
    yield rows
    yield rows.filter(lambda count: count > 1, name="several")
    odd = rows.group_by(lambda count: count % 2, name="odd", key=int)
    groups = odd.count(name="groups", window=window).to_table(name="rows-of-groups")
    yield groups.filter(bool, name="not-empty")  # A group that was left stays, with a count of 0.


for kind in "hopping", "custom":
    case(partial(window_rows, WINDOWS[kind]), name=f"{kind}_rows")


# Tables


@case(by=BOTH)
def folds(kit):
    yield kit.fold("fold")
    yield kit.fold("expiring", ttl="9h")


@case(by=BOTH, folds_columns=True, stragglers_h=(2, 2, 2))
def totals(kit):
    yield kit.events.count(name="counts")
    yield kit.total("totals")
    yield kit.total("tumbling", window=WINDOWS["tumbling"], emit="close")
    yield kit.total("hopping", window=WINDOWS["hopping"])


@case(refuses={"migration": "holds back rows of the old type"})
def held_updates(kit):
    yield kit.fold("held", emit=fl.every("7h"))


@case
def derived_tables(kit):
    yield (table := kit.fold("fold"))
    yield table.filter(lambda state: len(numbers(state)) % 2, name="odd")
    yield table.map(lambda state: sum(numbers(state)), name="sums", value=int)
    yield kit.app.join(kit.table(), kit.table("more"), how="outer", name="both")(pair)


@case
def groups(kit):
    yield (rows := kit.table())
    totals = kit.total("totals", rows, by=lambda row: row.n % 3, key=int)
    yield totals.filter(lambda total: total["count"], name="not-empty")


@case
def sorted_groups(kit):
    groups = kit.table().by(lambda row: row.n % 3, name="by", key=int)
    agg = fl.agg(low=fl.min("n"), high=fl.max("n"), others=fl.distinct("other"), sum=fl.sum("n"))
    yield kit.app.table(groups, name="extremes", agg=agg, drop_empty=True)
    yield groups.count(name="counts", drop_empty=True)

    @kit.app.table(groups, drop_empty=True)
    def members(state: kit.State, row: Event) -> kit.State:
        return kit.add(state, row.n)

    @members.undo
    def _(state: kit.State, row: Event) -> kit.State:
        return kit.State([n for n in numbers(state) if n != row.n])

    yield members


@case
def ranked_rows(kit):
    rows = kit.table()
    best = rows.top(1, by="n", per=lambda row: row.n % 3, name="top").to_table(name="best")
    yield best
    yield kit.app.join(rows, best, how="left", name="is-best")(pair)


@case
def copies_of_rows(kit):
    rows = row_steps.table_rows(kit.table()._as_node(), name="changes")
    single = row_steps.single_rows(rows, name="copies")
    yield Table(kit.app, row_steps.rows_table(single, name="single"))


@case
def ranked_windows(kit):
    counts = kit.events.count(name="counts", window=WINDOWS["hopping"])
    yield counts.top(2).to_table(name="busiest")


# Steps with state


@case(by=BOTH)
def steps_with_state(kit):
    @kit.app.stream(kit.events)
    def step(
        event: Event, ctx: fl.Ctx, state: fl.State[kit.State], seen: fl.StateMap[int, int]
    ) -> str:
        state.value, seen[event.n % 4] = kit.add(state.value, event.n), event.n
        ctx.timer("silent", after="7h")
        return f"{numbers(state.value)} {list(seen.items())}"

    @step.on_timer("silent")
    def silent(state: fl.State[kit.State]) -> str:
        return f"silent after {numbers(state.value)}"

    @kit.app.stream(kit.events, ttl="9h")
    def expiring(event: Event, state: fl.State[kit.State], seen: fl.StateMap[int, int]) -> str:
        state.value, seen[event.n % 4] = kit.add(state.value, event.n), event.n
        return f"{numbers(state.value)} {list(seen.items())}"

    yield from (step, expiring)


@case(refuses={"rebuild": "wall-clock timers"})
def wall_clock_timers(kit):
    @kit.app.stream(kit.events)
    def step(event: Event, ctx: fl.Ctx, state: fl.State[kit.State]) -> str | None:
        state.value = kit.add(state.value, event.n)
        ctx.timer("later", after="20d")
        return None

    @step.on_timer("later", wall_clock=True)
    def later(state: fl.State[kit.State]) -> str:
        return str(numbers(state.value))

    yield step


@case
def cron(kit):
    @kit.app.cron("0 0 * * *")
    def tick(ctx: fl.Ctx) -> int:
        return ctx.timestamp

    yield tick
    yield kit.events.count(name="counts")  # This has the keys, and the partitions to split.


@dataclass
class Noted:
    n: int
    count: int


def aggregate(kit, *, shows_states=False, **options):
    ledger = kit.app.aggregate("ledger", state=int, **options)

    @ledger.command
    def note(count: int, event: Event) -> Noted:
        return Noted(event.n, count)

    @ledger.event
    def noted(count: int, event: Noted) -> int:
        return count + 1

    @kit.app.table(ledger.events)
    def notes(seen: list[int], event: Noted) -> list[int]:
        return [*seen, event.n, event.count]

    yield ledger.states if shows_states else notes


case(aggregate, refuses={"erasure": "is not erasable"})
case(partial(aggregate, erasable=True), name="erasable_aggregate")
case(partial(aggregate, erasable=True, shows_states=True), name="states_of_an_aggregate")

# The order of event time


@case(by=BOTH, stragglers_h=(2, 2, 2))
def sorted_records(kit):
    yield (events := kit.events.in_order(grace="3h", name="sorted"))

    @kit.app.stream(events)
    def step(event: Event, state: fl.State[list[int]]) -> str:
        state.value = [*(state.value or ()), event.n]
        return str(state.value)

    yield step
    again = events.by(lambda event: event.other, name="again", key=str)
    counts = again.count(name="counts", window=fl.tumbling("8h"), emit="close")
    yield counts.map(str, name="closed", value=str)  # The end of the input adds rows to the table.


@case(stragglers_h=(2, 2, 2))
def sequences(kit):
    agg, events = fl.agg(all=fl.collect("n")), kit.events.in_order(grace="3h", name="sorted")
    yield kit.events.distinct(lambda event: event.n % 2, within="9h", grace="3h", name="distinct")
    yield events.lag(2, name="lag")
    yield events.rolling(agg, over="9h", name="range")
    yield events.rolling(agg, rows=3, name="last")
    yield events.count_windows(2, agg, name="pairs")


@case(by=BOTH, stragglers_h=(2, 2, 2))
def latest_by_time(kit):
    @kit.app.stream(kit.events)
    def changes(event: Event) -> Event | type[fl.Tombstone]:
        return event if event.n % 3 else fl.Tombstone

    yield changes.to_table(name="latest", by_time=True)
    agg = fl.agg(open=fl.earliest("n"), close=fl.latest("n"))
    yield kit.app.table(kit.events, name="ends", agg=agg, window=WINDOWS["session"], emit="close")


# Joins


def pair(left: Event | None, right: Event | None) -> str:
    return f"{left and left.n} {right and right.n}"


@case(by=BOTH)
def stream_joins(kit):
    more = kit.app.topic("more", key=str, value=Event)
    for how in "inner", "outer":
        yield kit.app.join(kit.events, more, within="6h", how=how, name=how)(pair)


@case(by=BOTH)
def as_of_join(kit):
    rows = kit.table()
    yield kit.app.join(kit.events, rows, history="2d", grace="5h", how="left", name="as-of")(pair)


@case
def as_of_join_of_derived_tables(kit):
    both = kit.app.join(kit.table(), kit.table("more"), how="outer", name="both")(pair)
    options = {"history": "2d", "grace": "5h", "how": "left"}

    @kit.app.join(kit.events, both, name="as-of", **options)
    def as_of(event: Event, row: object) -> str:
        return f"{event.n} {row}"

    yield as_of


@case(by=BOTH)
def as_of_join_of_folds(kit):
    options = {"history": "2d", "grace": "5h", "how": "left"}
    latest = kit.events.filter(lambda event: event.n % 3 == 0).to_table(name="latest")
    yield kit.app.join(kit.events, latest, name="as-of-latest", **options)(pair)


@case(keeps_erased_key=("referring",))
def foreign_key_join(kit):
    rows, more = kit.table(), kit.table("more")
    yield kit.app.join(rows, more, fk=lambda row: row.other, name="referring")(pair)


@case
def row_joins(kit):
    def group(row: Event) -> int | None:
        return row.n % 4 or None

    def same(row: Event) -> Event:
        return row

    rows, more = kit.table().by(group, name="left"), kit.table("more").by(group, name="right")
    yield kit.app.join(rows, more, how="outer", name="pairs")(pair)
    yield kit.app.join(rows, more, how="anti", name="alone")(same)


@case
def views_of_tables(kit):
    kit.table(), kit.table("more")
    pairs = "from rows a left join more b on a.n % 4 = b.n % 4 group by all"
    yield kit.app.view(
        "sums", f"select a.n % 3 as part, sum(b.n) as total, max(a.n) as high {pairs}"
    )
    best = "qualify row_number() over (partition by part % 2 order by high, part) = 1"
    yield kit.app.view("best", f"select part, total from sums {best}")


@case
def views_with_over(kit):
    kit.events, kit.table()
    items = "n, rank() over w as place, sum(n) over w as total, lead(n) over w as next"
    window = "window w as (partition by n % 2 order by n % 5)"
    yield kit.app.view("places", f"select {items} from rows {window}")
    earlier = "select _key as name, n, lag(n) over (partition by _key order by n) as x from events"
    sql = f"select name, sum(n * x) as total from ({earlier}) group by name"
    yield kit.app.view("products", sql, keep_streams=True)


@case
def views_with_totals(kit):
    kit.table(), kit.table("more")
    yield kit.app.view("above", "select n from rows where n > (select avg(n) from more)")
    sums = "select n % 2 as a, n % 3 as b, median(n) as middle from rows group by rollup (1, 2)"
    yield kit.app.view("levels", sums)
    yield kit.app.view(
        "alone", "select n % 2 as a, n % 7 as b from rows except select n % 2, n % 5 from more"
    )


@case
def views_of_streams(kit):
    kit.events, kit.table()
    joined = "select e._key as name, sum(e.n) as total, max(r.n) as latest from events e left join rows r using (_key)"
    yield kit.app.view("joined", f"{joined} group by all", keep_streams=True)
    yield kit.app.view("least", "select distinct on (_key) _key as name, n from events order by n")


@case
def views_by_the_clock(kit):
    """Rows enter and leave between the parts of the input, and some stay to the end."""
    kit.events, kit.table()
    start = "timestamptz '2026-01-01 00:30:00' + interval (n % 20) hours"
    span = f"now() > {start} and (n % 3 = 0 or now() < {start} + interval 27 hours)"
    for name, source in ("shown", "rows"), ("recent", "events"):
        sql = f"select _key as name, sum(n) as total from {source} where {span} group by all"
        yield kit.app.view(name, sql, keep_streams=True)


@case
def lookups(kit):
    rows = kit.table()
    yield kit.app.join(kit.events, rows, how="left", name="row")(pair)
    large = rows.filter(lambda row: row.n % 3, name="some")
    yield kit.app.join(kit.events, large, how="left", name="derived-row")(pair)

    @kit.app.stream(rows)
    def changes(row: Event | None) -> Event:
        return row or Event(0, "")

    latest = changes.to_table(name="latest")
    yield kit.app.join(kit.events, latest, how="left", name="folded-row")(pair)


@case(takes_bursts=False)
def lookups_in_a_loop(kit):
    rows = kit.table()

    @kit.app.join(kit.events, rows, how="left")
    def first(event: Event, row: Event | None) -> Event:
        return Event(1_000 * event.n + (row.n if row else 0), event.other)

    again = first.by(lambda event: event.other, name="again", key=str)
    yield kit.app.join(again, rows, how="left", name="second")(pair)
