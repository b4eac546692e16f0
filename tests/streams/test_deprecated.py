"""Deprecated forms give the results that they always gave, and refuse where those are wrong."""

import importlib
import sys
from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.errors import ProcessingError, TopologyError


@dataclass
class Score:
    team: str = ""
    points: int = 0


def scores(**options):
    app = fl.App("game")
    goals = app.topic("goals", value=str)

    @app.table(goals, **options)
    def players(score: Score, team: str) -> Score:
        return Score(team, score.points + 1)

    return app, players


def play(t):
    for at, player in enumerate("aaba"):
        t.send("goals", "red", key=player, timestamp=at)


def compiled(app):
    with pytest.warns(FutureWarning, match="every change of a row"):
        app.topology()
    return app


SOURCES = [pytest.param({}, id="table"), pytest.param({"window": fl.tumbling("1m")}, id="windows")]


@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize("is_grouped_first", [False, True])
@pytest.mark.parametrize("window", [None, fl.tumbling("1h")])
def test_a_maximum_needs_no_undo(source, is_grouped_first, window):
    app, players = scores(**source)
    rows = players.by(lambda s: s.team, name="teams") if is_grouped_first else players
    by = None if is_grouped_first else lambda s: s.team

    @app.table(rows, by=by, window=window)
    def best(most: int, score: Score) -> int:
        return max(most, score.points)

    with compiled(app).test(partitions=2) as t:
        play(t)
        t.crash()
        t.restart(wipe_state=True)
        assert (t.windows(best, "red")[0].value if window else t.table(best)["red"]) == 3


@pytest.mark.parametrize("source", SOURCES)
def test_a_sum_without_undo_stops_at_its_first_row_whatever_the_policy(source):
    app, players = scores(**source)

    @app.table(players, by=lambda s: s.team, on_error="skip")
    def total(points: int, score: Score) -> int:
        return points + score.points

    with compiled(app).test() as t, pytest.raises(ProcessingError, match=r"@total\.undo"):
        t.send("goals", "red", key="a")


def test_a_fold_without_undo_sends_each_record_once():
    app, players = scores()
    seen = app.topic("seen", value=int)

    @app.table(players, by=lambda s: s.team)
    def best(most: int, score: Score, ctx: fl.Ctx) -> int:
        ctx.send(seen, score.points)
        return max(most, score.points)

    with compiled(app).test() as t:
        play(t)
        assert [record.value for record in t.read(seen)] == [1, 2, 1, 3]


@pytest.mark.parametrize("source", SOURCES)
def test_changes_can_be_written_under_a_new_key(source):
    app, players = scores(**source)
    out = app.topic("out", value=Score)
    players.by(lambda s: s.team, name="teams").to(out)
    with compiled(app).test() as t:
        play(t)
        assert [(r.key, r.value.points) for r in t.read(out)] == [("red", n) for n in (1, 2, 1, 3)]


@pytest.mark.parametrize("is_filtered", [False, True])
def test_open_windows_are_not_counted(is_filtered):
    app, players = scores(window=fl.tumbling("1m"))
    teams = players.by(lambda s: s.team, name="teams")
    (teams.filter(bool, name="some") if is_filtered else teams).count(name="n")
    with pytest.raises(TopologyError, match="change until they close"):
        app.topology()


def test_idle_close_beside_a_second_tumbling_window_moves_the_time_of_both():
    app = fl.App("shop")
    clicks = app.topic("clicks", value=int)
    tables = [
        clicks.count(name="minutes", window=fl.tumbling("1m"), idle_close="30s"),
        clicks.count(name="seconds", window=fl.tumbling("1s")),
        clicks.count(name="hours", window=fl.tumbling("1h")),
    ]
    with pytest.warns(FutureWarning, match="would move time ahead"):
        app.topology()
    with app.test() as t:
        t.send(clicks, 1, key="k", timestamp=0)
        t.advance("31s")
        assert [t.windows(table, "k")[0].closed for table in tables] == [True, True, False]


@pytest.mark.parametrize("options", [{"concurrency": 8}, {"ordered": "none"}])
def test_a_step_with_state_takes_the_options_of_an_async_one(options):
    app = fl.App("shop")
    with pytest.warns(DeprecationWarning, match="total has state"):

        @app.stream("amounts", to="out", **options)
        def total(amount: int, state: fl.State[int]) -> int:
            state.value = (state.value or 0) + amount
            return state.value

    with app.test() as t:
        t.send("amounts", 1, key="a")
        t.send("amounts", 2, key="a")
        assert [record.value for record in t.read("out")] == [1, 3]


def test_a_plain_function_takes_ordered_without_concurrency():
    app = fl.App("shop")
    with pytest.warns(DeprecationWarning, match="greet is not an async def") as caught:

        @app.stream("names", to="out", ordered="none")
        def greet(name: str) -> str:
            return f"hello {name}"

    assert caught[0].filename == __file__
    with app.test() as t:
        t.send("names", "Ada")
        assert [record.value for record in t.read("out")] == ["hello Ada"]


def test_a_crash_while_flushing_counts_nothing_twice():
    app, players = scores()
    view = players.local  # before the app runs
    with app.test() as t:
        with t.one_commit():
            play(t)
            with pytest.warns(DeprecationWarning, match="flushing"):
                t.crash(at="flushing", rows=1)
        t.restart(wipe_state=True)
        assert view["a"].points == 3
        with pytest.raises(ConfigError, match="at='later'"):
            t.crash(at="later")


def test_local_windows():
    app, players = scores(window=fl.tumbling(2))
    with app.test() as t:
        play(t)
        with pytest.warns(DeprecationWarning, match="local_windows"):
            assert [window.start for window in players.local_windows("a", since=2)] == [2]


@pytest.mark.parametrize(("module", "name"), [("reports", "report"), ("year", "flights_of_2013")])
def test_modules_of_the_demo(module, name):
    sys.modules.pop(f"flowlog.demo.{module}", None)
    with pytest.warns(DeprecationWarning, match="flight_data"):
        found = importlib.import_module(f"flowlog.demo.{module}")
    assert getattr(found, name).__module__ == "flowlog.demo.flight_data"
