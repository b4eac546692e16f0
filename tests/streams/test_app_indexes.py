"""Indexes and rankings, as a user declares and queries them."""

import asyncio
import random
import re
import threading
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from math import nan
from unittest.mock import Mock

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.connection import ranking_feed
from flowlog.streams.errors import NotHereError, StateError
from flowlog.streams.queries import query, reading
from flowlog.streams.queries.index_arguments import argument_from_text
from flowlog.streams.state import indexing
from flowlog.streams.testing import START_MS
from flowlog.streams.topology.upkeep.indexers import TableIndexer

MINUTE = 60_000


class Level(Enum):
    NEW = "new"
    PRO = "pro"


@dataclass
class Club:
    name: str


@dataclass
class Player:
    city: str
    points: float | None = 0
    level: Level = Level.NEW
    club: Club | None = None
    seen: datetime | None = None


def game():
    app = fl.App("game")
    return app, app.table("players", key=str, value=Player)


def keys(rows):
    return "".join(key for key, _ in rows)


def test_indexes_and_rankings_equal_a_scan_while_rows_rise_fall_and_vanish(monkeypatch):
    monkeypatch.setattr(query, "PAGE_BYTES", 100)
    (app, players), dice, rows = game(), random.Random(3), {}
    index = players.index("city", "points")
    best, worst = players.top(3, by="points"), players.top(2, by="points", per="city", lowest=True)
    with app.test(partitions=3) as t:
        for number in range(80):
            key, city = dice.choice("abcdefghijklmn"), dice.choice(["Os", "Oslo"])
            rows[key] = dice.choice([None, *(Player(city, n) for n in (-1.5, 0, 1, 2, 3))])
            t.send(players, rows[key], key=key)
            if number % 20 == 19:
                t.restart(wipe_state=number > 50)
            ranked = sorted((x for x in rows.items() if x[1]), key=lambda x: (x[1].points, x[0]))
            there = [one for one in ranked if one[1].city == city]
            assert t.top(best) == ranked[::-1][:3]
            assert t.top(worst, city) == there[:2]
            assert t.find(index, city) == there
            assert t.find(index, city, 1) == [one for one in there if one[1].points == 1]
            between = t.find(index, city, from_value=0, to_value=3, descending=True)
            assert between == [one for one in there[::-1] if 0 <= one[1].points < 3]


@pytest.mark.parametrize("descending", [False, True])
def test_a_cursor_goes_on_also_between_equal_keys_of_two_partitions(descending):
    app, players = game()
    index, found, after = players.index("city"), [], None
    with app.test(partitions=2) as t, app.connect() as client:
        for number, key in enumerate("aabcc"):
            t.send(players, Player("Oslo", number), key=key, partition=number % 2)
        for _ in range(7):
            page = client.find(index, "Oslo", limit=1, after=after, descending=descending)
            found += [row.points for _, row in page]
            after = page.cursor
    assert found == [0, 1, 2, 4, 3][:: -1 if descending else 1]


def test_none_and_nan_can_be_found_but_are_in_no_range_or_ranking():
    app, players = game()
    points, best = players.index("points"), players.top(5, by="points")
    clubs = players.index("level", "club.name")
    with app.test() as t:
        for key, value in zip("abc", (None, nan, 0.1), strict=True):
            t.send(players, Player("Oslo", value), key=key)
        t.send(players, Player("Oslo", 2, Level.PRO, Club("Lyn")), key="d")
        assert [keys(t.find(points, x)) for x in (None, nan, Decimal("0.1"), 2)] == list("abcd")
        assert (keys(t.find(points)), keys(t.find(points, from_value=0))) == ("cdba", "cd")
        assert (keys(t.top(best)), keys(t.find(points, to_value=2))) == ("dc", "c")
        assert keys(t.find(clubs, Level.PRO, "Lyn") + t.find(clubs, "new", None)) == "dabc"


def test_a_value_of_the_wrong_type_is_an_error():
    app, players = game()
    city, seen, best = players.index("city"), players.index("seen"), players.top(1, by="points")
    pair = players.index(lambda row: (row.city, len(row.city)), name="pair")
    with app.test(partitions=2) as t:
        t.send(players, Player("Oslo", seen=datetime(2026, 1, 1, tzinfo=UTC)), key="a")
        assert (keys(t.find(pair, "Oslo", 4)), t.find(pair, "Oslo", 5)) == ("a", [])
        for call, said in [
            (lambda: t.find(city, 5), "of type text, but a number was given"),
            (lambda: t.find(city, ["Oslo"]), "list cannot be indexed"),
            (lambda: t.find(city, "Oslo", from_value="a"), "too many values"),
            (lambda: t.find(city, since="-1h"), "has no windows"),
            (lambda: t.find(pair, "Oslo", "4"), "has a number where text was given"),
            (lambda: t.find(pair, "Oslo", 4, 4), "too many values"),
            (lambda: t.find(pair, from_value=1, to_value="z"), "no range"),
            (lambda: t.find(seen, to_value=datetime(2027, 1, 1)), "has a datetime with a zone"),
            (lambda: t.top(best, "Oslo"), "takes 0 values"),
            (lambda: t.top(best, at="-1h"), "not per window"),
        ]:
            with pytest.raises(ConfigError, match=said):
                call()


@pytest.mark.parametrize(
    ("by", "text", "value"),
    [
        ("city", "null", "null"),
        ("club.name", "null", None),
        ("club.name", '"null"', "null"),
        ("club.name", "12", "12"),
        ("points", "1e3", 1000),
        ("seen", "2026-01-01T00:00Z", datetime(2026, 1, 1, tzinfo=UTC)),
        (len, "12", 12),
        (len, "0150", "0150"),
    ],
)
def test_text_is_read_as_the_declared_type(by, text, value):
    assert argument_from_text(game()[1].index(by)._index, 0, text) == value


def test_a_wrong_declaration_is_refused():
    app, players = game()
    assert players.index("city").name == players.index("city").name == "city"
    for call, said in [
        (lambda: players.index("town"), "no field 'town'"),
        (lambda: players.index("club"), "is a record"),
        (lambda: players.top(3), "is a record"),
        (lambda: players.top(0, by="points"), "1 to 1000"),
        (lambda: players.index(lambda row: 1), "needs a name"),
        (lambda: players.index("points", name="city"), "already has"),
        (lambda: app.global_table("rates", key=str, value=int).top(3), "global table"),
    ]:
        with pytest.raises(ConfigError, match=said):
            call()


def test_a_row_that_cannot_be_indexed_fails_the_queries_until_it_is_corrected():
    app, players = game()
    clubs = players.index(lambda row: row.club.name, name="clubs")
    with app.test() as t:
        with t.one_commit():
            t.send(players, Player("Oslo", club=Club("Lyn")), key="a")
            t.send(players, Player("Oslo"), key="b")
        with pytest.raises(StateError, match="failed at key 'b': AttributeError"):
            t.find(clubs, "Lyn")
        t.send(players, None, key="b")
        assert keys(t.find(clubs, "Lyn")) == "a"


def test_a_function_that_changes_its_mind_fails_the_query():
    (app, players), bonus = game(), threading.Event()
    best = players.top(1, by=lambda row: row.points + bonus.is_set(), name="best")
    with app.test() as t:
        t.send(players, Player("Oslo"), key="a")
        bonus.set()
        with pytest.raises(StateError, match="now gives another value for key 'a'"):
            t.top(best)
        t.restart()
        assert keys(t.top(best)) == "a"


def test_an_index_is_reused_only_if_all_that_its_function_reads_is_the_same():
    def indexer(limit=1, factor=2):
        names = {"re": re, "LIMITS": {"a": limit}, "__name__": "game"}
        exec(f"def scaled(n): return n * {factor}", names)
        exec("def by(row): return re.escape(row.city), scaled(row.points) > LIMITS['a']", names)
        index = game()[1].index(names["by"])
        return TableIndexer(index._node, index._index)

    assert indexer().is_reusable
    assert len({one.id for one in (indexer(), indexer(), indexer(2), indexer(factor=3))}) == 3
    assert not indexer(object()).is_reusable


def test_an_index_that_is_added_later_answers_once_it_is_built(monkeypatch):
    monkeypatch.setattr(indexing, "BUILD_ROWS", 2)
    (app, players), (later, later_players) = game(), game()
    index = later_players.index("city")
    with app.test() as t:
        for key in "abcdefg":
            t.send(players, Player("Oslo"), key=key)
        with pytest.raises(NotHereError, match="not declared when its worker started"):
            t.find(players.index("points"))
        with t.backlog():
            t.deploy(later)
            t.send(later_players, Player("Rome"), key="a")
            t.send(later_players, None, key="g")
            with pytest.raises(NotHereError, match="is being built"):
                t.find(index, "Oslo")
        assert keys(t.find(index, "Oslo")) == "bcdef"


def test_a_forgotten_key_leaves_nothing_in_the_index():
    app = fl.App("game")
    clicks = app.topic("clicks", key=str, value=int)
    counts = clicks.count(name="counts")
    best = counts.top(3)
    with app.test() as t:
        for key in "ada", "ada", "bob":
            t.send(clicks, 1, key=key)
        t.forget("ada")
        assert t.top(best) == [("bob", 1)]
        assert "ada" not in repr(list(t._worker._stores["counts", 0].scan_index(b"", None)))


@pytest.mark.parametrize(
    ("window", "latest", "first"),
    [
        (fl.tumbling("1m"), "cb", "ab"),
        (fl.hopping("2m", every="1m"), "ac", "ab"),
        (
            fl.custom_windows(lambda t: (t - t % MINUTE, t - t % MINUTE + MINUTE), longest="1m"),
            "cb",
            "ab",
        ),
        (fl.session("10s"), "ac", None),
        (fl.sliding("10s"), "ac", None),
    ],
)
def test_windows_of_each_kind_are_indexed_and_ranked_until_they_expire(window, latest, first):
    app = fl.App("game")
    clicks = app.topic("clicks", key=str, value=int)
    counts = clicks.count(name="counts", window=window)
    index, best = counts.index(), counts.top(2)

    def check(**times):
        scanned = sorted(counts.local.scan(**times), key=lambda item: item[1].value)
        assert t.find(index, **times) == scanned != []

    with app.test() as t:
        assert t.top(best) == []
        for minute, clicked in enumerate(["aaab", "bcc"]):
            for key in clicked:
                t.send(clicks, 1, key=key, timestamp=START_MS + minute * MINUTE)
        check()
        check(since=START_MS + MINUTE)
        check(until=START_MS + 1)
        assert keys(t.top(best)) == latest
        assert first is None or keys(t.top(best, at=START_MS + 5)) == first
        for _ in range(2):
            t.advance("3d")
            t.send(clicks, 1, key="d")
        check()
        assert set(keys(t.top(best))) == {"d"}
        if first:
            with pytest.raises(StateError, match="past their retention"):
                t.top(best, at=START_MS)


def test_columns_joins_by_foreign_key_and_untyped_rows_are_indexed():
    app, players = game()
    cities = app.table("cities", key=str, value=dict)

    @app.join(players, cities, fk="city")
    def located(player: Player, city: dict) -> str:
        return city["land"]

    totals = app.table(
        players, by=lambda row: row.city, agg=fl.agg(points=fl.sum("points")), name="totals"
    )
    lands, by_land, best = located.index(), cities.index("land"), totals.top(1, by="points")
    with app.test(partitions=2) as t:
        t.send(cities, {"land": "no"}, key="Oslo")
        t.send(players, Player("Oslo", 3), key="a")
        t.send(players, Player("Rome", 2), key="b")
        assert t.find(lands) == [("a", "no")]
        assert keys(t.find(by_land, "no")) == "Oslo"
        assert t.top(best) == [("Oslo", {"points": 3})]


def test_a_feed_gives_the_ranking_whenever_it_has_changed(monkeypatch):
    monkeypatch.setattr(ranking_feed, "READ_INTERVAL_S", 0.001)
    app, players = game()
    best = players.top(1, by="points", per="city")

    async def follow():
        async with best.changes("Oslo") as feed:
            assert await anext(feed) == await best.get("Oslo") == [("a", Player("Oslo", 2))]
            t.send(players, None, key="a")
            assert keys(await anext(feed)) == "b"
        assert [one async for one in feed] == []

    with app.test() as t, app.connect() as client, client.changes(best, "Oslo", timeout=1) as feed:
        assert t.top(best, "Oslo") == next(feed) == []
        t.send(players, Player("Oslo", 2), key="a")
        assert keys(next(feed)) == keys(client.top(best, "Oslo")) == "a"
        t.send(players, Player("Oslo", 1), key="b")
        for event in t.crash, t.restart:
            event()
            with pytest.raises(TimeoutError):
                next(feed)
        asyncio.run(follow())


def test_the_states_of_an_aggregate_are_indexed():
    app = fl.App("game")
    players = app.aggregate("players", state=Player, init=lambda: Player(""))

    @dataclass
    class Moved:
        city: str

    @players.command
    def join(player: Player, club: Club) -> Moved:
        return Moved(club.name)

    @players.event
    def moved(player: Player, event: Moved) -> Player:
        return Player(event.city)

    by_city = players.index("city")
    with app.test() as t:
        t.execute(players, "a", Club("Rome"))
        t.execute(players, "a", Club("Oslo"))
        assert (t.find(by_city, "Rome"), t.find(by_city, "Oslo")) == ([], [("a", Player("Oslo"))])


@pytest.mark.parametrize("limit", [None, 8])
@pytest.mark.parametrize("descending", [False, True])
def test_one_loop_reads_each_partition_at_one_commit_or_fails(monkeypatch, descending, limit):
    monkeypatch.setattr(query, "PAGE_BYTES", 1)
    monkeypatch.setattr(reading, "ROWS_AT_A_TIME", 1)
    app, players = game()
    index = players.index("points")
    with app.test(partitions=2) as t, app.connect() as client:
        for points, key in enumerate("abcdefgh"):
            t.send(players, Player("Oslo", points), key=key, partition=points % 2)
        before = t.find(index, descending=descending)
        rows, late = (iter(client.find(index, descending=descending, limit=limit)) for _ in "12")
        assert next(rows) == next(late) == before[0]
        t.send(players, Player("Oslo", 9), key="a", partition=0)
        t.send(players, Player("Oslo", -1), key="h", partition=1)
        assert list(rows) == before[1:]
        t.restart(wipe_state=True)
        with pytest.raises(NotHereError, match="no longer has the commit"):
            list(late)


def test_a_search_that_has_its_rows_leaves_no_snapshot_open():
    app = fl.App("game")
    clicks = app.topic("clicks", key=str, value=int)
    counts = clicks.count(name="counts", window=fl.tumbling("1m"))
    index, best = counts.index(), counts.top(2)
    with app.test() as t, app.connect() as client:
        for key in "abcd":
            t.send(clicks, 1, key=key)
        assert keys([*client.find(index, limit=2), *t.top(best), *t.find(index)]) == "abdcabcd"
        assert not t._worker.tables._open_reads._reads


def test_a_feed_that_waits_warns_once(monkeypatch, caplog):
    monkeypatch.setattr(ranking_feed, "READ_INTERVAL_S", 0)
    read = Mock(side_effect=[NotHereError("away")] * 3 + [[]])
    assert next(ranking_feed.RankingFeed(read, list)) == []
    assert caplog.text.count("the feed of a ranking waits") == 1


def test_a_client_sends_to_the_table_of_a_topic():
    app, players = game()
    with app.test(), app.connect() as client:
        client.send(players, Player("Oslo"), key="a")
        assert client.get(players, "a") == Player("Oslo")
