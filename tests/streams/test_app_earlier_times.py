"""A step that gives records earlier times does not make them late."""

import asyncio
from collections.abc import Iterator

import pytest

import flowlog as fl

MINUTE, HOUR = 60_000, 3_600_000
START = 1_700_000_000_000 // HOUR * HOUR
NOW = START + HOUR
LINES = range(START, NOW, 1_000)


def parsing(form="plain", *, name="parse", window=None, **options):
    """Each line is its own time, or 0 if the step drops it."""
    app = fl.App("logs")
    lines = app.topic("lines", value=int)

    def plain(line: int) -> int | None:
        return fl.rec(1, timestamp=line) if line else None

    def keyed(line: int) -> fl.Rec[str, int] | None:
        return fl.rec(1, key="web", timestamp=line) if line else None

    def generator(line: int) -> Iterator[int]:
        if line:
            yield fl.rec(1, timestamp=line)

    def stateful(line: int, seen: fl.State[int]) -> int | None:
        return plain(line)

    async def call(line: int) -> int | None:
        await asyncio.sleep(0)
        return plain(line)

    function = {"after by": plain, **locals()}[form]
    source = lines.by(lambda _: "web", name="hosts", key=str) if form == "after by" else lines
    parsed = app.stream(source, name=name)(function)
    window = window or fl.tumbling("1m")
    counts = parsed.count(name="counts", window=window, emit="close", **options)
    counts.to(app.topic("out", key=fl.Windowed[str], value=int))
    return app, lines, counts


def send(t, lines, times, at=NOW):
    for time_ms in times:
        t.send(lines, time_ms, key="web", timestamp=at)


def closed(t):
    return [record.value for record in t.read("out")]


FORMS = "plain", "keyed", "generator", "stateful", "call", "after by"


@pytest.mark.parametrize("form", FORMS)
def test_an_hour_of_lines_that_are_sent_at_once_all_count(form):
    app, lines, _ = parsing(form)
    with app.test(partitions=2) as t:
        send(t, lines, LINES[::10])
        assert closed(t) == [6] * 59
        t.finish()
        assert closed(t) == [6]


def test_all_3600_count_without_a_repartition_topic():
    app, lines, counts = parsing()
    assert not [part for part in app.topology().sub_topologies if part.writes]
    with app.test() as t:
        with t.one_commit():
            send(t, lines, LINES)
        assert sum(window.value for window in t.windows(counts, "web")) == 3_600
        assert [window.closed for window in t.windows(counts, "web")] == [True] * 59 + [False]


def test_first_lines_that_the_step_drops_do_not_start_time():
    app, lines, _ = parsing()
    with app.test() as t:
        send(t, lines, [0, 0, *LINES[::30], 0])
        assert closed(t) == [2] * 59


@pytest.mark.parametrize("wipe_state", [False, True])
def test_the_time_outlasts_a_crash(wipe_state):
    app, lines, counts = parsing()
    with app.test() as t:
        send(t, lines, LINES[:90:30])
        t.restart(wipe_state=wipe_state)
        assert [window.closed for window in t.windows(counts, "web")] == [True, False]
        send(t, lines, [START, *LINES[90:121:30]])
        assert closed(t) == [2, 2]


def test_the_time_outlasts_a_rename_of_the_step():
    app, lines, _ = parsing()
    with app.test() as t:
        send(t, lines, LINES[:90:30])
        t.deploy(parsing(name="read")[0])
        send(t, "lines", LINES[90:121:30])
        assert closed(t) == [2, 2]


def test_a_line_behind_a_newer_one_is_late_however_they_are_batched():
    app, lines, _ = parsing(late="late")
    with app.test() as t:
        with t.one_commit():
            send(t, lines, [START, START + MINUTE, START + 1])
        assert closed(t) == [1]
        assert [record.timestamp for record in t.read("late")] == [START + 1]


def test_dropped_lines_close_a_window_as_far_behind_as_the_last_result_was():
    app, lines, _ = parsing()
    with app.test() as t:
        send(t, lines, [START], at=START + 5_000)
        send(t, lines, [0], at=START + MINUTE + 4_999)
        assert closed(t) == []
        send(t, lines, [0], at=START + MINUTE + 5_000)
        assert closed(t) == [1]


def test_idle_close_closes_the_last_window():
    app, lines, _ = parsing(idle_close="30s")
    with app.test() as t:
        send(t, lines, [START, START + 1])
        t.advance("31s")
        assert closed(t) == [2]


def test_old_lines_do_not_expire_by_the_time_at_which_they_came():
    app, lines, counts = parsing(window=fl.tumbling("1m", retention="5m"))
    with app.test() as t:
        send(t, lines, [START, START + MINUTE])
        t.finish()
        assert [window.value for window in t.windows(counts, "web", since=START)] == [1, 1]


def test_due_dates_count_and_a_window_beside_keeps_the_time_of_the_input():
    app = fl.App("bills")
    bills = app.topic("bills", value=int)

    @app.stream(bills)
    def due(minutes: int, ctx: fl.Ctx) -> int:
        return fl.rec(1, timestamp=ctx.timestamp + minutes * MINUTE)

    by_due = due.count(name="by-due", window=fl.tumbling("1m"))
    bills.count(name="sent", window=fl.tumbling("1m"), emit="close").to("out")
    with app.test() as t:
        for minute, due_in in enumerate([-30, 90, 5, 60, 0, 2]):
            t.send(bills, due_in, key="ada", timestamp=START + minute * MINUTE)
        assert closed(t) == [1] * 5
        counts = {(one.start - START) // MINUTE: one.value for one in t.windows(by_due, "ada")}
        assert counts == {-30: 1, 4: 1, 7: 2, 63: 1, 91: 1}


def test_a_closed_window_that_gets_the_time_of_its_start_delays_no_later_window():
    app = fl.App("rollup")
    clicks = app.topic("clicks", value=int)
    minutes = clicks.count(name="minutes", window=fl.tumbling("1m"), emit="close")

    @app.stream(minutes)
    def dated(count: int, ctx: fl.Ctx) -> fl.Rec[str, int]:
        return fl.rec(count, key="all", timestamp=ctx.key.start)

    dated.count(name="hours", window=fl.tumbling("1h"), emit="close").to("out")
    with app.test() as t:
        t.send(clicks, 1, key="a", timestamp=START + 1)
        t.send(clicks, 1, key="a", timestamp=NOW + MINUTE)
        assert closed(t) == [1]


def test_a_backfill_counts_old_lines():
    def counted(names):
        app, lines = parsing()[:2]

        @app.stream(lines)
        def again(line: int) -> int:
            return fl.rec(1, timestamp=line)

        for name in names:
            again.count(name=name, window=fl.tumbling("1m"), emit="close", backfill=True).to(name)
        return app

    with counted([]).test() as t:
        send(t, "lines", LINES[::30])
        t.deploy(counted(["added"]))
        assert [record.value for record in t.read("added")] == [2] * 59


def test_a_backlog_of_lines_is_not_late_beside_a_topic_whose_times_need_no_step():
    app = fl.App("logs")
    lines, events = app.topic("lines", value=int), app.topic("events", value=int)

    @app.stream(lines)
    def parse(line: int) -> int:
        return fl.rec(1, timestamp=line)

    parse.merge(events).count(name="counts", window=fl.tumbling("1m"), emit="close").to("out")
    with app.test() as t:
        for time_ms in LINES[::60]:
            t._worker.write("events", (b"web", b"1", time_ms, None, None))
            t._worker.write("lines", (b"web", b"%d" % time_ms, NOW, None, None))
        t._worker.run_in_batches()
        t.finish()
        assert closed(t) == [2] * 60
