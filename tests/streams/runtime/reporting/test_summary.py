"""Reports of several workers, added up."""

from types import SimpleNamespace

import msgspec

from flowlog.streams.activity.report import (
    CallsReport,
    ErrorReport,
    Graph,
    GraphTopic,
    StepReport,
    WorkerReport,
)
from flowlog.streams.activity.rights import report_for
from flowlog.streams.activity.summary import ERRORS_SHOWN, WorkerActivity, summarize


def worker(run_id, uptime_s, **steps):
    """Each step: records, busy seconds, and seconds of calls. All of it is committed."""
    report = WorkerReport(
        app="app",
        run_id=run_id,
        uptime_s=uptime_s,
        steps=tuple(
            StepReport(name, {"processed": n}, *times, committed_s=times[-1])
            for name, (n, *times) in steps.items()
        ),
        topics={"in": max(n for n, *_ in steps.values())},
        thread_s={"steps": uptime_s / 4, "polling": uptime_s * 3 / 4},
    )
    return WorkerActivity(run_id, "host", "host:1", "ok", report=report)


def after(first, second):
    return summarize("app", second, summarize("app", first))


def test_one_reading_has_totals_and_no_rates():
    found = summarize("app", [worker("a", 9, slow=(5, 8)), worker("b", 9, slow=(7, 1))])
    [step] = found.steps
    assert (step.outcomes, step.busy_s) == ({"processed": 12}, 9)
    assert (step.rates, step.busy_share, found.busiest_step) == ({}, None, None)


def test_rates_add_up_and_the_share_is_that_of_the_busiest_worker():
    found = after(
        [worker("a", 10, slow=(0, 0), once=(0, 9)), worker("b", 50, slow=(100, 4))],
        [worker("a", 12, slow=(50, 2), once=(50, 9)), worker("b", 54, slow=(125, 5))],
    )
    slow = found.steps[0]
    assert (slow.rates, slow.busy_share, slow.record_s) == ({"processed": 31.25}, 1, 0.04)
    assert (found.busiest_step, found.topic_rates) == ("slow", {"in": 31.25})
    assert [one.busy_share for one in found.workers] == [0.25, 0.25]


def test_a_worker_that_restarts_or_goes_away_makes_no_false_rate():
    gone = WorkerActivity("b", "host", "host:2", "unreachable", "no answer")
    found = after(
        [worker("a", 1, step=(900, 1)), worker("b", 5, step=(900, 1))],
        [worker("a again", 2, step=(3, 0)), gone],
    )
    assert (found.steps[0].rates, found.workers[1]) == ({}, gone)


def test_an_idle_app_has_no_busiest_step():
    assert after([worker("a", 1, one=(0, 0))], [worker("a", 3, one=(1, 0.01))]).busiest_step is None


def test_of_async_steps_that_are_always_busy_the_one_with_most_calls_is_named():
    found = after(
        [worker("a", 0, quick=(0, 0, 0), slow=(0, 0, 0))],
        [worker("a", 1, quick=(400, 1, 2), slow=(400, 0.97, 16))],
    )
    assert (found.busiest_step, found.steps[1].record_s) == ("slow", 0.04)


def test_a_step_that_fails_in_many_workers_does_not_hide_the_error_of_another():
    def failing(step, *times_ms):
        errors = tuple(ErrorReport(at_ms, step, "skipped", "ValueError") for at_ms in times_ms)
        report = WorkerReport(app="app", run_id=step, errors=errors)
        return WorkerActivity("m", "host", "host:1", "ok", report=report)

    found = summarize("app", [failing("rare", 2, 1), *[failing("always", *range(10, 20))] * 6])
    assert [one.step for one in found.errors] == ["always"] * ERRORS_SHOWN + ["rare"]
    assert found.errors[-1].at_ms == 2


def test_the_calls_of_all_workers_add_up_also_beside_one_of_an_earlier_release():
    reports = [
        msgspec.json.decode(b'{"app": "app", "run_id": "old"}', type=WorkerReport),
        WorkerReport(app="app", run_id="a", calls=(CallsReport("chat", 3, 9, None, 5, "away"),)),
        WorkerReport(app="app", run_id="b", calls=(CallsReport("chat", 4, 2, 1),)),
    ]
    workers = [WorkerActivity("", "", "", "ok", report=report) for report in reports]
    assert summarize("app", workers).calls == (CallsReport("chat", 7, 9, 1, 5, "away"),)


def test_the_reason_of_a_pause_is_only_for_those_who_may_read_the_input():
    report = WorkerReport(
        app="app",
        run_id="a",
        graph=Graph(topics=(GraphTopic("topic:in", "in", "input"),)),
        calls=(CallsReport("chat", pause_s=5, pause_reason="no quota for Ada"),),
    )
    assert report_for(SimpleNamespace(may=lambda *_: True), report) == report
    [hidden] = report_for(SimpleNamespace(may=lambda *_: False), report).calls
    assert hidden.pause_reason == "hidden: you need Read on the topic in"
