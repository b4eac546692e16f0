"""Silence is about producers. Useless records, an absent broker and a slow step do not change it."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor

import pytest

import flowlog as fl
from flowlog.cli.diagnose.doctor.app import check_lag, check_time, check_workers, obstacle_of
from flowlog.streams.activity.summary import AppActivity, WorkerActivity
from flowlog.streams.runtime.reporting.reporter import Reporter
from flowlog.streams.transports.memory.log import Transaction
from tests.cli.test_doctor import reading
from tests.streams.runtime.small_apps import FIRST, OTHER, SECOND
from tests.streams.runtime.test_lagging_producers import counting, results, start_all

YEAR_S = 365 * 86_400


class Live:
    """Writes records whose event times count from the start of the worker's wall clock."""

    def __init__(self, run):
        self.run = run
        self._start_ms = run.session.context.clock.now_ms() // 1000 * 1000

    def send(self, part, second, value=1, *, key=b"k", transaction=None):
        value = value if isinstance(value, bytes) else json.dumps(value).encode()
        row = key, value, self.time_ms(second), None, None
        self.run.write(part, row=row, transaction=transaction)

    def time_ms(self, second):
        return self._start_ms + second * 1000

    def seconds(self, *bounds):
        for second in range(*bounds):
            yield second
            self.run.step(after_s=0.5)
            self.run.step(after_s=0.5)


def joining(how, *, has_by=False):
    app = fl.App("app", wait="10s")
    sides = [app.topic(name, value=int) for name in ("in", "other")]
    if has_by:
        sides = [side.by(str, name=f"keyed-{side.name}") for side in sides]

    @app.join(*sides, within="500ms", grace="1s", how=how, to="out")
    def pair(order: int, payment: int | None) -> int | None:
        return payment

    return app


@pytest.mark.parametrize("kind", ["undecodable", "a year ahead", "reset to 2000"])
def test_windows_close_beside_a_partition_that_gets_only_useless_records(start, kind):
    live = Live(start_all(start, counting(wait="10s", on_error="skip")))
    live.send(SECOND, 0)
    for second in live.seconds(47):
        live.send(FIRST, second)
        if second % 4 == 1 and kind == "undecodable":
            live.send(SECOND, second, b"{")
        elif second % 4 == 1:
            live.send(SECOND, second + (YEAR_S if kind == "a year ahead" else -25 * YEAR_S))
    assert results(live.run)[:45] == [2] + [1] * 44


def test_a_filtered_record_that_is_ahead_does_not_make_the_next_ones_useless(start):
    app = fl.App("app", wait="2s")
    clicks = app.topic("in", value=int).filter(bool).by(str, name="keyed")
    clicks.count(name="seen", window=fl.tumbling("1s"), emit="close").to("out")
    live = Live(start_all(start, app))
    live.send(SECOND, 3_600, 0)
    for second in live.seconds(20):
        live.send(FIRST, second)
        live.send(SECOND, second - 10)
    assert results(live.run)[:18] == [1] * 10 + [2] * 8


def test_an_outage_of_the_only_broker_is_no_silence(start):
    live = Live(start(joining("left"), FIRST, OTHER))
    unsent = {FIRST: [], OTHER: []}
    back_at = {FIRST: 15, OTHER: 27}
    for second in live.seconds(90):
        live.run.input.cut_off = {FIRST, OTHER} if 5 <= second < 15 else set()
        unsent[FIRST].append(second)
        unsent[OTHER].append(second - 60)
        for part, times in unsent.items():
            while times and not 5 <= second < back_at[part]:
                live.send(part, times[0], times.pop(0))
    assert results(live.run) == list(range(30))


def test_a_slow_call_before_a_topic_that_the_app_reads_is_no_silence(start):
    app = fl.App("app", wait="10s")
    scored = app.topic("other", value=int)

    @app.stream(app.topic("in", value=int), to=scored)
    async def score(number: int) -> fl.Rec[str, int]:
        await asyncio.sleep(0)
        return fl.rec(1, key="ad"[number])  # Each partition keeps its records.

    scored.by(str, name="keyed").count(name="seen", window=fl.tumbling("1s"), emit="close").to(
        "out"
    )
    live = Live(start_all(start, app))
    calls_s = [16, *[0] * 10]
    live.run.worker.machine.call_s = lambda: calls_s.pop() if calls_s else 0
    for second in live.seconds(40):
        live.send(FIRST, second, 0)
        live.send(SECOND, second, 1)
    assert not calls_s
    assert results(live.run)[:35] == [2] * 35


@pytest.mark.parametrize("has_by", [False, True])
@pytest.mark.parametrize("how", ["inner", "left"])
def test_a_rare_purchase_that_keeps_its_delay_finds_its_click(start, how, has_by):
    live = Live(start_all(start, joining(how, has_by=has_by)))
    for second in live.seconds(50):
        live.send(FIRST, second, second)
        if second % 14 == 4:
            live.send(OTHER, second - 4, second - 4)
    assert results(live.run) == [0, 14, 28, 42]


def test_one_punctual_purchase_does_not_make_the_next_delayed_one_late(start):
    live = Live(start_all(start, joining("left")))
    happened_by_written = {4: 0, 18: 18, 36: 32}
    for second in live.seconds(40):
        live.send(FIRST, second, second)
        if (happened := happened_by_written.get(second)) is not None:
            live.send(OTHER, happened, happened)
    assert results(live.run) == [0, 18, 32]


@pytest.mark.parametrize("has_by", [False, True])
@pytest.mark.parametrize("restart_at", [None, 18, 22])
def test_a_replay_that_pauses_finds_all_pairs(start, has_by, restart_at):
    live = Live(start_all(start, joining("inner", has_by=has_by)))
    for number in range(16):
        live.send(FIRST, number - 3_600, number)
    payments = iter(range(16))
    for second in live.seconds(32):
        live.send(FIRST, second, -1)
        if not 5 <= second < 19 and (number := next(payments, None)) is not None:
            live.send(OTHER, number - 3_600, number)
        if second == restart_at:
            live.run.session.committer.roll_back()
    assert results(live.run) == list(range(16))


def test_a_join_forgets_after_five_minutes_of_silence_also_through_restarts(start, caplog):
    live = Live(start(joining("inner"), FIRST, OTHER))
    live.send(OTHER, -10, -10)
    for second in range(0, 400, 20):
        live.send(FIRST, second, second)
        for _ in range(4):
            live.run.step(after_s=5)
        live.run.session.committer.roll_back()
    live.send(OTHER, 20, 20)
    list(live.seconds(2))
    assert results(live.run) == []
    assert "late records dropped so far: 1" in caplog.text


def activity_of(run):
    report = Reporter().report(run.session)
    return AppActivity("app", (WorkerActivity("m", "h", "h:1", "ok", report=report),))


def lag_hint(activity):
    inputs = [{"topic": "in", "lag": 9, "lag_seconds": 600}]
    return check_lag(inputs, "app", obstacle_of(activity, activity)).hint


def test_doctor_names_a_function_that_hangs(start):
    app = fl.App("app")
    seen = []

    @app.stream(app.topic("in", value=int))
    def look_up_price(number: int) -> None:
        run.session.context.clock.advance(70)
        with ThreadPoolExecutor() as http_thread:
            seen.append(http_thread.submit(activity_of, run).result())

    run = start(app, FIRST)
    assert "add workers" in lag_hint(activity_of(run))
    Live(run).send(FIRST, 0)
    run.step()
    [finding] = check_workers(seen[0], "app", True)
    assert finding.status == "failed"
    assert "look_up_price (" in finding.message
    assert "add workers" not in lag_hint(seen[0])


def test_doctor_advises_no_more_workers_for_an_open_transaction(start):
    run = start_all(start, counting())
    transaction = Transaction(run.cluster.clock.now_s)
    run.cluster.write("in", (b"k", b"1", 0, None, None), 0, transaction)
    list(Live(run).seconds(2))
    assert lag_hint(activity_of(run)).endswith("waits for the records of in-0 from offset 0")


@pytest.mark.parametrize("is_always_open", [False, True])
@pytest.mark.parametrize("has_by", [False, True])
def test_windows_close_beside_a_partition_that_gets_only_aborted_transactions(
    start, has_by, is_always_open
):
    app, aborting = (counting(wait="10s"), SECOND) if has_by else (merged_counts(), OTHER)
    live = Live(start_all(start, app))
    live.send(aborting, 0)
    end = live.run.hide(aborting)
    for second in live.seconds(40):
        live.send(FIRST, second)
        if second % 2:
            end(is_aborted=True)
        if second % 2 == is_always_open and second:
            end = live.run.hide(aborting)
    assert results(live.run)[:35] == [2] + [1] * 34


def merged_counts(**options):
    app = fl.App("app", wait="10s")
    both = app.topic("in", value=int).merge(app.topic("other", value=int))
    both.count(name="seen", window=fl.tumbling("1s", **options), emit="close").to("out")
    return app


@pytest.mark.parametrize("retry_s", [2, 25])
def test_the_retry_of_a_long_transaction_that_was_aborted_is_in_time(start, retry_s):
    live = Live(start_all(start, counting(wait="10s")))
    live.send(SECOND, 0)
    for second in live.seconds(70):
        live.send(FIRST, second)
        if second in (2, 23):
            transaction = Transaction(live.run.now_s)
            live.send(SECOND, 2, transaction=transaction)
        if second in (20, 23 + retry_s):
            live.run.cluster.end_transaction(transaction, is_aborted=second == 20)
    assert results(live.run)[:55] == [2, 1, 2] + [1] * 52


def stuck_sensor(live, part, *seconds):
    for second in live.seconds(*seconds):
        live.send(FIRST, second)
        if second % 2:
            live.send(part, 0, 2, key=b"sensor-7")


@pytest.mark.parametrize("has_by", [False, True])
def test_a_stuck_clock_is_named_with_its_key_and_stopping_it_lets_windows_close(
    start, caplog, has_by
):
    live = Live(start_all(start, counting(wait="10s") if has_by else merged_counts()))
    stuck, name = (SECOND, "in-1") if has_by else (OTHER, "other-0")
    stuck_sensor(live, stuck, 0, 70)
    assert results(live.run) == []
    [line] = [line for line in caplog.messages if "sensor-7" in line]
    assert f"wait for {name}. It has had records for" in line
    assert (
        "the last one has the key 'sensor-7'. If that clock is stuck, set it right or stop" in line
    )
    [finding] = check_time(reading(tasks=Reporter().report(live.run.session).tasks))
    assert finding.message.endswith(
        f"the records of {name} do not move its time, and the last has the key 'sensor-7'"
    )
    for second in live.seconds(70, 85):
        live.send(FIRST, second)
    assert len(results(live.run)) > 70
    assert not any(task.stuck for task in Reporter().report(live.run.session).tasks)


def test_with_a_time_per_key_a_stuck_clock_holds_up_no_other_key(start, caplog):
    live = Live(start_all(start, merged_counts(time_per_key=True)))
    stuck_sensor(live, OTHER, 0, 70)
    assert results(live.run)[:65] == [1] * 65
    assert not caplog.messages
    assert not list(check_time(reading(tasks=Reporter().report(live.run.session).tasks)))


def test_daily_timestamps_in_all_partitions_get_no_warning(start, caplog):
    live = Live(start_all(start, counting(wait="10s")))
    for _ in live.seconds(100):
        live.send(FIRST, 0)
        live.send(SECOND, 0)
    assert not caplog.messages
    assert not list(check_time(reading(tasks=Reporter().report(live.run.session).tasks)))


def parsing_after(how):
    """Each value is the time at which it happened, or "" for a line that is dropped."""
    app = fl.App("app", wait="10s")
    lines = app.topic("in", value=int | str)
    if how == "by":
        lines = lines.by(lambda _: "all", name="keyed", key=str)
    elif how == "merge":
        lines = lines.merge(app.topic("other", value=int | str))

    @app.stream(lines)
    def parse(time_ms: int | str) -> int | None:
        return fl.rec(1, timestamp=time_ms) if time_ms else None

    parse.count(name="seen", window=fl.tumbling("1s"), emit="close").to("out")
    return app


@pytest.mark.parametrize(("how", "behind"), [("by", SECOND), ("merge", OTHER)])
def test_a_step_that_sets_times_waits_for_the_partition_whose_lines_are_older(start, how, behind):
    live = Live(start_all(start, parsing_after(how)))
    for second in live.seconds(70):
        live.send(FIRST, second, live.time_ms(second - 1))
        live.send(behind, second, live.time_ms(second - 31))
    assert results(live.run)[:40] == [1] * 30 + [2] * 10


def test_the_backlog_of_a_shipper_that_was_away_counts_although_its_first_line_is_dropped(start):
    live = Live(start_all(start, parsing_after("nothing")))
    for second in live.seconds(100):
        if second < 5:
            live.send(FIRST, second, live.time_ms(second - 1))
        elif second == 60 or second > 61:
            live.send(FIRST, second, "")
        elif second == 61:
            for missed in range(5, 10):
                live.send(FIRST, second, live.time_ms(missed - 1))
    assert results(live.run) == [1] * 10
