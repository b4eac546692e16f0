"""Steps that go by event time give the answer of a batch query, however the records arrive."""

import random
from collections import defaultdict
from collections.abc import Iterator
from contextlib import nullcontext
from dataclasses import dataclass
from decimal import Decimal

import duckdb
import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.errors import StateError, TopologyError
from flowlog.streams.operators.operator import Operator
from flowlog.streams.operators.steps.state_maps import StateMaps
from flowlog.streams.runtime.jobs import due_results

START_MS = 1_767_225_600_000
GRACE_MS = 10
SORT = {"grace": GRACE_MS, "late": "late"}


@dataclass
class Trade:
    n: int
    symbol: str
    price: int | None
    at: int


def trades_of(seed, count=50):
    """In an order of arrival within the grace. Many have the same symbol and time."""
    pick = random.Random(seed)
    prices = None, *range(5)
    trades = [
        Trade(100 + n, pick.choice("abc"), pick.choice(prices), START_MS + 2 * pick.randrange(30))
        for n in range(count)
    ]
    return sorted(trades, key=lambda one: one.at + pick.uniform(0, GRACE_MS)), pick


def trading_app(*, has_by=False):
    app = fl.App("trading")
    topic = app.topic("trades", key=str, value=Trade, ts="at")
    return app, topic.by(lambda one: one.symbol, name="symbol") if has_by else topic


def send_with_crashes(t, pick, records):
    """`records`: the arguments of `t.send`, as value, key and timestamp."""
    while records:
        count = pick.randint(1, 12)
        some, records = records[:count], records[count:]
        point = pick.choice((None, None, "now", "flushed", "committed"))
        with t.one_commit() if point else pick.choice((t.backlog, nullcontext))():
            for value, key, at_ms in some:
                t.send("trades", value, key=key, timestamp=at_ms)
            if point:
                t.crash(at=point)
                t.restart(wipe_state=pick.random() < 0.3)


def run(app, seed, *, has_by=False):
    """The trades, and each key's results in their order."""
    trades, pick = trades_of(seed)
    with app.test(partitions=4 if seed % 2 else 1) as t:
        records = [(one, str(one.n) if has_by else one.symbol, None) for one in trades]
        send_with_crashes(t, pick, records)
        t.finish()
        assert t.read("late") == []
        results = defaultdict(list)
        for record in t.read("out"):
            results[record.key].append(record.value)
    return trades, results


def query(trades, select, rest=""):
    """By symbol, the rows in the order of time."""
    rows = ", ".join(f"({x.n}, '{x.symbol}', {x.price}, {x.at})" for x in trades)
    source = f"(values {rows.replace('None', 'null')}) trades(n, symbol, price, ms)"
    results = defaultdict(list)
    with duckdb.connect() as db:
        found = db.sql(f"select symbol, {select} from {source} {rest} order by ms, n").fetchall()
    for symbol, *row in found:
        results[symbol].append(tuple(row))
    return results


def rows_of(results, row):
    return {key: list(map(row, values)) for key, values in results.items()}


@pytest.fixture
def small_steps(monkeypatch):
    monkeypatch.setattr(Operator, "step_rows", 2)
    monkeypatch.setattr(due_results, "CHUNK_ROWS", 1)


WAYS = pytest.mark.parametrize(("seed", "has_by"), [(0, False), (1, False), (2, True), (3, True)])

# Sorting


@WAYS
def test_each_keys_records_come_in_the_order_of_time_and_then_of_their_bytes(
    seed, has_by, small_steps
):
    app, trades = trading_app(has_by=has_by)
    trades.in_order(name="sorted", **SORT).to("out")
    sent, results = run(app, seed, has_by=has_by)
    assert rows_of(results, lambda one: (one.n,)) == query(sent, "n")


def words_app(**options):
    app = fl.App("words")
    words = app.topic("words", key=str, value=str)
    return app, words.in_order(name="sorted", grace=100, **options)


def test_records_keep_their_times_headers_deletes_and_places_through_a_restart():
    app, words = words_app()
    words.to("out")

    @app.stream(words, to="places")
    def places(word: str | None, ctx: fl.Ctx) -> str:
        return f"{word} {ctx.offset} {ctx.headers}"

    with app.test() as t:
        t.send("words", None, key="k", timestamp=1_020, headers=[("h", b"1")])
        t.send("words", "", key="k", timestamp=1_010, headers=[("h", b"2")])
        t.restart(wipe_state=True)
        t.send("words", "a", key="other", timestamp=1_120)
        assert [(x.value, x.timestamp, x.headers) for x in t.read("out")] == [
            ("", 1_010, [("h", b"2")])
        ]
        t.send("words", "b", key="other", timestamp=1_121)
        assert [(x.value, x.timestamp, x.headers) for x in t.read("out")] == [
            (None, 1_020, [("h", b"1")])
        ]
        assert [x.value for x in t.read("places")] == [" 1 [('h', b'2')]", "None 0 [('h', b'1')]"]


@pytest.mark.parametrize("has_by", [False, True])
@pytest.mark.parametrize("is_backlog", [False, True])
def test_a_record_is_late_once_it_is_more_than_the_grace_behind(has_by, is_backlog):
    app, trades = trading_app(has_by=has_by)
    trades.in_order(name="sorted", **SORT).to("out")
    with app.test(partitions=2) as t:
        with t.backlog() if is_backlog else nullcontext():
            for n, ms in enumerate((20, 10, 9)):
                t.send("trades", Trade(n, "a", 1, START_MS + ms), key="a")
        t.finish()
        assert [[x.value.n for x in t.read(name)] for name in ("out", "late")] == [[1, 0], [2]]


@pytest.mark.parametrize(
    ("ties", "expected"),
    [
        (None, ["aaa", "bb", "c", None]),
        ("arrival", ["bb", None, "aaa", "c"]),
        (len, ["c", "bb", "aaa", None]),
    ],
)
def test_ties_follow_the_chosen_rule_also_across_commits(ties, expected):
    app, words = words_app(ties=ties)
    words.to("out")
    latest = app.topics["words"].to_table(name="latest", by_time=True, ties=ties)
    with app.test() as t:
        for word in "bb", None, "aaa", "c":
            t.send("words", word, key="k", timestamp=1_000)
            t.restart()
        t.finish()
        assert [record.value for record in t.read("out")] == expected
        assert t.table(latest).get("k") == expected[-1]


def test_idle_close_releases_all_records():
    app, words = words_app(idle_close="5s")
    words.map(str.upper, value=str).lag(name="lag").to("out")
    with app.test() as t:
        t.send("words", "b", key="k", timestamp=1_010)
        t.send("words", "a", key="k", timestamp=1_000)
        t.advance("4s")
        assert t.read("out") == []
        t.advance("2s")
        assert [record.value for record in t.read("out")] == [("A", None), ("B", "A")]


@WAYS
def test_later_windows_and_sorters_without_a_grace_find_no_record_late(seed, has_by, small_steps):
    app, trades = trading_app()
    ordered = trades.in_order(name="sorted", **SORT)
    if has_by:
        ordered = ordered.by(lambda one: one.symbol, name="again")
    ordered.count(name="counts", window=fl.tumbling(4), emit="close", late="late").to("counts")
    ordered.map(lambda one: one, value=Trade).in_order(name="twice", grace=0, late="late").to("out")
    sent, results = run(app, seed)
    assert rows_of(results, lambda one: (one.n,)) == query(sent, "n")


@WAYS
def test_a_join_behind_it_misses_no_pair(seed, has_by):
    app, trades = trading_app()
    ordered = trades.in_order(name="sorted", **SORT)
    if has_by:
        ordered = ordered.by(lambda one: one.symbol, name="again")

    @app.join(ordered, ordered.filter(lambda one: one.n % 2), within=2, late="late", to="out")
    def near(left: Trade, right: Trade) -> tuple[int, int]:
        return left.n, right.n

    sent, results = run(app, seed)
    pairs = ((a, b) for a in sent for b in sent if a.symbol == b.symbol and b.n % 2)
    expected = sorted((a.n, b.n) for a, b in pairs if abs(a.at - b.at) <= 2)
    assert sorted(pair for found in results.values() for pair in found) == expected


def test_a_join_with_a_history_finds_the_versions_of_a_table_by_time():
    app, words = words_app()
    rates = app.topic("rates", key=str, value=int).to_table(name="latest", by_time=True)

    @app.join(words, rates, history="1h", to="out")
    def priced(word: str, rate: int) -> str:
        return f"{word} {rate}"

    with app.test() as t:
        t.send("rates", 2, key="k", timestamp=1_020)
        t.send("rates", 1, key="k", timestamp=1_000)
        t.send("words", "b", key="k", timestamp=1_030)
        t.send("words", "a", key="k", timestamp=1_010)
        t.finish()
        assert [record.value for record in t.read("out")] == ["a 1", "b 2"]


def test_a_rebuild_computes_another_frame_from_all_records():
    def app_with(rows, version):
        app = fl.App("trading", version=version)
        trades = app.topic("trades", key=str, value=Trade, ts="at")
        trades.rolling(fl.agg(n=fl.count()), rows=rows, name="rolling", grace=5).to("out")
        return app

    with app_with(2, 1).test() as t:
        for n in range(5):
            if n == 4:
                t.deploy(app_with(4, 2))
            t.send("trades", Trade(n, "a", 1, START_MS + 10 * n), key="a")
        t.finish()
        assert [record.value[1]["n"] for record in t.read("out")] == [1, 2, 2, 4, 4]


def test_a_timer_behind_it_sees_only_real_gaps():
    app, words = words_app()

    @app.stream(words, to="out")
    def watch(word: str, ctx: fl.Ctx, last: fl.State[str]) -> str | None:
        last.value = word
        ctx.timer("silent", after=50)
        return None

    @watch.on_timer("silent")
    def silent(last: fl.State[str]) -> str | None:
        return last.value

    with app.test() as t:
        for ms in 0, 80, 40, 120, 300:
            t.send("words", str(ms), key="k", timestamp=1_000 + ms)
        t.finish()
        assert [record.value for record in t.read("out")] == ["120", "300"]


def test_results_of_one_record_that_leave_in_different_commits_have_different_ids():
    app = fl.App("ids")

    @app.stream(app.topic("words", key=str, value=str))
    def letters(word: str, ctx: fl.Ctx):
        for at, letter in enumerate(word):
            yield fl.rec(letter, timestamp=ctx.timestamp + 10 * at)

    @app.stream(letters.map(str, value=str).in_order(name="sorted", grace=0), to="out")
    def ids(letter: str, ctx: fl.Ctx) -> str:
        return ctx.id

    with app.test() as t:
        for word, ms in ("abc", 1_000), ("d", 1_005), ("e", 1_015):
            t.send("words", word, key="k", timestamp=ms)
        t.finish()
        assert len({record.value for record in t.read("out")}) == 5


@pytest.mark.parametrize("splits_first", [False, True])
def test_a_record_that_has_waited_keeps_its_source_for_a_step_that_reads_ids(splits_first):
    def seen(is_held):
        app = fl.App("ids")
        words = app.topic("words", key=str, value=str)

        @app.stream(words if splits_first else words.in_order(name="sorted", grace=5))
        def letters(word: str) -> Iterator[str]:
            yield from word

        @app.stream(letters.in_order(name="sorted", grace=5) if splits_first else letters, to="out")
        def ids(letter: str, ctx: fl.Ctx) -> tuple[str, int, list[str]]:
            return ctx.id, ctx.offset, [name for name, _ in ctx.headers]

        with app.test() as t:
            with nullcontext() if is_held else t.one_commit():
                t.send(words, "ab", key="k", timestamp=1_000, headers=[("trace", b"1")])
                t.send(words, "c", key="k", timestamp=2_000)
            return [record.value for record in t.read("out")]

    held = seen(is_held=True)
    assert [one[1:] for one in held] == [(0, ["trace"])] * 2
    assert held[0][0] != held[1][0]
    assert splits_first or held == seen(is_held=False)


def test_a_record_and_its_sorted_copy_have_different_ids():
    app = fl.App("ids")
    words = app.topic("words", key=str, value=str)

    @app.stream(words.merge(words.in_order(name="sorted", grace=5)), to="out")
    def ids(word: str, ctx: fl.Ctx) -> str:
        return ctx.id

    with app.test() as t:
        t.send(words, "a", key="k", timestamp=1_000)
        t.finish()
        assert len({record.value for record in t.read("out")}) == 2


def test_a_dead_letter_behind_it_has_the_source_record_and_can_be_replayed():
    app, words = words_app()
    broken = [True]

    @app.stream(words, to="out", on_error=fl.dlq())
    def check(word: str) -> str:
        assert not broken
        return word

    with app.test() as t:
        t.send("words", "a", key="k", timestamp=1_000)
        t.send("words", "b", key="k", timestamp=2_000)
        [letter] = t.dead_letters()
        assert (letter.value, letter.origin) == (b"a", ("words", 0, 0))
        broken.clear()
        t.replay(letter)
        assert [record.value for record in t.read("out")] == ["a"]


# Steps on sorted records

AGG = fl.agg(n=fl.count(), total=fl.sum("price"), top=fl.max("price"), kinds=fl.distinct("price"))
COLUMNS = (
    "count(*) over w, coalesce(sum(price) over w, 0), max(price) over w,"
    " count(distinct price) over w"
)


@pytest.mark.thorough
@pytest.mark.parametrize(("seed", "has_by"), [(4, False), (5, True)])
@pytest.mark.parametrize(
    ("options", "frame"),
    [
        ({"over": 8}, "ms range 8 preceding"),
        ({"over": 0}, "ms range current row"),
        ({}, "ms"),
        ({"rows": 4}, "ms, n rows 3 preceding"),
        ({"rows": 1}, "ms, n rows current row"),
        ({"rows": "all"}, "ms, n rows unbounded preceding"),
    ],
)
def test_rolling_equals_the_frame_in_sql(options, frame, seed, has_by, small_steps):
    app, trades = trading_app(has_by=has_by)
    trades.rolling(AGG, name="rolling", **options, **SORT).to("out")
    sent, results = run(app, seed, has_by=has_by)
    window = f"window w as (partition by symbol order by {frame})"
    found = rows_of(results, lambda pair: (pair[0].n, *pair[1].values()))
    assert found == query(sent, f"n, {COLUMNS}", window)


@pytest.mark.parametrize(("size", "every"), [(3, None), (4, 2), (2, 3)])
def test_count_windows_emit_each_complete_window(size, every):
    app, trades = trading_app()
    trades.count_windows(size, fl.agg(ns=fl.collect("n")), every=every, name="n", **SORT).to("out")
    sent, results = run(app, size)
    for key, rows in query(sent, "n").items():
        starts = range(0, len(rows) - size + 1, every or size)
        assert results[key] == [{"ns": [n for (n,) in rows[at : at + size]]} for at in starts]


@pytest.mark.parametrize("distance", [1, 3])
def test_lag_equals_that_of_sql(distance):
    app, trades = trading_app()
    trades.lag(distance, name="lag", **SORT).to("out")
    sent, results = run(app, distance)
    expected = query(sent, f"n, lag(n, {distance}) over (partition by symbol order by ms, n)")
    assert rows_of(results, lambda pair: (pair[0].n, pair[1] and pair[1].n)) == expected


@pytest.mark.parametrize(("seed", "within"), [(0, 12), (1, 12), (2, None), (3, 0)])
def test_distinct_keeps_the_first_record_of_an_id_by_time(seed, within):
    app, trades = trading_app()
    trades.distinct("price", within=within, name="distinct", **SORT).to("out")
    sent, results = run(app, seed)
    expected, kept_ms = defaultdict(list), {}
    for one in sorted(sent, key=lambda one: (one.at, one.n)):
        before_ms = kept_ms.get((one.symbol, one.price))
        is_new = before_ms is None or (within is not None and one.at - before_ms > within)
        if is_new or one.price is None:
            expected[one.symbol].append(one)
            kept_ms[one.symbol, one.price] = one.at
    assert results == expected


@pytest.mark.parametrize("bad", range(3))
def test_a_bad_record_fails_alone_and_counts_for_none_of_its_peers(bad):
    app, trades = trading_app()

    def share(one: Trade) -> float:
        return 6 / one.price

    agg = fl.agg(n=fl.count(), total=fl.sum(share))
    trades.rolling(agg, over=5, name="rolling", on_error=fl.dlq()).to("out")
    with app.test() as t:
        for n in range(3):
            t.send("trades", Trade(n, "a", 0 if n == bad else 2, START_MS), key="a")
        t.finish()
        assert [record.value[1] for record in t.read("out")] == [{"n": 2, "total": 6}] * 2
        assert [letter.origin[2] for letter in t.dead_letters()] == [bad]


def test_a_longer_frame_takes_no_more_work_for_each_record(monkeypatch):
    def accesses(rows):
        app, trades = trading_app()
        trades.rolling(fl.agg(top=fl.max("price")), rows=rows, name="rolling").to("out")
        seen, get = [], StateMaps.get
        with monkeypatch.context() as patch, app.test() as t:
            patch.setattr(StateMaps, "get", lambda *given: seen.append(1) or get(*given))
            with t.backlog():
                for n in range(500):
                    t.send("trades", Trade(n, "a", n, START_MS + n), key="a")
        return len(seen)

    assert 0 < accesses(100) <= 1.1 * accesses(10)


def test_pairs_keep_their_types_through_a_repartition():
    app = fl.App("money")
    amounts = app.topic("amounts", key=str, value=Decimal)

    def amount(value: Decimal) -> Decimal:
        return value

    sums = amounts.rolling(fl.agg(total=fl.sum(amount)), name="sums")

    @app.stream(sums.by(lambda _: "all", name="all", key=str), to="out")
    def shown(pair: tuple[Decimal, dict[str, Decimal]], _state: fl.State[int]) -> str:
        return repr(pair)

    with app.test() as t:
        t.send(amounts, Decimal("1.10"), key="k")
        t.finish()
        assert [x.value for x in t.read("out")] == ["(Decimal('1.10'), {'total': Decimal('1.10')})"]


def test_a_sorted_input_is_not_sorted_again():
    app, words = words_app()
    words.filter(bool).distinct(within=None, name="new").lag(name="lag")
    stores = {node.name for _, node in app.topology().stores()}
    assert stores == {"sorted", "new", "new-seen", "lag", "lag-values"}
    with pytest.raises(ConfigError, match="sorted has sorted its input, so late="):
        words.lag(name="other", late="late")


@pytest.mark.parametrize("change", [{"rows": 3}, {"grace": 5}, {"agg": AGG}])
def test_a_change_that_the_stored_frames_do_not_fit_is_refused(change):
    def app_with(**options):
        app, trades = trading_app()
        trades.rolling(**{"agg": fl.agg(n=fl.count()), "rows": 2} | options, name="rolling")
        return app

    with app_with().test() as t:
        t.send("trades", Trade(1, "a", 1, START_MS), key="a")
        t.deploy(app_with())
        with pytest.raises(StateError, match="rolling"):
            t.deploy(app_with(**change))


@pytest.mark.parametrize(
    ("declare", "error"),
    [
        (lambda x: x.rolling(AGG, over=1, rows=1, name="x"), "not both"),
        (lambda x: x.rolling(AGG, rows=0, name="x"), "not a number of records"),
        (lambda x: x.rolling(len, name="x"), "or the result of fl.agg"),
        (lambda x: x.distinct("nothing", within=1, name="x"), "has no field 'nothing'"),
        (lambda x: x.to_table(name="x", ties="n"), "by_time=True"),
    ],
)
def test_mistakes_are_refused_at_the_declaration(declare, error):
    with pytest.raises(ConfigError, match=error):
        declare(trading_app()[1])


# Without a sorter

KEPT = {"grace": GRACE_MS}


@pytest.mark.parametrize(
    ("window", "emit"),
    [
        (None, "update"),
        (fl.tumbling(20, **KEPT), "update"),
        (fl.hopping(20, every=10, **KEPT), "update"),
        (fl.hopping(40, every=2, **KEPT), "close"),
        (fl.sliding(40, **KEPT), "close"),
        (fl.session(3, **KEPT), "close"),
    ],
)
def test_earliest_and_latest_go_by_event_time(window, emit, caplog):
    app, trades = trading_app()
    agg = fl.agg(open=fl.earliest("price"), close=fl.latest("price"))
    ends = app.table(trades, name="ends", agg=agg, window=window, emit=emit)
    ends.to("out")
    counted = fl.agg(ns=fl.top(99, by="n"))
    app.table(trades, name="members", agg=counted, window=window, emit=emit).to("members")
    sent, pick = trades_of(7, 80)
    with app.test() as t:
        send_with_crashes(t, pick, [(one, one.symbol, None) for one in sent])
        t.finish()
        found, members = ({x.key: x.value for x in t.read(name)} for name in ("out", "members"))
    assert found.keys() == members.keys() != set()
    for key, row in members.items():
        pairs = sorted((x.at, x.price) for x in row["ns"] if x.price is not None) or [(0, None)]
        assert found[key] == {"open": pairs[0][1], "close": pairs[-1][1]}
    assert "order of event time" not in caplog.text


@pytest.mark.parametrize("seed", range(4))
def test_a_table_by_time_has_each_keys_latest_row_and_no_deleted_one(seed):
    app = fl.App("rows")
    latest = app.topic("trades", key=str, value=int).to_table(name="latest", by_time=True)
    pick = random.Random(seed)
    records = [
        (pick.choice((None, 1, 2)), str(pick.randrange(12)), 1_000 + pick.randrange(5))
        for _ in range(50)
    ]
    last = {key: value for value, key, _ in sorted(records, key=lambda x: (x[2], x[0] or 9))}
    with app.test(partitions=2) as t:
        send_with_crashes(t, pick, records)
        assert dict(t.table(latest).items()) == {key: x for key, x in last.items() if x}


# The warning


def with_state(app, source):
    @app.stream(source, name="step")
    def step(trade: Trade, seen: fl.StateMap[int, int]) -> None:
        seen[trade.n] = 1


def with_fold(app, source):
    @app.table(source, name="step", window=fl.tumbling("1h"))
    def step(state: int, trade: Trade) -> int:
        return trade.n


def with_agg(app, source, column=fl.last, **options):
    app.table(source, name="step", agg=fl.agg(n=column("n")), **options)


def with_table(app, source, **options):
    source.to_table(name="step", **options)


def warnings_of(caplog, declare, times, *, has_sorter=False, keys="abcd"):
    app, trades = trading_app()
    declare(app, trades.in_order(name="sorted", grace="1s") if has_sorter else trades)
    with app.test(partitions=2) as t:
        with t.backlog():
            for n, ms in enumerate(times):
                key = keys[n % len(keys)]
                t.send("trades", Trade(n, key, 1, START_MS + ms), key=key)
        t.finish()
    return [one.message for one in caplog.records if one.name == "flowlog.streams.order"]


@pytest.mark.parametrize("count", [12, 400], ids=["records", "columns"])
@pytest.mark.parametrize(
    ("declare", "remedy"),
    [
        (with_state, ".in_order("),
        (with_fold, ".in_order("),
        (with_agg, "fl.latest"),
        (with_table, "by_time=True"),
    ],
)
def test_the_worker_says_once_that_a_step_gets_records_out_of_order(declare, remedy, count, caplog):
    [warning] = warnings_of(caplog, declare, range(count, 0, -1))
    assert warning.startswith("step got a record after one of the same key that is 0.004 s later")
    assert remedy in warning


@pytest.mark.parametrize(("behind_ms", "grace"), [(20_000, "1m"), (3_120_000, "53m")])
def test_the_suggested_grace_is_longer_than_the_delay(behind_ms, grace, caplog):
    [warning] = warnings_of(caplog, with_state, [behind_ms, 0], keys="a")
    assert f'.in_order(grace="{grace}"' in warning


@pytest.mark.parametrize("declare", [with_state, with_fold, with_agg, with_table])
def test_records_that_are_in_order_for_each_key_get_no_warning(declare, caplog):
    assert warnings_of(caplog, declare, [50, 0, 50, 1, 51, 1], keys="ad") == []
    assert warnings_of(caplog, declare, range(12, 0, -1), has_sorter=True) == []


@pytest.mark.parametrize(
    "declare",
    [
        lambda *given: with_agg(*given, fl.sum),
        lambda *given: with_agg(*given, fl.sum, ttl="1h"),
        lambda *given: with_agg(*given, fl.latest),
        lambda *given: with_table(*given, by_time=True),
        lambda app, source: with_state(app, app.table(source)),
    ],
)
def test_steps_for_which_the_order_of_time_does_not_count_get_no_warning(declare, caplog):
    assert warnings_of(caplog, declare, range(12, 0, -1)) == []


def test_check_warns_if_the_order_of_arrival_has_changed_a_result():
    def check(declare, *, has_sorter=False):
        app, trades = trading_app()
        declare(app, trades.in_order(name="sorted", grace=5) if has_sorter else trades)
        records = [fl.rec(Trade(ms, "a", 1, START_MS + ms), key="a") for ms in (2, 1)]
        fl.testing.check(app, {trades: records}, runs=1)

    check(with_fold, has_sorter=True)
    check(with_state)  # Its results are the same in any order.
    with pytest.warns(UserWarning, match="step got a record after one of the same key"):
        check(with_fold)


@pytest.mark.parametrize(("method", "options"), [("in_order", {}), ("distinct", {"within": "1h"})])
def test_a_sorted_record_sees_its_own_fold_as_it_was_before_that_record(method, options):
    app = fl.App("app")
    numbers = getattr(app.topic("numbers", value=int), method)(grace=3, name="sorted", **options)

    @app.join(numbers, numbers.count(name="counts"), how="left", to="out")
    def before(_: int, count: int | None) -> int:
        return count or 0

    with app.test() as t:
        for at in 2, 1, 3, 10, 11, 12:
            t.send("numbers", at, key="a", timestamp=at)
        t.finish()
        assert [one.value for one in t.read("out")] == list(range(6))


@pytest.mark.parametrize("history", [None, "1h"])
def test_a_table_behind_a_sorter_is_joined_only_with_a_history(history):
    app = fl.App("app")
    counts = app.topic("numbers", value=int).in_order(grace=100, name="sorted").count(name="counts")

    @app.join(app.topic("asks", value=int), counts, history=history, to="out")
    def answer(_: int, count: int) -> int:
        return count

    if history is None:
        with pytest.raises(TopologyError, match="that sorted still holds back"):
            app.topology()
        return
    with app.test() as t:
        for topic, at in ("numbers", 30), ("asks", 20), ("numbers", 10), ("asks", 40):
            t.send(topic, 0, key="a", timestamp=at)
        t.finish()
        assert [one.value for one in t.read("out")] == [1, 2]


def test_a_map_keeps_the_order_of_equal_times():
    app = fl.App("app")
    ordered = app.topic("numbers", value=int).in_order(grace=3, name="sorted", ties=lambda n: -n)
    ordered.map(lambda n: n, value=int).lag(name="pairs").to("out")
    with app.test() as t:
        for number in 2, 1, 3:
            t.send("numbers", number, key="a", timestamp=5)
        t.finish()
        assert [one.value for one in t.read("out")] == [(3, None), (2, 3), (1, 2)]
