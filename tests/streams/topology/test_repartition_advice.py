"""`.repartition()` warns if it makes no topic, and the advice for a step that makes its partition wait works."""

import pytest

import flowlog as fl
from flowlog.streams.topology.analysis.calls import may_go_past
from tests.streams.accepted_apps import Warnings


def repartition_topics(topology):
    return [topic.name for topic in topology.internal_topics if topic.kind == "repartition"]


def test_a_repartition_before_a_step_without_state_warns_once_and_makes_no_topic():
    app = fl.App("app")
    numbers = app.topic("numbers", key=str, value=int)
    numbers.repartition(name="pay").map(abs, value=int).to("out")
    numbers.by(str, name="digits", key=str).count(name="counts")
    with Warnings() as warnings:
        topology = app.topology()

        app._compile(frozenset([topology.sub_topologies[0].writes[0].node]))
    assert repartition_topics(topology) == ["app-digits-repartition"]
    [warning] = warnings
    assert warning.startswith("repartition(name='pay') makes no topic")
    assert ".to(topic)" in warning


def test_a_repartition_before_state_and_a_new_key_for_an_output_do_not_warn():
    app = fl.App("app")
    numbers = app.topic("numbers", key=str, value=int)
    numbers.repartition(name="spread").map(abs, value=int).count(name="counts")
    numbers.by(str, name="digits", key=str).to("out")
    with Warnings() as warnings:
        assert repartition_topics(app.topology()) == ["app-spread-repartition"]
    assert not warnings


def joined(app, results, earlier):
    @app.join(results, app.table("rates", key=str, value=int), to="out")
    def priced(number: int, rate: int) -> int:
        return number


def before_wall_timers(app, results, earlier):
    @app.stream(results, to="out")
    def remind(number: int, last: fl.State[int]) -> int:
        return number

    @remind.on_timer("due", wall_clock=True)
    def due(last: fl.State[int]) -> int:
        return 0


def merged_with_a_topic(app, results, earlier):
    results.merge(app.topic("others", key=str, value=int)).count(name="counts")


def merged_without_state(app, results, earlier):
    results.merge(earlier).map(abs, value=int).to("out")


def merged_with_its_own_task(app, results, earlier):
    results.merge(earlier).count(name="counts")


def goes_on(behind, advice):
    """Whether the task takes more input while a call is open."""
    app = fl.App("app")

    @app.stream(app.topic("numbers", key=str, value=int))
    def earlier(number: int, last: fl.State[int]) -> int:
        return number

    @app.stream(earlier)
    async def call(number: int) -> int:
        return number

    results = call
    if advice == "repartition":
        results = call.repartition(name="called")
    elif advice == "topic":
        call.to(results := app.topic("called", key=str, value=int))
    behind(app, results, earlier)
    topology, step = app.topology(), call._as_node()
    [part] = (sub for sub in topology.sub_topologies if any(s.node is step for s in sub.stages))
    return may_go_past(topology, part, step)


@pytest.mark.parametrize(
    ("behind", "advice"),
    [
        (joined, "repartition"),
        (before_wall_timers, "repartition"),
        (merged_with_a_topic, "repartition"),
        (merged_without_state, "topic"),
        (merged_with_its_own_task, "topic"),
    ],
)
def test_a_topic_behind_a_call_frees_its_partition(behind, advice):
    assert (goes_on(behind, None), goes_on(behind, advice)) == (False, True)
