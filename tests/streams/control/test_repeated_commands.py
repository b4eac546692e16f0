"""A reset must not send commands again without being told to."""

from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.client.offsets import Partition
from flowlog.client.reading.positions import Anchor, Position
from flowlog.streams.control.commands import reset
from flowlog.streams.control.resources import letters
from flowlog.streams.errors import StateError
from tests.streams.test_aggregate_resets import reset as reset_in_test


@dataclass
class Add:
    amount: int


@dataclass
class Added:
    amount: int


def sums_app(cause):
    """The step `sender` adds 10 to "b", once."""
    app = fl.App("app")
    sums, numbers = app.aggregate("sums", state=int), app.topic("numbers", value=int)

    @sums.command
    def add(total: int, command: Add) -> Added:
        return Added(command.amount)

    @sums.event
    def added(total: int, event: Added) -> int:
        return total + event.amount

    def send(ctx: fl.Ctx) -> None:
        ctx.execute(sums, "b", Add(10))

    def forward(value: object, ctx: fl.Ctx) -> None:
        if ctx.key == "a":
            send(ctx)

    async def forward_async(value: object, ctx: fl.Ctx) -> None:
        forward(value, ctx)

    def wait(event: Added, ctx: fl.Ctx, state: fl.State[int]) -> None:
        if ctx.key == "a":
            ctx.timer("due", after="1h")

    if cause == "cron":
        app.cron("0 * * * *", name="sender")(send)
    elif cause in ("event timer", "wall timer"):
        options = {"wall_clock": cause == "wall timer"}
        app.stream(sums.events, name="sender")(wait).on_timer("due", **options)(send)
    else:
        source = numbers if "topic" in cause else sums.events
        if cause == "table":
            source = source.count(name="counts")
        if cause in ("repartitioned event", "joined event"):
            source = source.repartition(name="moved")
        if cause == "joined event":

            def joined(event: Added, count: int | None) -> Added:
                return event

            source = app.join(source, numbers.count(name="counts"), how="left")(joined)
        app.stream(source, name="sender")(forward_async if "async" in cause else forward)
    return app, sums


REPEATED = ["event timer", "wall timer", "table", "topic", "async topic", "topic of events"]


@pytest.mark.parametrize(
    "cause", [*REPEATED, "event", "async event", "repartitioned event", "joined event", "cron"]
)
def test_only_commands_that_would_be_sent_again_stop_a_reset(cause):
    app, sums = sums_app(cause)
    with app.test() as t:
        t.execute(sums, "a", Add(1))
        headers = (
            [("flowlog.version", b"1")] if cause == "topic of events" else None
        )  # another app's
        t.send("numbers", 1, key="a", headers=headers)
        t.advance("90m")
        t.execute(sums, "c", Add(1))
        t.restart()
        assert t.state(sums, "b") == 10
    facts = reset.survey_reset(t._worker.admin, "app")

    def plan(own_topics):
        return reset.plan_reset(facts, own_topics).app

    assert plan("reread") == "app"
    for own_topics in None, "skip":
        if cause in REPEATED:
            with pytest.raises(StateError, match="sender would send the commands"):
                plan(own_topics)
        else:
            assert plan(own_topics) == "app"


def test_a_reset_to_a_later_position_reads_all_events():
    app, sums = sums_app("topic")
    with app.test() as t:
        t.execute(sums, "c", Add(1))
        for number in range(7):
            t.send("numbers", number, key="c")
    facts = reset.survey_reset(t._worker.admin, "app", app.topology(), Position(Anchor.END))

    plan = reset.plan_reset(facts)

    assert plan.offsets == {Partition("numbers", 0): 7}


def test_a_reset_keeps_the_letters_of_steps_that_it_does_not_run_again():
    app, sums = sums_app("event")

    def fail(event: Added) -> int:
        raise ConnectionError

    app.stream(sums.events, name="mail", on_error=fl.dlq())(fail)
    app.stream(sums.events, name="rate", on_error=fl.dlq())(fail).count(name="rated")
    with app.test() as t:
        t.execute(sums, "c", Add(1))
        found = t.dead_letters()

    assert sorted(letter.step for letter in found) == ["mail", "rate"]
    assert [letter.step for letter in letters.read_again(found, {})] == ["rate"]


def test_only_letters_that_may_lead_to_commands_stop_a_reset():
    app, sums = sums_app("event")
    mails = app.topic("mails", value=int)

    def fail(event: Added) -> Added:
        raise ConnectionError

    def manage(event: Added, ctx: fl.Ctx, state: fl.State[int]) -> None:
        ctx.execute(sums, "b", Add(fail(event).amount))

    def mail(event: Added, ctx: fl.Ctx, state: fl.State[int]) -> None:
        ctx.send(mails, fail(event).amount)

    def step(name, function, source=sums.events):
        return app.stream(source, name=name, on_error=fl.dlq())(function)

    step("manager", manage)
    step("later", manage, step("before", fail))
    step("mail", mail)
    step("stateless", fail)
    step("plain", manage, app.topic("others", value=Added))
    with app.test() as t:
        t.execute(sums, "c", Add(1))
        t.send("others", Added(1), key="c", headers=[("flowlog.version", b"1")])
        found = t.dead_letters()
        reset_in_test(t)
        of_old_events = [one for one in t.dead_letters() if one not in found]

    with pytest.raises(StateError, match=r"^before, manager failed on events"):
        letters.refuse_unsent_commands("app", found, "reset")
    assert "manager" in {letter.step for letter in of_old_events}
    letters.refuse_unsent_commands("app", of_old_events, "reset")
