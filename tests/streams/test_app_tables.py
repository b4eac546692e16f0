"""Tables through `app.test()`: counts, folds, windows, source tables, restarts."""

from __future__ import annotations

import asyncio
import logging
from binascii import crc32
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from typing import Any

import pytest

import flowlog as fl
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.errors import StateError, TopologyError
from flowlog.streams.partitioner import partition_of


@dataclass
class Click:
    page: str
    ms: int
    at: int


@dataclass
class Stats:
    n: int = 0
    slow: int = 0


def click(at: int, page: str = "/home", ms: int = 700) -> Click:
    return Click(page, ms, at)


class PageStats:
    """The example of the documentation."""

    def __init__(self, **options: Any) -> None:
        self.app = app = fl.App("shop")
        self.clicks = app.topic("clicks", value=Click, ts="at")
        options = {"emit": "close", "late": "clicks-late", "idle_close": "30s"} | options

        @app.table(
            self.clicks, by=lambda c: c.page, window=fl.tumbling("1m", grace="10s"), **options
        )
        def page_stats(s: Stats, c: Click) -> Stats:
            s.n += 1
            s.slow += c.ms > 500
            return s

        self.table: fl.WindowedTable[str, Stats] = page_stats
        self.out = app.topic("page-stats-closed", key=fl.Windowed[str], value=Stats)
        self.table.to(self.out)


def test_a_window_closes_once_and_a_late_click_goes_aside() -> None:
    example = PageStats()
    with example.app.test() as t:
        for ms in (0, 59_000):
            t.send(example.clicks, click(ms))
        assert t.read(example.out) == []
        t.send(example.clicks, click(71_000))  # 60_000 <= 71_000 - 10_000
        [out] = t.read(example.out)
        assert (out.key.start, out.value, out.timestamp) == (0, Stats(n=2, slow=2), 59_000)
        assert out.key == fl.Windowed("/home", 0, 60_000)
        t.send(example.clicks, click(5_000))
        [late] = t.read_raw("clicks-late")
        assert (late.key, late.timestamp) == (b"/home", 5_000)
        assert late.value == b'{"page":"/home","ms":700,"at":5000}'
        t.crash()
        t.restart(wipe_state=True)  # rebuilt from the changelog
        t.send(example.clicks, click(131_000))
        [out] = t.read(example.out)
        assert out.value == Stats(n=1, slow=1)


def test_an_idle_stream_closes_its_windows_and_stays_closed_after_a_restart() -> None:
    example = PageStats()
    with example.app.test() as t:
        t.send(example.clicks, click(1_000))
        t.advance("29s")
        assert t.read(example.out) == []
        t.advance("1s")
        assert [out.value.n for out in t.read(example.out)] == [1]
        t.crash()
        t.restart()
        t.send(example.clicks, click(2_000))
        assert len(t.read_raw("clicks-late")) == 1
        t.advance("1h")
        assert t.read(example.out) == []


def test_without_idle_close_an_idle_stream_waits() -> None:
    example = PageStats(idle_close=None)
    with example.app.test() as t:
        t.send(example.clicks, click(1_000))
        t.advance("7d")
        assert t.read(example.out) == []


def test_on_update_every_change_is_handed_on() -> None:
    example = PageStats(emit="update", idle_close=None)
    with example.app.test() as t:
        t.send(example.clicks, click(1_000))
        t.send(example.clicks, click(2_000, ms=1))
        with t.one_commit():
            t.send(example.clicks, click(3_000))
            t.send(example.clicks, click(500))
        assert [(out.value.n, out.timestamp) for out in t.read(example.out)] == [
            (1, 1_000),
            (2, 2_000),
            (4, 3_000),
        ]


def test_windows_can_be_asked_for() -> None:
    example = PageStats()
    with example.app.test() as t:
        for at in (0, 61_000, 62_000, 75_000):
            t.send(example.clicks, click(at))
        windows = t.windows(example.table, "/home")
        assert [(w.start, w.end, w.value.n, w.closed) for w in windows] == [
            (0, 60_000, 1, True),
            (60_000, 120_000, 3, False),
        ]
        assert asyncio.run(example.table.windows("/home", since=60_000)) == windows[1:]
        assert t.windows(example.table, "/other") == []


def test_without_late_records_are_dropped_and_counted() -> None:
    example = PageStats(late=None)
    with example.app.test() as t:
        for at in (100_000, 1_000):
            t.send(example.clicks, click(at))
        assert t.windows(example.table, "/home")[0].start == 60_000
        with pytest.raises(Exception, match="no topic"):
            t.read_raw("clicks-late")


# IT/ResetPartitionTimeIntegrationTest
def test_stream_time_is_kept_across_a_restart() -> None:
    example = PageStats()
    with example.app.test() as t:
        t.send(example.clicks, click(200_000))
        t.crash()
        t.restart(wipe_state=True)
        t.send(example.clicks, click(100_000))
        assert len(t.read_raw("clicks-late")) == 1, "stream time is still 200 s"


def word_count() -> tuple[fl.App, fl.Topic[str, str], fl.Table[str, int], fl.Topic[str, int]]:
    app = fl.App("shop")
    lines = app.topic("lines", value=str)

    @app.stream(lines)
    def words(line: str) -> Iterator[str]:
        yield from line.lower().split()

    counts = words.group_by(lambda w: w, name="by-word").count(name="word-counts")
    totals = app.topic("word-totals", value=int)
    counts.to(totals)
    return app, lines, counts, totals


@pytest.mark.parametrize("partitions", [1, 3])
def test_words_are_counted_over_all_partitions(partitions: int) -> None:
    app, lines, counts, totals = word_count()
    with app.test(partitions=partitions) as t:
        t.send(lines, "To be or not")
        t.send(lines, "to be")
        assert dict(t.table(counts).items()) == {"to": 2, "be": 2, "or": 1, "not": 1}
        assert t.table(counts)["to"] == 2
        assert t.table(counts).get("hamlet") is None
        with pytest.raises(KeyError):
            t.table(counts)["hamlet"]
        assert asyncio.run(counts.get("be")) == 2
        assert [word for word, _ in t.table(counts).scan("t")] == ["to"]
        last = {record.key: record.value for record in t.read(totals)}
        assert last == {"to": 2, "be": 2, "or": 1, "not": 1}
        assert {len(t._worker.logs(f"shop-{name}")) for name in INTERNAL} == {partitions}


INTERNAL = ("by-word-repartition", "word-counts-changelog")


def test_a_fold_without_by_folds_by_the_records_own_key() -> None:
    app = fl.App("app")
    numbers = app.topic("numbers", value=int)

    @app.table(numbers, init=lambda: 100)
    def total(state: int, number: int) -> int:
        return state + number

    assert total(1, 2) == 3
    with app.test() as t:
        for key, number in (("a", 1), ("b", 2), ("a", 3), (None, 4)):
            t.send(numbers, number, key=key)
        assert dict(t.table(total).items()) == {"a": 104, "b": 102}
    assert [topic.kind for topic in app.topology().internal_topics] == ["changelog"]


def test_a_fold_may_see_the_record() -> None:
    app = fl.App("app")
    numbers = app.topic("numbers", value=int)

    @app.table(numbers)
    def seen(state: list[str], number: int, ctx: fl.Ctx) -> list[str]:
        return [*state, f"{ctx.key}:{number}@{ctx.timestamp}"]

    with app.test() as t:
        t.send(numbers, 1, key="a", timestamp=5)
        t.send(numbers, 2, key="a", timestamp=6)
        assert t.table(seen)["a"] == ["a:1@5", "a:2@6"]


def test_a_topic_is_a_table_of_its_latest_values() -> None:
    @dataclass
    class User:
        name: str

    app = fl.App("app")
    users = app.table("users", value=User)
    with app.test() as t:
        t.send_raw("users", b'{"name":"ada"}', key=b"1")
        t.send_raw("users", b'{"name":"bob"}', key=b"2")
        t.send_raw("users", b'{"name":"ada l"}', key=b"1")
        t.send_raw("users", None, key=b"2")
        assert dict(t.table(users).items()) == {"1": User("ada l")}
        t.crash()
        t.restart(wipe_state=True)
        assert dict(t.table(users).items()) == {"1": User("ada l")}


def test_a_table_feeds_a_table() -> None:
    app, lines, counts, _ = word_count()

    @app.stream(counts)
    def big(count: int) -> int | None:
        return count if count >= 2 else None

    by_count = big.group_by(lambda count: count, name="by-count").count(name="words-of-count")
    with app.test() as t:
        t.send(lines, "a a b b b c")
        assert dict(t.table(by_count).items()) == {2: 1, 3: 1}


def test_closed_windows_can_be_folded_again() -> None:
    example = PageStats(late=None, idle_close=None)

    @dataclass
    class Day:
        pages: list[str] = field(default_factory=list)

    @example.app.table(example.out, by=lambda s: s.n)
    def pages_by_count(day: Day, s: Stats) -> Day:
        day.pages.append(f"{s.n}/{s.slow}")
        return day

    with example.app.test(partitions=2) as t:
        for page in ("/a", "/b", "/a"):
            t.send(example.clicks, click(1_000, page))
        for page in ("/a", "/b"):
            t.send(example.clicks, click(100_000, page))
        assert dict(t.table(pages_by_count).items()) == {1: Day(["1/1"]), 2: Day(["2/2"])}


def test_one_group_by_for_two_tables_makes_one_repartition_topic() -> None:
    app = fl.App("app")
    clicks = app.topic("clicks", value=Click, ts="at")
    by_page = clicks.group_by(lambda c: c.page, name="by-page")
    counts = by_page.count(name="counts")

    @app.table(by_page)
    def slow(state: int, c: Click) -> int:
        return state + (c.ms > 500)

    topology = app.topology()
    assert [t.name for t in topology.internal_topics if t.kind == "repartition"] == [
        "app-by-page-repartition"
    ]
    with app.test() as t:
        t.send(clicks, click(1))
        t.send(clicks, click(2, ms=1))
        assert (t.table(counts)["/home"], t.table(slow)["/home"]) == (2, 1)


def test_a_new_key_without_state_behind_it_needs_no_repartition() -> None:
    app = fl.App("app")
    clicks = app.topic("clicks", value=Click)
    out = app.topic("out", value=Click)
    clicks.group_by(lambda c: c.page, name="by-page").to(out)
    assert app.topology().internal_topics == ()
    with app.test() as t:
        t.send(clicks, click(1))
        assert [record.key for record in t.read(out)] == ["/home"]


def test_a_key_set_by_rec_is_repartitioned_before_state() -> None:
    app = fl.App("app")
    clicks = app.topic("clicks", value=Click)

    @app.stream(clicks)
    def by_page(c: Click) -> fl.Rec[str, int]:
        return fl.rec(c.ms, key=c.page)

    counts = by_page.count(name="counts")
    with app.test(partitions=3) as t:
        for _ in range(5):
            t.send(clicks, click(1))
        assert dict(t.table(counts).items()) == {"/home": 5}
    assert app.topology().internal_topics[0].name == "app-by-page-repartition"


def test_a_key_whose_type_cannot_be_told_must_be_said() -> None:
    app = fl.App("app")
    clicks = app.topic("clicks", value=Click)
    with pytest.raises(TopologyError, match="cannot infer the type of the keys"):
        clicks.group_by(lambda c: max(c.page, c), name="odd")
    clicks.group_by(lambda c: max(c.page, "/"), name="fine", key=str)


@pytest.mark.parametrize(
    "options", [{"emit": "close"}, {"late": "x"}, {"idle_close": "1s"}, {"on_error": "explode"}]
)
def test_options_that_make_no_sense_are_refused(options: Any) -> None:
    app = fl.App("app")
    with pytest.raises(ConfigError):
        app.table(app.topic("numbers", value=int), **options)


def test_a_state_that_cannot_start_is_refused_at_once() -> None:
    app = fl.App("app")
    numbers = app.topic("numbers", value=int)
    with pytest.raises(ConfigError, match="cannot start from"):

        @app.table(numbers)
        def last(state: Click, number: int) -> Click:
            return state


@pytest.mark.parametrize("restarts", [0, 3])
def test_a_backlog_gives_the_windows_that_a_batch_gives(restarts: int) -> None:
    """One partition is read hours ahead of another: nothing of that other is late."""
    partitions, size_ms = 4, 10_000
    app = fl.App("shop")
    clicks = app.topic("clicks", value=Click, ts="at", partitions=partitions)
    closed = app.topic("closed", key=fl.Windowed[str], value=int)

    @app.table(clicks, by=lambda c: c.page, window=fl.tumbling("10s", grace="1s"), emit="close")
    def counts(count: int, c: Click) -> int:
        return count + 1

    counts.to(closed)
    expected: dict[tuple[str, int], int] = {}
    with app.test(partitions=3) as t:
        with t.backlog():
            for partition in range(partitions):
                step_ms = 500 * (partition + 1)  # so some have several times as many records
                for n in range(200_000 // step_ms):
                    at = n * step_ms + (-900 if n % 7 == 3 and n else 0)
                    page = f"/{n % 3}"
                    t.send(clicks, click(max(0, at), page), partition=partition)
                    window = page, max(0, at) // size_ms * size_ms
                    expected[window] = expected.get(window, 0) + 1
            for _ in range(restarts):
                t.crash()
                t.restart(records=37, wipe_state=restarts > 1)
        found = {(r.key.key, r.key.start): r.value for r in t.read(closed)}
    last = max(start for _, start in expected)
    assert {key: n for key, n in expected.items() if key[1] < last} == {
        key: n for key, n in found.items() if key[1] < last
    }


def test_records_without_a_key_are_left_out_and_that_is_said_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    app = fl.App("app")
    lines = app.topic("lines", value=str)
    seen = lines.count(name="seen")
    with caplog.at_level(logging.WARNING), app.test() as t:
        t.send(lines, "a", key="ada")
        assert caplog.messages == []
        for _ in range(2):
            t.send(lines, "a")
        assert t.table(seen).get("ada") == 1
    [said] = caplog.messages
    assert said.startswith("seen skips records of lines that have no key")
    assert "by=" in said


def test_records_that_get_no_key_are_left_out_and_that_is_said_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    app = fl.App("app")
    lines = app.topic("lines", value=str)
    seen = lines.by(lambda line: line or None, name="by-line").count(name="seen")
    with caplog.at_level(logging.WARNING), app.test() as t:
        for line in ("a", "", "", "a"):
            t.send(lines, line)
        assert t.table(seen).get("a") == 2
    assert caplog.messages == ["by-line skips records whose key is None"]


def test_tables_can_be_asked_before_the_first_record_and_by_time() -> None:
    app = fl.App("shop")
    clicks = app.topic("clicks", value=str)
    counts = clicks.count(name="counts")
    hourly = clicks.count(name="hourly", window=fl.tumbling("1h"))
    hour = 3_600_000
    with app.test(partitions=3) as t:
        assert t.table(counts).get("a") is None
        assert list(t.table(counts).items()) == []
        assert t.windows(hourly, "a") == []
        assert list(hourly.local.scan()) == []
        for number in range(4):
            for key in "ba":
                t.send(clicks, "x", key=key, timestamp=number * hour)
        assert [w.start for w in t.windows(hourly, "a", since=hour, until=3 * hour)] == [
            hour,
            2 * hour,
        ]
        found = [(key, w.start) for key, w in hourly.local.scan(until=2 * hour)]
        assert found == [("a", 0), ("b", 0), ("a", hour), ("b", hour)]
        with pytest.raises(ConfigError, match="is not after since="):
            t.windows(hourly, "a", since=5, until=5)


def test_a_scan_leaves_out_keys_that_the_table_cannot_have(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """A fold would keep them for ever, and no scan get past them."""
    app = fl.App("shop")
    clicks = app.topic("clicks", key=int, value=str)
    counts = clicks.count(name="counts")
    hourly = clicks.count(name="hourly", window=fl.tumbling("1h"))

    async def scan() -> tuple[list[int], list[int]]:
        return [k async for k, _ in counts.scan(limit=2)], [k async for k, _ in hourly.scan()]

    with app.test() as t:
        for key in (b"1", b"!", b"abc", b"2"):
            t.send_raw("clicks", b'"/"', key=key)
        assert dict(t.table(counts).items()) == {1: 1, 2: 1}
        assert [key for key, _ in hourly.local.scan()] == [1, 2]
        caplog.clear()
        assert asyncio.run(scan()) == ([1, 2], [1, 2])
    warned = [record.message for record in caplog.records if record.levelname == "WARNING"]
    assert [message.split(":")[0] for message in warned] == ["counts", "hourly"], "once each"
    assert "b'!'" in warned[0]


def test_a_row_that_a_producer_got_wrong_is_named() -> None:
    app = fl.App("shop")
    rates = app.table("rates", value=int)
    with app.test() as t:
        t.send(rates, 1, key="a")
        t.send_raw("rates", b"no JSON", key=b"b")
        assert t.table(rates)["a"] == 1
        with pytest.raises(StateError, match="rates has a row that cannot be read, of key b'"):
            list(t.table(rates).items())


def _by_murmur2(key: bytes, count: int) -> int:
    return partition_of(key, count)


def _by_crc32(key: bytes, count: int) -> int:
    return crc32(key) % count


def _by_length(key: bytes, count: int) -> int:
    return len(key) % count


@pytest.mark.parametrize(
    ("ways", "is_said"),
    [
        pytest.param([_by_murmur2], False, id="Java"),
        pytest.param([_by_crc32], False, id="librdkafka"),
        pytest.param([_by_length], False, id="by hand"),
        pytest.param([_by_murmur2, _by_crc32], True, id="both kinds"),
    ],
)
def test_keys_that_are_in_two_partitions_are_said(
    caplog: pytest.LogCaptureFixture, ways: list[Callable[[bytes, int], int]], is_said: bool
) -> None:
    app = fl.App("app")
    lines = app.topic("lines", value=str)
    lines.count(name="seen")
    with caplog.at_level(logging.WARNING), app.test(partitions=3) as t:
        for number in range(200):
            key = f"{number * number}"
            place = ways[number % len(ways)](key.encode(), 3)
            t.send(lines, "x", key=key, partition=place)
    said = [message for message in caplog.messages if "two partitions" in message]
    assert bool(said) == is_said
    assert len(said) <= 1
    assert all("by=" in message for message in said)


def test_a_fraction_in_an_int_state_is_not_cut_off() -> None:
    app = fl.App("shop")
    prices = app.topic("prices", value=float)

    @app.table(prices)
    def total(so_far: int, price: Any) -> int:
        return so_far + price  # type: ignore[no-any-return]

    with app.test() as t:
        t.send(prices, 2.0, key="a")
        with pytest.raises(StateError, match=r"total.*2\.5 is not an int"):
            t.send(prices, 0.5, key="a")


def test_a_state_that_could_not_be_read_again_is_not_committed() -> None:
    app = fl.App("shop")
    prices = app.topic("prices", value=float)

    @app.table(prices)
    def bounds(_: list[float], price: float) -> list[float]:
        return [price, None]

    with app.test() as t:
        with pytest.raises(StateError, match="bounds"):
            t.send(prices, 1.0, key="a")
        assert t.read_raw("shop-bounds-changelog") == []


def test_a_join_gets_the_results_of_aggregates() -> None:
    app = fl.App("shop")
    prices, asked = app.topic("prices", value=int), app.topic("asked", value=str)
    out = app.topic("out", value=float)
    stats = app.table(prices, name="stats", agg=fl.agg(mean=fl.mean(lambda price: price)))

    @app.join(asked, stats, to=out)
    def answer(_: str, row: dict[str, Any]) -> float:
        return float(row["mean"])

    with app.test() as t:
        t.send(prices, 1, key="a")
        t.send(prices, 2, key="a")
        t.send(asked, "now", key="a")
        assert [record.value for record in t.read(out)] == [1.5]


def test_rows_of_aggregates_change_their_group_after_a_restart() -> None:
    app = fl.App("shop")
    prices = app.topic("prices", value=int)
    stats = app.table(prices, name="stats", agg=fl.agg(n=fl.count()))
    counts = stats.by(lambda row: row["n"], name="by-n", key=int).count(name="counts")
    with app.test() as t:
        t.send(prices, 1, key="a")
        t.crash()
        t.restart()
        t.send(prices, 1, key="a")
        assert dict(t.table(counts).items()) == {1: 0, 2: 1}


@pytest.mark.parametrize("second", [0, 1])
def test_one_key_in_two_partitions_is_reported_once(
    second: int, caplog: pytest.LogCaptureFixture
) -> None:
    app = fl.App("shop")
    prices = app.topic("prices", value=int)
    prices.count(name="counts")
    with app.test(partitions=2) as t:
        for partition in (0, second, 0, second):
            t.send(prices, 1, key="tea", partition=partition)
    assert caplog.text.count("prices has the key 'tea' in partitions 0 and 1") == second


def test_a_filtered_or_mapped_table_is_a_table() -> None:
    app = fl.App("shop")
    ages, out = app.table("ages", value=int), app.topic("out", value=str)
    adults = ages.filter(lambda age: age >= 18).map(lambda age: f"{age // 10}0s", value=str).to(out)
    decades = adults.by(lambda decade: decade, name="by-decade").count(name="decades")
    with app.test() as t:
        for key, age in ("a", 9), ("a", 21), ("a", 22), ("b", 25), ("c", 30), ("b", 5), ("c", None):
            t.send(ages, age, key=key)
            t.crash()
            t.restart(wipe_state=True)
        assert dict(t.table(decades).items()) == {"20s": 1, "30s": 0}
        assert [f"{r.key}={r.value}" for r in t.read(out)] == [
            "a=20s",
            "b=20s",
            "c=30s",
            "b=None",
            "c=None",
        ]
        assert dict(t.table(adults).items()) == {"a": "20s"}


def test_a_row_that_one_table_skips_does_not_stop_the_join_behind_it() -> None:
    app = fl.App("shop", on_error="skip")
    numbers = app.table("numbers", value=int)

    @app.join(numbers.map(lambda number: 10 // number, value=int), numbers)
    def both(share: int, number: int) -> int:
        return share + number

    with app.test() as t:
        t.send(numbers, 0, key="a")
        t.send(numbers, 5, key="b")
        assert dict(t.table(both).items()) == {"b": 7}


def test_windows_do_not_share_a_value_that_a_fold_keeps_as_its_state() -> None:
    app = fl.App("shop")
    baskets = app.topic("baskets", value=list[int])

    @app.table(baskets, window=fl.hopping(10, every=5))
    def items(so_far: list[int], basket: list[int]) -> list[int]:
        if not so_far:
            return basket
        so_far += basket
        return so_far

    with app.test() as t:
        t.send(baskets, [1], key="k", timestamp=6)
        t.send(baskets, [2], key="k", timestamp=7)
        assert [window.value for window in t.windows(items, "k")] == [[1, 2], [1, 2]]


def test_an_init_that_gives_all_keys_one_list_is_refused() -> None:
    app = fl.App("shop")
    shared: list[int] = []
    with pytest.raises(FlowlogError, match="the same object"):

        @app.table(app.topic("numbers", value=int), init=lambda: shared)
        def items(so_far: list[int], number: int) -> list[int]:
            return so_far


def test_keys_of_a_bare_dict_do_not_turn_into_text_in_silence() -> None:
    app = fl.App("shop")
    words = app.topic("words", value=str)

    @app.table(words)
    def seen(state: dict, word: str) -> dict:
        return {**state, int(word) if word.isdigit() else word: True}

    with app.test() as t:
        t.send(words, "one", key="k")
        with pytest.raises(FlowlogError, match="would be read back as text"):
            t.send(words, "1", key="k")


@dataclass
class Payment:
    euros: Decimal
    day: date


def test_aggregates_keep_the_types_of_their_fields() -> None:
    app = fl.App("shop")
    payments = app.topic("payments", value=Payment)
    agg = fl.agg(
        sum=fl.sum("euros"), mean=fl.mean("euros"), last=fl.max("day"), all=fl.collect("day")
    )
    totals = app.table(payments, agg=agg, name="totals")
    euros, day = Decimal("0.10"), date(2026, 1, 5)
    with app.test() as t:
        t.send(payments, Payment(euros, day), key="k")
        assert t.table(totals)["k"] == {"sum": euros, "mean": euros, "last": day, "all": [day]}


def test_a_count_reports_a_row_that_was_grouped_by_another_function(
    caplog: pytest.LogCaptureFixture,
) -> None:
    app, group = fl.App("app"), "old"
    rows = app.table("rows", value=int)
    rows.by(lambda _: group, name="groups").count(name="counts")
    with app.test() as t:
        t.send(rows, 1, key="k")
        t.send(rows, 2, key="k")
        assert not caplog.messages
        group = "new"
        t.send(rows, 3, key="k")
    assert "counts is wrong" in caplog.text


def test_a_table_is_not_repartitioned_into_a_stream_of_updates() -> None:
    with pytest.raises(ConfigError, match="cannot be repartitioned"):
        fl.App("app").table("rows", value=int).repartition(name="again")


def test_a_state_attribute_without_an_annotation_is_refused() -> None:
    @dataclass
    class Totals:
        LIMIT = 5
        count: int = 0
        amount = 0

    app = fl.App("app")

    @app.table(app.topic("orders", value=int))
    def totals(state: Totals, amount: int) -> Totals:
        return state

    with pytest.raises(TopologyError, match="amount in the state of totals has no annotation"):
        app.topology()


@dataclass
class WithSet:
    def __post_init__(self) -> None:
        self.seen: set[int] = set()


def note_day(state: dict[str, Any], day: int) -> dict[str, Any]:
    return {"day": date(2026, 1, day)}


def note_seen(state: WithSet, number: int) -> WithSet:
    state.seen.add(number)
    return state


@pytest.mark.parametrize("fold", [note_day, note_seen])
def test_a_state_that_a_restart_would_change_is_refused(fold: Any) -> None:
    app = fl.App("app")
    numbers = app.topic("numbers", value=int)
    app.table(numbers)(fold)
    with app.test() as t, pytest.raises(StateError, match="would be read back as"):
        t.send(numbers, 1, key="k")


def test_an_async_filter_is_refused() -> None:
    async def is_wanted(number: int) -> bool:
        return False

    app = fl.App("app")
    for source in app.topic("numbers", value=int), app.table("rows", value=int):
        with pytest.raises(ConfigError, match="plain function"):
            source.filter(is_wanted)


def test_rows_are_not_grouped_by_a_global_table_that_may_change() -> None:
    app = fl.App("app", on_error="skip")
    orders, regions = app.table("orders", value=str), app.global_table("regions", value=str)
    orders.by(regions.get, name="by-region", key=str).count(name="counts")
    with app.test() as t, pytest.raises(StateError, match="by-region reads global table regions"):
        t.send(orders, "ada", key="1")
