"""The rule for late records on one worker, and what the worker says while it waits."""

import json

import pytest

import flowlog as fl
from flowlog.cli.diagnose.doctor.app import check_time
from flowlog.streams.runtime.reporting.metrics import worker_registry
from flowlog.streams.runtime.reporting.reporter import Reporter
from tests.cli.test_doctor import reading
from tests.streams.runtime.small_apps import FIRST, OTHER, SECOND
from tests.streams.sandbox import Sandbox

START_MS = 1_700_000_000_000
DAY_MS = 86_400_000


def start_all(start, app):
    return start(app, *[(topic, n) for topic in app.topology().source_topics() for n in (0, 1)])


def send(run, part, second, value=1, key=b"k"):
    run.write(part, row=(key, b"%d" % value, START_MS + round(second * 1000), None, None))


def pass_time(run, seconds):
    for _ in range(round(seconds / 0.25)):
        run.step(after_s=0.25)


def results(run):
    return [json.loads(value) for topic, value in run.sent if topic == "out"]


def joining(**options):
    app = fl.App("app", **options)
    sides = app.topic("in", value=int), app.topic("other", value=int)

    @app.join(*sides, within="500ms", grace="1s", how="left", to="out")
    def pair(order: int, payment: int | None) -> list[int | None]:
        return [order, payment]

    return app


def counting(**options):
    app = fl.App("app", **options)
    clicks = app.topic("in", value=int).by(str, name="keyed")
    clicks.count(name="seen", window=fl.tumbling("1s"), emit="close").to("out")
    return app


def test_a_join_finds_all_pairs_if_one_producer_is_steadily_behind(start):
    run = start(joining(wait="10s"), FIRST, OTHER)
    for second in range(45):
        send(run, FIRST, second, second) if second < 40 else None
        send(run, OTHER, second - 5, second - 5) if second >= 5 else None
        pass_time(run, 1)
    assert results(run) == [[number, number] for number in range(40)]


@pytest.mark.parametrize(("pause_s", "is_lost"), [(4, False), (14, True)])
def test_a_pause_of_one_producer_loses_clicks_only_beyond_the_wait(start, caplog, pause_s, is_lost):
    run = start_all(start, counting(wait="10s"))
    for second in range(36):
        send(run, SECOND, second)
        if second == 12 + pause_s:
            for missed in range(12, second):
                send(run, FIRST, missed)
        if not 12 <= second < 12 + pause_s:
            send(run, FIRST, second)
        pass_time(run, 1)
    assert (results(run) == [2] * 35) != is_lost
    if is_lost:
        assert "came after in-0 had been silent for 15 s" in caplog.messages[0]
        assert 'fl.App(wait="16s") or grace="3s" would have kept them' in caplog.messages[0]
    assert bool(caplog.messages) == is_lost


def load_orders_and_then_payments(run):
    for part, pause_s in (FIRST, 20), (OTHER, 45):
        for number in range(100):
            send(run, part, number, number)
        pass_time(run, pause_s)
    return [order for order, payment in results(run) if payment is None]


def test_the_wait_that_the_warning_names_keeps_a_load_whole(start, caplog):
    assert load_orders_and_then_payments(start(joining(wait="10s"), FIRST, OTHER))
    assert "other-0 had been silent" in caplog.text
    wait = caplog.text.partition('wait="')[2].partition('"')[0]
    assert not load_orders_and_then_payments(start(joining(wait=wait), FIRST, OTHER))


@pytest.mark.parametrize("idle_s", [2, 7, 11, 30])
def test_a_load_that_is_shorter_than_the_wait_is_whole_however_long_the_app_was_idle(start, idle_s):
    run = start(joining(wait="10s"), FIRST, OTHER)
    pass_time(run, idle_s)
    for part in FIRST, OTHER:
        for number in range(60):
            send(run, part, number, number)
        pass_time(run, 9)
    assert results(run) == [[number, number] for number in range(60)]


def test_a_warning_names_a_silence_that_began_before_a_restart(start, caplog):
    run = start(joining(wait="1s"), FIRST, OTHER)
    send(run, FIRST, 60)
    pass_time(run, 3)
    send(run, OTHER, 1)
    run.session.committer.roll_back()
    pass_time(run, 1)
    assert "other-0 had been silent since before the task started" in caplog.text


def test_the_grace_that_the_warning_names_keeps_records_that_are_out_of_order(caplog):
    def counts(grace):
        app = fl.App("app")
        seen = app.topic("in", value=int).count(name="seen", window=fl.tumbling("1s", grace=grace))
        with app.test() as t:
            for time_ms in 60_000, 17_500:
                t.send("in", 1, key="k", timestamp=time_ms)
            return len(t.windows(seen, "k"))

    assert counts("1s") == 1
    assert "a record of its own partition that is at least 42.5 s newer" in caplog.text
    assert counts(caplog.text.partition('grace="')[2].partition('"')[0]) == 2


def test_a_warning_names_idle_close_if_that_has_closed_the_window(caplog):
    app = fl.App("app")
    app.topic("in", value=int).count(name="seen", window=fl.tumbling("1m"), idle_close="5s")
    with app.test() as t:
        t.send("in", 1, key="k", timestamp=1_000)
        t.advance("6s")
        t.send("in", 1, key="k", timestamp=2_000)
    assert "after idle_close had closed its window" in caplog.text


@pytest.mark.parametrize("lag_s", [0, 3_600])
@pytest.mark.parametrize(("build", "slow"), [(joining, OTHER), (counting, SECOND)])
def test_the_partition_that_holds_time_back_is_named(start, build, slow, lag_s):
    run = start_all(start, build(wait="2s"))
    for second in range(70):
        send(run, FIRST, second)
        send(run, slow, second - lag_s)
        pass_time(run, 1)
    report, name = Reporter().report(run.session), "{}-{}".format(*slow)
    activity = reading(tasks=report.tasks)
    found = [(one.status, one.message) for one in check_time(activity)]
    message = f"time has waited for {name} for 1m10s, and is 1h0m behind the other input"
    assert found == ([("warning", message)] if lag_s else [])
    registry, labels = worker_registry(lambda: report), {"app": "app", "partition": name}
    behind_s = registry.get_sample_value("flowlog_stream_time_behind_seconds", labels)
    held_s = registry.get_sample_value("flowlog_stream_time_held_seconds", labels)
    assert (behind_s, held_s) == ((lag_s, pytest.approx(70, abs=1)) if lag_s else (None, None))


def test_a_topic_that_is_hours_behind_holds_up_no_update(start):
    app = fl.App("app")
    both = app.topic("in", value=int).merge(app.topic("other", value=int)).by(str, name="keyed")

    @app.table(both, window=fl.tumbling("1h"))
    def seen(count: int, _: int) -> int:
        return count + 1

    seen.to("out")
    run = start_all(start, app)
    for second in range(20):
        send(run, FIRST, second, 1)
        send(run, OTHER, second - 36_000, 2)
        for _ in range(10):
            run.step(after_s=0.05)
        assert results(run)[-2:] == [second + 1] * 2


@pytest.mark.parametrize("row_ms", [1_000, 9_000])
def test_a_lookup_counts_the_rows_that_are_newer_than_their_records(caplog, row_ms):
    app = fl.App("app")
    amounts, rates = app.topic("amounts", value=int), app.table("rates", value=int)
    app.join(amounts, rates, name="convert")(lambda amount, rate: amount * rate)
    with app.test(partitions=2) as t:
        for key in "abcd":
            t.send(rates, 2, key=key, timestamp=row_ms)
            t.send(amounts, 5, key=key, timestamp=1_000)
        counts = Sandbox.of(t).session.tasks.counters.snapshot().values()
    count = sum(one.total("newer_rows") for one in counts)
    assert (count, caplog.text.count("rates that is 8.0 s newer")) == (
        (4, 1) if row_ms > 1_000 else (0, 0)
    )


@pytest.mark.parametrize("is_rekeyed", [False, True])
@pytest.mark.parametrize("kind", ["latest", "by_time"])
@pytest.mark.parametrize("ahead_days", [1, 365])
def test_a_quote_that_is_a_year_ahead_does_not_stay_the_latest(
    kind, is_rekeyed, ahead_days, caplog
):
    app = fl.App("app", max_ahead="2d")
    quotes = app.topic("quotes", value=int)
    quotes = quotes.by(lambda _: "k", name="keyed") if is_rekeyed else quotes
    if kind == "latest":
        table = app.table(quotes, name="last", agg=fl.agg(price=fl.latest(lambda price: price)))
    else:
        table = quotes.to_table(name="last", by_time=True)
    with app.test() as t:
        for price, time_ms in (1, 0), (2, ahead_days * DAY_MS), (3, 1_000):
            t.send("quotes", price, key="k", timestamp=t.now_ms + time_ms)
        row = t.table(table)["k"]
    assert (row["price"] if kind == "latest" else row) == (3 if ahead_days > 2 else 2)
    assert ("set aside" in caplog.text) == (ahead_days > 2)


@pytest.mark.parametrize("kind", ["latest", "by_time"])
@pytest.mark.parametrize("way", ["by", "by, step", "by, step, by"])
@pytest.mark.parametrize(("partitions", "count"), [(1, 3), (3, 3), (3, 200)])
def test_the_steps_beside_the_latest_quote_get_one_that_is_a_year_ahead(
    kind, way, partitions, count
):
    app = fl.App("app", max_ahead="2d")
    quotes = app.topic("quotes", value=int).by(lambda _: "k", name="keyed")
    total = quotes.count(name="total")
    if "step" in way:

        @app.stream(quotes, to="out")
        def seen(price: int, state: fl.State[int]) -> int:
            return price

        quotes = seen.by(lambda _: "k", name="again") if way.endswith("by") else seen
    if kind == "latest":
        table = app.table(quotes, name="last", agg=fl.agg(price=fl.latest(lambda price: price)))
    else:
        table = quotes.to_table(name="last", by_time=True)
    with app.test(partitions=partitions) as t:
        with t.backlog():
            for price in range(count):
                ahead_ms = 365 * DAY_MS if price == count // 2 else price
                t.send("quotes", price, key="k", timestamp=t.now_ms + ahead_ms)
        row = t.table(table)["k"]
        assert (t.table(total)["k"], row["price"] if kind == "latest" else row) == (
            count,
            count - 1,
        )
        if "step" in way:
            assert [bool(one.headers) for one in t.read("out")] == [False] * count


def test_a_table_before_the_latest_quote_gets_one_that_is_a_year_ahead():
    app = fl.App("app", max_ahead="2d")
    total = app.topic("quotes", value=int).count(name="total")

    @app.stream(total)
    def counts(count: int) -> int:
        return count

    counts.to_table(name="last", by_time=True)
    with app.test() as t:
        for ahead_ms in 0, 365 * DAY_MS, 1:
            t.send("quotes", 1, key="k", timestamp=t.now_ms + ahead_ms)
        assert t.table(total)["k"] == 3
