"""What a worker reports about itself."""

import sys
from collections import Counter
from collections.abc import Iterator
from types import SimpleNamespace

import msgspec
import pytest

import flowlog as fl
from flowlog.streams.activity.report import Edge, WorkerReport
from flowlog.streams.ports import CommitRefusedError
from flowlog.streams.runtime.reporting.graph import graph_of
from flowlog.streams.runtime.reporting.metrics import worker_registry
from flowlog.streams.runtime.reporting.reporter import Reporter
from flowlog.streams.runtime.reporting.sampler import place_of
from flowlog.streams.runtime.results.counters import ERRORS_KEPT
from flowlog.streams.transports.direct.group_input import DirectInput
from flowlog.streams.transports.kafka.group_reader import GroupReader
from tests.streams.runtime.test_counters import FIRST, shop, write


def report_of(run):
    """As a reader gets it."""
    return msgspec.json.decode(
        msgspec.json.encode(Reporter().report(run.session)), type=WorkerReport
    )


def send(run, *values):
    for value in values:
        run.write(FIRST, row=(b"k", value, 5, None, None))
    for _ in range(3):
        run.step(after_s=1)


def chain(seen):
    """One step of each kind. Each tells `seen` its name."""
    app = fl.App("app")
    numbers = app.topic("in", value=int)
    odd = numbers.filter(lambda n: seen("odd") or n % 2, name="odd")

    @app.stream(odd)
    def twice(number: int) -> Iterator[int]:
        seen("twice")
        yield from (number, number)

    @app.stream(twice)
    def small(number: int) -> int | None:
        seen("small")
        return number if number < 5 else None

    @app.stream(small)
    async def at_once(number: int) -> int:
        seen("at-once")
        return number

    @app.stream(at_once, concurrency=2)
    def thrice(number: int) -> Iterator[int]:
        yield from (number,) * 3

    @app.table(thrice)
    def total(number: int, state: int = 0) -> int:
        seen("total")
        return state + number

    total.to(app.topic("out", value=int))
    return app


def test_every_step_counts_the_records_that_it_got(start):
    run = start(chain(lambda name: None), FIRST)
    send(run, *(b"%d" % n for n in range(10)))
    assert {step.name: step.outcomes for step in report_of(run).steps} == {
        name: {"processed": count}
        for name, count in [
            *[("in", 10), ("odd", 10), ("twice", 5), ("small", 10)],
            *[("at-once", 4), ("thrice", 4), ("total", 12)],
        ]
    }


def test_a_stack_tells_which_step_is_running(start):
    places = set()
    run = start(chain(lambda name: places.add((name, place_of(sys._getframe())))), FIRST)
    send(run, b"1")
    names = "odd", "twice", "small", "at-once", "total"
    assert places == {(name, ("steps", name)) for name in names}
    assert place_of(sys._getframe()) == ("other", None)


def test_a_stack_tells_the_step_that_runs_ahead_of_async_calls(start):
    app, places = fl.App("app"), []

    @app.stream(app.topic("in", value=int))
    def before(number: int) -> int:
        places.append(place_of(sys._getframe()))
        return number

    @app.stream(before, concurrency=2)
    def call(number: int) -> None:
        pass

    send(start(app, FIRST), b"1")
    assert places == [("steps", "before")]


def test_errors_have_their_record_and_count_once_after_a_rollback(start):
    run = start(shop(), FIRST)
    write(run)
    run.refuses = CommitRefusedError("refused")
    run.step(after_s=1)
    run.refuses = None
    send(run)
    report = report_of(run)
    found = {
        e.step: (e.outcome, e.topic, e.partition, e.offset, e.key, e.value) for e in report.errors
    }
    assert len(report.errors) == 3
    assert found == {
        "invert": ("skipped", "in", 0, 1, "k", "0"),
        "fetch": ("dead_letters", "in", 0, 2, "k", "13"),
        "in": ("dead_letters", "in", 0, 3, "k", "x"),
    }
    [error] = (one for one in report.errors if one.step == "invert")
    assert error.error == "ZeroDivisionError: division by zero"
    assert error.place.startswith("test_counters.py:")
    assert (report.rollbacks, report.rebalances > 0, report.commits > 0) == (1, True, True)


def test_errors_are_bounded_and_a_flood_hides_no_other_step(start):
    run = start(shop(), FIRST)
    send(run, b"0", *[b"\xff" * 100_000] * 50)
    errors = report_of(run).errors
    assert Counter(error.step for error in errors) == {"in": ERRORS_KEPT, "invert": 1}
    assert errors[0].offset == 50, "the newest comes first"
    assert errors[0].value == r"\xff" * 500 + "...(99,500 more)"


def test_a_task_says_what_it_waits_for(start):
    run = start(shop(), FIRST)
    end = run.hide(FIRST)
    for _ in range(10):
        run.step(after_s=1)
    [task] = report_of(run).tasks
    assert (task.id, task.state, task.wait_reason) == ("0_0", "running", "transaction")
    assert task.waits_for == "the records of in-0 from offset 0"
    end()
    send(run)
    [task] = report_of(run).tasks
    assert (task.waits_for, task.records) == ("", 1)


def test_a_restore_shows_as_a_task_and_then_in_the_count(start):
    run = start(shop(), FIRST)
    write(run)
    run.step(after_s=1)
    run.revoke(FIRST)
    run.worker.disk.wipe()
    run.assign(FIRST)
    assert [(task.state, task.topics) for task in report_of(run).tasks] == [("restoring", ("in",))]
    send(run)
    report = report_of(run)
    assert [task.state for task in report.tasks] == ["running"]
    assert report.restored > 0


@pytest.mark.parametrize(
    ("name", "labels", "value"),
    [
        ("records_total", {"step": "invert", "outcome": "processed"}, 5),
        ("records_total", {"step": "invert", "outcome": "skipped"}, 1),
        ("records_total", {"step": "invert", "outcome": "dead_letters"}, 0),
        ("records_read_total", {"topic": "in"}, 7),
        ("tasks", {"state": "running"}, 1),
        ("tasks", {"state": "restoring"}, 0),
        ("ready", {}, 1),
    ],
)
def test_metrics_are_the_numbers_of_the_report(start, name, labels, value):
    run = start(shop(), FIRST)
    registry = worker_registry(lambda: report_of(run))
    write(run)
    run.step(after_s=1)
    assert registry.get_sample_value(f"flowlog_stream_{name}", {"app": "app", **labels}) == value


def test_the_graph_follows_repartitions_lookups_and_dead_letters():
    app = fl.App("app")
    users = app.table(app.topic("users", value=str))
    keyed = app.topic("clicks", value=str).group_by(lambda click: click, name="by-user")

    @app.join(keyed, users, on_error=fl.dlq(), to=app.topic("out", value=str))
    def named(click: str, user: str) -> str:
        return user

    graph = graph_of(app.topology())
    assert {topic.name: topic.role for topic in graph.topics} == {
        "users": "input",
        "clicks": "input",
        "app-by-user-repartition": "repartition",
        "out": "output",
        "app-dlq": "dead_letters",
    }
    assert set(graph.edges) == {
        Edge("topic:users", "step:users"),
        Edge("topic:clicks", "step:by-user"),
        Edge("step:by-user", "topic:app-by-user-repartition"),
        Edge("topic:app-by-user-repartition", "step:named"),
        Edge("step:users", "step:named", is_lookup=True),
        Edge("step:named", "topic:out"),
        Edge("step:named", "topic:app-dlq"),
    }
    assert [(table.name, table.kind) for table in graph.tables] == [("users", "key-value")]


def test_a_table_with_by_is_one_step_behind_its_repartition_topic(start):
    app = fl.App("app")

    @app.table(app.topic("in", value=int), by=lambda number: str(number % 2), key=str)
    def total(number: int, state: int = 0) -> int:
        return state + number

    run = start(app, FIRST)
    send(run, b"1", b"2", b"3")
    report = report_of(run)
    assert [(step.name, step.kind) for step in report.graph.steps] == [("total", "fold")]
    assert set(report.graph.edges) == {
        Edge("topic:in", "topic:app-total-repartition"),
        Edge("topic:app-total-repartition", "step:total"),
    }
    assert "total" not in {step.name for step in report.steps if step.outcomes["processed"]}, (
        "its records count when they reach the table, whose task does not run here"
    )


@pytest.mark.parametrize("kind", [DirectInput, GroupReader])
def test_a_worker_that_lets_a_trickle_arrive_is_not_busy(kind):
    class Stop:
        def wait(self, wait_s):
            raise InterruptedError(place_of(sys._getframe())[0])

    with pytest.raises(InterruptedError, match="polling"):
        kind.linger(SimpleNamespace(_stop=Stop()), 0.1, limit=1)
