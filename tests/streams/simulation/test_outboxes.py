"""Async steps behind an aggregate's events, in tasks of their own."""

import asyncio
from contextlib import closing
from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.streams.control.commands.forget.forget import survey_forget
from flowlog.streams.control.commands.forget.forget_plan import plan_forget
from flowlog.streams.errors import StateError
from flowlog.streams.runtime import intake
from flowlog.streams.runtime.steps import call_queue
from flowlog.testing.workers import Faults, WorkerSimulation
from tests.streams.simulation import commands, orders

pytestmark = pytest.mark.thorough

OUTBOX = "shop-orders-charge-flowlog-outbox-repartition"


@pytest.mark.parametrize("seed", [*range(8), 212])
def test_each_order_is_charged_once_whatever_happens_to_the_shop(seed):
    assert not orders.problem(seed)


@pytest.fixture
def outage(monkeypatch):
    """A shop with one partition, whose service is away while the orders o0 to o7 come."""
    monkeypatch.setattr(call_queue, "RECORDS_MAX", 2)
    story = orders.Story(3, faults=Faults(slows_workers=False))
    with closing(story.simulation):
        story.simulation.start_workers(1)
        story.simulation.settle()
        story.service.is_away = True
        for _ in range(8):
            story.take_orders(1, within_s=0)
            story.simulation.run_for(0.3)
        yield story


def end_outage(story):
    story.service.is_away = False
    story.simulation.start_workers(1)
    story.simulation.settle()
    assert list(story.compare()) == []


def test_commands_and_projections_go_on_while_the_step_has_no_room_for_more_events(outage):
    assert len(outage.stored("steps")) == 8
    assert len(outage.service.charges) == 2
    end_outage(outage)


def test_a_worker_stops_fetching_an_outbox_whose_task_takes_no_more(outage, monkeypatch):
    def buffered_after_orders():
        outage.take_orders(6, within_s=0)
        outage.simulation.run_for(3)
        tasks = outage.simulation.sessions()[0].tasks.running.values()
        return sum(len(task.inputs[OUTBOX]) for task in tasks if OUTBOX in task.topics)

    monkeypatch.setattr(intake, "OUTBOX_MESSAGES", 4)
    assert buffered_after_orders() == buffered_after_orders() > 0
    end_outage(outage)


@pytest.mark.parametrize("order", ["o0", "o6"], ids=["in the queue", "in the outbox"])
def test_an_erasure_ends_during_an_outage_and_reports_the_call_that_it_prevents(outage, order):
    topology = outage.app.topology()
    plan = plan_forget(topology, order, lambda node: order.encode(), ["orders"])
    steps = survey_forget(outage.simulation.admin, topology, plan).steps
    [line] = [step for step in steps if step.kind == "calls"]
    assert (line.action, line.name) == ("skip", "charge")
    assert "1 event of the key" in line.detail
    outage.erase(order)
    end_outage(outage)
    assert outage.service.charges["o6"] == (order != "o6")
    sent = [command.key().decode() for command in outage.simulation.cluster.read(orders.COMMANDS)]
    assert sent.count(order) == 1


def test_an_erasure_reports_no_calls_if_the_key_has_had_them(outage):
    end_outage(outage)
    topology = outage.app.topology()
    plan = plan_forget(topology, "o0", lambda node: b"o0", ["orders"])
    steps = survey_forget(outage.simulation.admin, topology, plan).steps
    assert "calls" not in [step.kind for step in steps]


@pytest.mark.parametrize("has_code", [True, False])
def test_a_reset_is_refused_while_events_wait_in_the_outbox(outage, has_code):
    end_outage(outage)
    session = outage.simulation.sessions()[0]
    session.context.input.pause([(OUTBOX, 0)])
    outage.take_orders(1, within_s=0)
    outage.simulation.run_for(1)
    outage.stop_all()
    with pytest.raises(StateError, match=f"events wait in {OUTBOX}"):
        outage.run(commands.reset(outage.app, has_code=has_code))
    end_outage(outage)
    outage.stop_all()
    outage.run(commands.reset(outage.app, has_code=has_code))
    outage.service.receipts.clear()
    end_outage(outage)


def test_a_rebuild_names_the_calls_that_its_switch_waits_for(outage, monkeypatch):
    notes = []
    monkeypatch.setattr(outage.simulation, "note", notes.append)
    outage.version += 1
    outage.app = outage.code()
    rebuilding = outage.simulation.command(commands.rebuild(outage.simulation, outage.app))
    outage.simulation.run_for(15)
    assert any(note.endswith("and for its calls of charge") for note in notes), notes
    outage.service.is_away = False
    outage.simulation.finish(rebuilding)
    end_outage(outage)


def test_code_without_the_async_step_is_refused_until_its_events_are_processed(outage):
    outage.stop_all()
    outage.is_async = False
    outage.simulation.deploy(outage.code())
    outage.simulation.start_workers(1)
    with pytest.raises(StateError, match="records wait for the calls of charge"):
        outage.simulation.run_for(1)


def test_waiting_events_outlast_the_loss_of_the_apps_offsets(outage):
    outage.simulation.run_for(35)  # The outbox is trimmed meanwhile.
    outage.stop_all()
    outage.simulation.cluster.group("shop").offsets.clear()
    end_outage(outage)


def test_a_repartitioning_moves_the_outbox_with_the_aggregate(outage):
    end_outage(outage)
    outage.stop_all()
    outage.run(commands.repartition(outage.app, 2))
    assert len(outage.simulation.cluster.topics[OUTBOX]) == 2
    outage.take_orders(6)
    end_outage(outage)


@dataclass
class Ping:
    is_urgent: bool = False


def reminders(*, is_async):
    """Each urgent ping sets a timer, which only later pings can make due."""
    app = fl.App("pings", partitions=1, wait="1s")
    pings = app.aggregate("pings", state=Ping)

    @pings.command
    def ping(state: Ping, command: Ping) -> Ping:
        return command

    @pings.event
    def pinged(state: Ping, event: Ping) -> Ping:
        return event

    def remind(event: Ping, state: fl.State[bool], ctx: fl.Ctx) -> str | None:
        ctx.timer("due", after="30s")

    async def remind_later(event: Ping, state: fl.State[bool], ctx: fl.Ctx) -> str | None:
        await asyncio.sleep(0)
        remind(event, state, ctx)

    urgent = pings.events.filter(lambda event: event.is_urgent)
    step = app.stream(urgent, name="remind", to="reminders")(remind_later if is_async else remind)

    @step.on_timer("due")
    def due(state: fl.State[bool]) -> str:
        return "due"

    return app


@pytest.mark.parametrize("moves", [(False, True), (True, False), (True, True)])
def test_a_timer_moves_with_its_step_and_any_event_makes_it_due(moves):
    with closing(WorkerSimulation(reminders(is_async=moves[0]), 0)) as simulation:

        def ping(key, value):
            row = key, value, simulation.cluster.clock.now_ms(), None, None
            simulation.write("pings-pings-commands", row)
            simulation.settle()

        simulation.start_workers(1)
        ping(b"ada", b'{"type":"Ping","is_urgent":true}')
        simulation.stop_workers()
        simulation.run_for(15)
        simulation.deploy(reminders(is_async=moves[1]))
        simulation.start_workers(1)
        simulation.settle()
        assert not simulation.cluster.read("reminders")
        assert len(simulation.sessions()[0].topology.sub_topologies) == 1 + moves[1]
        simulation.run_for(30)
        ping(b"bob", b'{"type":"Ping"}')
        assert [row.key() for row in simulation.cluster.read("reminders")] == [b"ada"]
