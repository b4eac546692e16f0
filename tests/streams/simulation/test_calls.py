"""Slow calls beside faults, and beside the commands that change an app."""

import asyncio
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from functools import partial

import pytest

import flowlog as fl
from flowlog.streams.errors import StateError
from flowlog.testing import workers
from flowlog.testing.workers import Faults, WorkerSimulation
from tests.streams.simulation import calls
from tests.streams.simulation.commands import forget, rebuild, repartition, reset

pytestmark = pytest.mark.thorough

USERS = b"ada", b"bob", b"cy"
COUNT = 12


@pytest.mark.parametrize("seed", range(40))
def test_results_and_states_are_those_of_one_call_after_the_other(seed):
    assert not calls.problem(seed)


def test_two_stored_results_of_one_timer_get_different_ids():
    assert not calls.problem(262)


def chats(version=1):
    app = fl.App("chats", partitions=1, version=version, wait="1s")

    @app.stream(app.topic("messages", key=str, value=int), to="replies")
    async def chat(message: int, count: fl.State[int]) -> int:
        await asyncio.sleep(0)
        count.value = (count.value or 0) + 1
        return count.value

    return app


@pytest.fixture(params=range(2))
def busy(request, monkeypatch):
    """A simulation whose last commit has passed records that wait for their calls."""
    monkeypatch.setattr(workers, "CALLS_S", (2.0,))
    with closing(WorkerSimulation(chats(), request.param)) as simulation:
        simulation.start_workers(1)
        simulation.wait_for_group()
        for user in USERS * COUNT:
            simulation.write(
                "messages", (user, b"1", simulation.cluster.clock.now_ms(), None, None)
            )
        simulation.run_for(1.5)
        assert simulation.admin.positions("chats")["messages", 0].settled
        yield simulation


def counts(simulation, app="chats"):
    latest = {row.key(): row.value() for row in simulation.cluster.read(f"{app}-chat-changelog")}
    return {user: int(latest[user]) for user in USERS if latest.get(user)}


def replies(simulation):
    return sorted(int(reply.value()) for reply in simulation.cluster.read("replies"))


def test_no_waiting_record_brings_an_erased_key_back(busy):
    busy.finish(busy.command(forget(chats(), "ada")))
    busy.settle()
    assert counts(busy) == {b"bob": COUNT, b"cy": COUNT}


def test_a_rebuild_hands_over_with_each_result_written_once(busy):
    busy.finish(busy.command(rebuild(busy, chats(version=2))))
    busy.settle()
    assert counts(busy, "chats.v2") == dict.fromkeys(USERS, COUNT)
    assert replies(busy) == sorted([*range(1, COUNT + 1)] * len(USERS))


def kill_all(simulation):
    for slot in simulation._slots:
        simulation._kill(slot)
    simulation.run_for(15)


def test_a_repartitioning_is_refused_until_no_record_waits(busy):
    command = partial(busy.command, repartition(chats(), 2))
    kill_all(busy)
    with pytest.raises(StateError, match="wait for their calls"):
        busy.finish(command())
    busy.start_workers(1)
    busy.settle()
    kill_all(busy)
    busy.finish(command())
    assert replies(busy) == sorted([*range(1, COUNT + 1)] * len(USERS))


def test_a_reset_reads_the_waiting_records_again_and_only_once(busy):
    kill_all(busy)
    busy.finish(busy.command(reset(chats())))
    assert "chats-flowlog-calls-changelog" not in busy.cluster.topics
    busy.start_workers(1)
    busy.settle()
    assert counts(busy) == dict.fromkeys(USERS, COUNT)


def test_waiting_records_outlast_the_loss_of_the_apps_offsets(busy):
    kill_all(busy)
    busy.cluster.group("chats").offsets.clear()
    busy.start_workers(1)
    busy.settle()
    assert replies(busy) == sorted([*range(1, COUNT + 1)] * len(USERS))


def test_code_whose_type_does_not_take_a_waiting_record_stops(busy):
    app = fl.App("chats", partitions=1)

    @app.stream(app.topic("messages", key=str, value=list[int]), to="replies")
    async def chat(message: list[int], count: fl.State[int]) -> int:
        return 0

    kill_all(busy)
    busy.deploy(app)
    busy.start_workers(1)
    with pytest.raises(StateError, match="waits in chat does not fit its type"):
        busy.settle()


@dataclass
class Refund:
    is_paid: bool


@dataclass
class Refunded:
    is_paid: bool = False


def refunds():
    app = fl.App("refunds", partitions=1, wait="1s")
    accounts = app.aggregate("accounts", state=Refunded, erasable=True)

    @accounts.command
    def refund(state: Refunded, command: Refund) -> Refunded:
        return Refunded(command.is_paid)

    @accounts.event
    def refunded(state: Refunded, event: Refunded) -> Refunded:
        return event

    @app.stream(accounts.events)
    async def pay(event: Refunded, ctx: fl.Ctx) -> None:
        await asyncio.sleep(0)
        if not event.is_paid:
            ctx.execute(accounts, ctx.key, Refund(True))

    return app


@pytest.fixture
def paying():
    """A simulation in which the payments of ada and bob are open."""
    with closing(WorkerSimulation(refunds(), 0, faults=Faults(slows_workers=False))) as simulation:
        simulation.start_workers(1)
        simulation._slots[0].worker.machine.call_s = lambda: 8.0
        simulation.wait_for_group()
        for user in b"ada", b"bob":
            command = b'{"type":"Refund","is_paid":false}'
            simulation.write(
                COMMANDS, (user, command, simulation.cluster.clock.now_ms(), None, None)
            )
        simulation.run_for(1.5)
        yield simulation


COMMANDS = refunds().topology().aggregate_topics()[0].commands


def test_a_command_is_answered_while_the_payments_of_other_keys_are_open(paying):
    command = b'{"type":"Refund","is_paid":true}'
    paying.write(COMMANDS, (b"cy", command, paying.cluster.clock.now_ms(), None, None))
    paying.run_for(1)
    events = paying.cluster.read("refunds-accounts-events")
    assert [event.key() for event in events] == [b"ada", b"bob", b"cy"]
    assert len(paying.cluster.read(COMMANDS)) == 3, "no payment has ended"


def test_a_payment_that_ends_during_an_erasure_sends_no_command_for_that_key(paying):
    paying.finish(paying.command(forget(refunds(), "ada")))
    paying.settle()
    assert [command.key() for command in paying.cluster.read(COMMANDS)] == [b"ada", b"bob", b"bob"]


def test_a_reset_is_refused_until_no_event_waits_for_its_call(paying):
    kill_all(paying)
    with pytest.raises(StateError, match="events wait for the calls of pay"):
        paying.finish(paying.command(reset(refunds())))
    paying.start_workers(1)
    paying.settle()
    kill_all(paying)
    paying.finish(paying.command(reset(refunds())))


@pytest.mark.parametrize("part_count", [1, 2])
def test_a_slow_chat_holds_only_its_own_replies_before_a_step_that_reads_ids(part_count):
    app, ids = fl.App("chats", partitions=1, wait="1s"), []
    messages = app.topic("messages", key=str, value=int)

    @app.stream(messages)
    def parts(message: int) -> Iterator[int]:
        yield from range(part_count)

    @app.stream(parts if part_count > 1 else messages)
    async def chat(part: int, count: fl.State[int]) -> int:
        await asyncio.sleep(0)
        return part

    @app.stream(chat, to="replies")
    def send(reply: int, ctx: fl.Ctx) -> int:
        ids.append(ctx.id)
        return reply

    with closing(WorkerSimulation(app, 0, faults=Faults(slows_workers=False))) as simulation:
        simulation.start_workers(1)
        durations_s = iter([20.0])
        simulation._slots[0].worker.machine.call_s = lambda: next(durations_s, 0.1)
        simulation.wait_for_group()
        for user in USERS:
            simulation.write(
                "messages", (user, b"0", simulation.cluster.clock.now_ms(), None, None)
            )
        simulation.run_for(2)
        assert {reply.key() for reply in simulation.cluster.read("replies")} == {b"bob", b"cy"}
        simulation.settle()
    assert len(set(ids)) == len(ids) == len(USERS) * part_count
