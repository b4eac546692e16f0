"""Windows with `time_per_key=True` give each key the results that it would have alone."""

import json
import random
from collections import defaultdict
from dataclasses import dataclass
from functools import partial

import pytest

import flowlog as fl
from flowlog.streams.errors import TopologyError
from flowlog.streams.operators.operator import Operator
from flowlog.streams.operators.windows import key_cache

SECOND, MINUTE, HOUR, DAY = 1_000, 60_000, 3_600_000, 86_400_000
START = 1_700_000_000_000 // DAY * DAY


@dataclass
class Trade:
    symbol: str
    at: int
    size: int = 1


def uneven(time_ms):
    start_ms = time_ms - time_ms % 30
    return (start_ms, start_ms + 10) if time_ms < start_ms + 10 else (start_ms + 10, start_ms + 30)


WINDOWS = {
    "tumbling": partial(fl.tumbling, 20),
    "hopping": partial(fl.hopping, 30, every=10),
    "custom": partial(fl.custom_windows, uneven, longest=20),
    "sliding": partial(fl.sliding, 20),
    "session": partial(fl.session, 10),
}


def trading(window, *, fold="count", by=None, emit="close", **options):
    app = fl.App("trading")
    trades = app.topic("trades", key=str, value=Trade, ts="at")
    options |= {"name": "sizes", "window": window, "emit": emit}
    if fold == "count":
        table = (trades.by(by) if by else trades).count(**options)
    elif fold == "agg":
        table = app.table(trades, by=by, agg=fl.agg(sum=fl.sum("size")), **options)
    else:

        @app.table(trades, by=by, **options)
        def table(sizes: list[int], trade: Trade) -> list[int]:
            return sorted([*sizes, trade.size])

        if hasattr(window, "gap_ms"):

            @table.merge
            def both(earlier: list[int], later: list[int]) -> list[int]:
                return sorted(earlier + later)

    table.to("out")
    return app, table


def send(t, *trades):
    for trade in trades:
        t.send("trades", trade, key=trade.symbol)


def emitted(t):
    return [(out.key.key, out.key.start - START, out.value) for out in t.read("out")]


def minutes(**options):
    return fl.tumbling("1m", time_per_key=True, **options)


# Against ordinary windows with one key at a time


def interleaved(pick, disorder_ms):
    pages = []
    for symbol in "abcd":
        times, at = [], START + pick.choice((0, 0, 500, HOUR))
        for _ in range(pick.choice((3, 40, 90))):
            at += pick.choice((0, 1, 3, 8, 25))
            times.append(at - pick.randint(0, disorder_ms))
        pages.append([Trade(symbol, at, pick.randint(1, 9)) for at in times])
    while pages := [page for page in pages if page]:
        page, size = pick.choice(pages), pick.choice((1, 1, 30))
        yield from page[:size]
        del page[:size]


def outcome(app, trades, emit, disturb=lambda t: None, batch_size=1_000):
    """The closed windows in order or else their last values, and the late records."""
    with app.test() as t:
        for start in range(0, len(trades), batch_size):
            for one in trades[start:][:batch_size]:
                row = one.symbol.encode(), json.dumps(vars(one)).encode(), one.at, None, None
                t._worker.write("trades", row)
            t._worker.run_in_batches()
            disturb(t)
        before_end = t.read("out")
        t.finish()
        records, late = [*before_end, *t.read("out")], [record.value for record in t.read("late")]
    results = defaultdict(list)
    for record in records:
        results[record.key].append(record.value)
    if emit == "update":
        results = {key: values[-1] for key, values in results.items() if values[-1] is not None}
    closed = [record.key for record in before_end] if emit == "close" else []
    return dict(results), sorted(closed, key=repr), sorted(late, key=repr)


@pytest.mark.parametrize("kind", WINDOWS)
@pytest.mark.parametrize("seed", range(9))
def test_each_key_gets_the_results_that_it_has_alone(kind, seed, monkeypatch):
    pick = random.Random(f"{kind}{seed}")
    fold, emit = ("count", "agg", "function")[seed % 3], ("close", "update", "close")[seed // 3]
    emit = fl.changes() if seed == 5 else emit
    grace_ms, retention = pick.choice((0, 15)), pick.choice((None, 50))
    trades = list(interleaved(pick, pick.choice((0, 40))))
    window = partial(WINDOWS[kind], grace=grace_ms, retention=retention)
    options = {"fold": fold, "emit": emit, "late": "late"}
    results, closed, late = {}, [], []
    for symbol in "abcd":
        alone = outcome(
            trading(window(), **options)[0], [t for t in trades if t.symbol == symbol], emit
        )
        results, closed, late = results | alone[0], closed + alone[1], late + alone[2]

    def disturb(t):
        if pick.random() < 0.1:
            t.restart(wipe_state=pick.random() < 0.5)

    monkeypatch.setattr(key_cache, "LISTED_IN_KEY_MAX", pick.choice((1, 16)))
    monkeypatch.setattr(Operator, "step_rows", pick.choice((3, 20_000)))
    if pick.random() < 0.5:
        monkeypatch.setattr(
            "flowlog.streams.state.budget.StateMemory.allowed_rows", lambda *_, **__: 4
        )
    app = trading(window(time_per_key=True), **options)[0]
    found = outcome(app, trades, emit, disturb, pick.choice((5, 70)))
    assert found == (results, sorted(closed, key=repr), sorted(late, key=repr))


# The rule


@pytest.mark.parametrize("by", [None, "symbol"])
def test_a_file_that_is_sorted_by_sensor_counts_whole(by):
    app, sizes = trading(minutes(), by=by)
    with app.test(partitions=2) as t:
        for symbol in "abc":
            send(t, *(Trade(symbol, START + second * SECOND) for second in range(0, 180, 10)))
        assert sorted(emitted(t)) == [(symbol, at, 6) for symbol in "abc" for at in (0, MINUTE)]
        assert [window.closed for window in t.windows(sizes, "a")] == [True, True, False]


def test_the_warning_names_the_option_and_it_keeps_the_records(caplog):
    def counted(window):
        with trading(window)[0].test() as t:
            send(t, Trade("rare", START + HOUR), Trade("busy", START))
            t.finish()
            return len(emitted(t))

    assert counted(fl.tumbling("1m")) == 1
    assert "give the window time_per_key=True" in caplog.text
    caplog.clear()
    assert counted(minutes()) == 2
    assert not caplog.messages


def test_a_record_behind_its_own_key_is_late(caplog):
    with trading(minutes())[0].test() as t:
        send(t, Trade("a", START), Trade("a", START + MINUTE), Trade("a", START + 1_000))
        assert emitted(t) == [("a", 0, 1)]
    assert 'is 59.0 s behind the time of its key. grace="59s" would have kept them' in caplog.text


@pytest.mark.parametrize("by", [None, "symbol"])
@pytest.mark.parametrize("restarts", [False, True])
def test_idle_close_closes_a_key_that_stops_while_others_go_on(by, restarts):
    with trading(minutes(), by=by, idle_close="30s", late="late")[0].test() as t:
        send(t, Trade("stops", START), Trade("goes", START))
        if restarts:
            t.restart()
        for second in range(1, 6):
            t.advance("10s")
            send(t, Trade("goes", START + second))
        assert emitted(t) == [("stops", 0, 1)]
        send(t, Trade("stops", START + 1), Trade("stops", START + MINUTE))
        assert len(t.read("late")) == 1
        t.advance("31s")
        assert sorted(emitted(t)) == [("goes", 0, 6), ("stops", MINUTE, 1)]


def test_a_key_that_runs_ahead_expires_only_its_own_windows():
    app, sizes = trading(minutes(retention="5m"))
    with app.test() as t:
        send(t, Trade("slow", START), Trade("slow", START + MINUTE))
        send(t, *(Trade("fast", START + minute * MINUTE) for minute in range(60)))
        assert [window.start - START for window in t.windows(sizes, "slow")] == [0, MINUTE]
        assert 5 <= len(t.windows(sizes, "fast")) < 12
        answer = t.windows(sizes, "slow", since=START, until=START + MINUTE)
        assert [window.value for window in answer] == [1]
        with pytest.raises(fl.StateError, match="past their retention"):
            t.windows(sizes, "fast", since=START, until=START + MINUTE)


def stored_count(t):
    tasks = t._worker.running().values()
    return sum(len(list(store.scan(b"", None))) for task in tasks for store in task.stores.values())


@pytest.mark.parametrize("kind", WINDOWS)
def test_keys_that_have_gone_are_emitted_once_and_then_forgotten(kind):
    with trading(WINDOWS[kind](time_per_key=True))[0].test() as t:
        counts = []
        for step in range(40):
            send(t, Trade(f"key-{step}", START + 100))
            t.advance("6h")
            counts.append(stored_count(t))
            if step % 7 == 6:
                t.restart(wipe_state=step % 2)
        results = emitted(t)
    assert max(counts[20:]) <= max(counts[:20])
    assert len(results) == len(set(results))
    assert {key for key, _, _ in results} >= {f"key-{step}" for step in range(33)}


def test_a_pause_of_all_input_closes_no_key():
    with trading(minutes())[0].test() as t:
        send(t, Trade("a", START), Trade("b", START))
        t.advance("30d")
        send(t, Trade("b", START + 1), Trade("b", START + 2), Trade("a", START + 1))
        t.finish()
        assert emitted(t) == [("a", 0, 2), ("b", 0, 3)]


def test_the_unmatched_records_of_an_earlier_join_are_in_time():
    app = fl.App("app")
    orders, payments = app.topic("orders", value=int), app.topic("payments", value=int)

    @app.join(orders, payments, within="5m", how="left", grace="10m")
    def paid(order: int, payment: int | None) -> int:
        return order

    paid.count(name="counts", window=minutes(), emit="close").to("out")
    with app.test() as t:
        t.send(orders, 1, key="a", timestamp=START)
        for topic in orders, payments:
            t.send(topic, 2, key="a", timestamp=START + 20 * MINUTE)
        t.send(orders, 3, key="a", timestamp=START + 30 * MINUTE)
        for topic in orders, payments:
            t.send(topic, 4, key="a", timestamp=START + 36 * MINUTE - 59_000)
        t.finish()
        assert sum(count for _, _, count in emitted(t)) == 4


# With other features


def test_an_erased_key_leaves_nothing_and_starts_anew():
    app, _ = trading(minutes())
    with app.test() as t:
        send(t, Trade("b", START))
        before = stored_count(t)
        send(t, Trade("ada", START), Trade("ada", START + HOUR))
        t.forget("ada")
        assert stored_count(t) == before
        t.read("out")
        send(t, Trade("ada", START), Trade("ada", START + MINUTE), Trade("b", START + MINUTE))
        assert emitted(t) == [("ada", 0, 1), ("b", 0, 1)]


def test_a_backfill_closes_each_key_by_its_own_records():
    app = fl.App("trading")
    app.topic("trades", key=str, value=Trade, ts="at").to("copy")
    with app.test() as t:
        send(t, Trade("a", START + HOUR), Trade("b", START), Trade("b", START + MINUTE))
        t.deploy(trading(minutes(), backfill=True)[0])
        assert emitted(t) == [("b", 0, 1)]


def test_the_option_cannot_be_switched_on_for_stored_windows():
    with trading(fl.tumbling("1m"))[0].test() as t:
        send(t, Trade("a", START))
        with pytest.raises(
            fl.FlowlogError, match=r"from tumbling\(1m\) to tumbling\(1m\)\+time_per_key"
        ):
            t.deploy(trading(minutes())[0])


def rekeyed(table):
    return table.by(lambda _: "all", name="all", key=str)


@pytest.mark.parametrize(
    "declare",
    [
        lambda app, table: rekeyed(table).count(name="later", window=fl.tumbling("1h")),
        lambda app, table: rekeyed(table).count(name="later", window=minutes()),
        lambda app, table: rekeyed(table).count(name="later", ttl="1h"),
        lambda app, table: rekeyed(table).in_order(name="later", grace="1s"),
        lambda app, table: table.to_table(name="later"),
        lambda app, table: table.top(1).to_table(name="later"),
        lambda app, table: app.join(
            rekeyed(table), app.topic("other", value=int), within="1m", name="later"
        )(add),
    ],
)
def test_a_later_step_that_goes_by_time_is_refused_when_it_is_declared(declare):
    app, table = trading(minutes())
    with pytest.raises(TopologyError, match="goes by event time, so it would lose") as refusal:
        declare(app, table)
    assert refusal.value.code == "AFTER_TIME_PER_KEY"


def add(left: int, right: int) -> int:
    return left + right


def test_a_later_table_without_time_gets_all_windows():
    app, table = trading(minutes())
    total = rekeyed(table.filter(bool)).count(name="total")
    with app.test() as t:
        send(t, *(Trade("a", START + HOUR + n * MINUTE) for n in range(3)))
        send(t, *(Trade("b", START + n * MINUTE) for n in range(3)))
        assert t.table(total)["all"] == 4


def test_fl_every_is_refused():
    with pytest.raises(fl.ConfigError, match="counts in stream time"):
        trading(minutes(), emit=fl.every("1s"))
