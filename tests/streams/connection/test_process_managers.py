"""Steps that send commands."""

import asyncio
import signal
import threading
from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.client.records import OutgoingRecord
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.connection.connection import Connection
from flowlog.streams.control.planning.rebuild_plan import _refuse_wall_timers
from flowlog.streams.errors import ProcessingError, StateError, TopologyError
from flowlog.streams.partitioner import partition_of
from flowlog.streams.topology.identity.definition import define


@dataclass
class Hold:
    is_held: bool


@dataclass
class Held:
    is_held: bool


@pytest.fixture
def seats(app):
    seats = app.aggregate("seats", state=bool)

    @seats.command
    def hold(seat: bool, command: Hold) -> Held:
        return Held(command.is_held)

    @seats.event
    def held(seat: bool, event: Held) -> bool:
        return event.is_held

    return seats


@pytest.fixture
def expiry(app, seats):
    @app.stream(seats.events)
    def expiry(event: Held, ctx: fl.Ctx, state: fl.State[int]) -> None:
        if event.is_held:
            ctx.timer("release", after="3s")

    @expiry.on_timer("release", wall_clock=True)
    def release(ctx: fl.Ctx, state: fl.State[int]) -> None:
        ctx.execute(seats, ctx.key, Hold(False))


def test_a_command_of_a_wall_clock_timer_has_the_time_at_which_it_was_due(app, seats, expiry):
    with app.test() as t, app.connect() as client:
        client.execute(seats, "a", Hold(True))
        t.advance("5s")
        first, second = client.history(seats, "a")

    assert second.timestamp - first.timestamp == 3_000


@pytest.mark.thorough
def test_check_passes_a_process_manager(app, seats, expiry):
    def inputs(t):
        for key in "abcd":
            t.send(seats.commands, Hold(True), key=key)
        t.advance("5s")

    fl.testing.check(app, inputs)


def test_a_step_cannot_write_commands_with_to(app, seats):
    """Its result would keep the id of the event's command, and count as a retry of that."""

    @app.stream(seats.events, to=seats.commands)
    def release(event: Held) -> Hold | None:
        return Hold(False) if event.is_held else None

    with pytest.raises(TopologyError, match=r"(?s)release writes .*ctx\.execute"):
        app.topology()


def test_a_step_cannot_write_commands_with_send(app, seats):
    """A reset would not know of them, and send them again."""

    @app.stream(app.topic("payments", value=str))
    def pay(payment: str, ctx: fl.Ctx) -> None:
        ctx.send(seats.commands, Hold(True), key="a")

    with app.test() as t, pytest.raises(ProcessingError, match=r"ctx\.execute"):
        t.send("payments", "p1")


def test_a_rebuild_refuses_the_live_versions_wall_clock_timers_before_it_starts(app, expiry):
    with pytest.raises(StateError, match="in version 1, expiry has wall-clock timers"):
        _refuse_wall_timers(define(app.topology(), {}), 1, ())


def test_a_step_sends_an_id_and_a_version_through_a_broker(app, seats, flowlog_broker, tmp_path):
    payments = app.topic(f"{app.name}-payments", value=str)

    @app.stream(payments)
    def pay(payment: str, ctx: fl.Ctx) -> None:
        ctx.execute(seats, "a", Hold(True), id=payment, expected_version=0)

    with app.running(flowlog_broker.bootstrap, state_dir=str(tmp_path), http=None) as client:
        client.send(payments, "p1")
        client.caught_up()
        assert [entry.event for entry in client.history(seats, "a")] == [Held(True)]


@pytest.mark.thorough
def test_caught_up_waits_for_a_command_that_is_copied_to_its_key(
    app, seats, flowlog_broker, tmp_path
):
    elsewhere = 1 - partition_of(b"a", 2)
    command = OutgoingRecord(b"a", b'{"type":"Hold","is_held":true}', partition=elsewhere)
    with app.running(flowlog_broker.bootstrap, state_dir=str(tmp_path), http=None) as client:
        for count in 1, 2, 3:
            app._connection().send(seats.commands.name, command).result(60)
            client.caught_up()
            assert len(list(client.history(seats, "a"))) == count


def test_a_lifespan_whose_worker_fails_ends_its_server(app, flowlog_broker, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("FLOWLOG_BOOTSTRAP", flowlog_broker.bootstrap)
    numbers, signals = app.topic(f"{app.name}-numbers", value=int), []

    @app.stream(numbers)
    def fail(number: int) -> None:
        raise ValueError("no such number")

    async def serve():
        async with app.lifespan():
            await numbers.send(1)
            await asyncio.Event().wait()

    before = signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    try:
        with pytest.raises(ProcessingError):
            asyncio.run(asyncio.wait_for(serve(), 60))
    finally:
        signal.signal(signal.SIGTERM, before)

    assert signals == [signal.SIGTERM]


def test_a_traceback_shows_the_hint(app, seats):
    with app.test(), app.connect() as client, pytest.raises(ConfigError, match="\nhint: 0 for"):
        client.get(seats, "a", version=-1)


def test_a_client_reads_its_own_cluster(app, seats, flowlog_broker):
    counts = seats.events.count(name="counts")
    with app.connect(flowlog_broker.bootstrap) as client, app.test() as t:
        t.execute(seats, "a", Hold(True))
        assert client.get(seats, "a", at=t.now_ms) is False
        with pytest.raises(FlowlogError):
            client.get(counts, "a", wait=0)


def test_execute_waits_for_the_start_of_an_earlier_feed(app, seats):
    pinned = threading.Event()

    async def program():
        connection = app._connection()
        await seats.execute("a", Hold(True))
        Connection.begin_feed(connection, pinned.wait)
        try:
            with pytest.raises(fl.OutcomeUnknown):
                await seats.execute("a", Hold(False), timeout="50ms")
        finally:
            pinned.set()
        assert (await seats.execute("a", Hold(False))).version == 2

    with app.test():
        asyncio.run(program())


def test_execute_says_why_the_connection_has_ended_before_its_outcome(app, seats):
    async def program():
        await seats.execute("a", Hold(True))
        t.crash()
        waiting = asyncio.create_task(seats.execute("a", Hold(False)))
        await asyncio.sleep(0)  # It has sent the command.
        app._connection().close()
        await waiting

    with app.test() as t, pytest.raises(fl.OutcomeUnknown, match="has closed its connection"):
        asyncio.run(program())


def test_a_step_cannot_wait_for_an_outcome(app, seats, flowlog_broker, tmp_path):
    """The aggregate's task would wait for the step, and the step for that task."""

    @app.stream(seats.events)
    async def release(event: Held) -> None:
        if event.is_held:
            await seats.execute("a", Hold(False), timeout="5s")

    async def program():
        async with app.running(flowlog_broker.bootstrap, state_dir=str(tmp_path), http=None):
            await seats.commands.send(Hold(True), key="a")
            await asyncio.Event().wait()

    with pytest.raises(ProcessingError, match=r"a step cannot call seats\.execute"):
        asyncio.run(asyncio.wait_for(program(), 60))


@dataclass
class Pass:
    chain: str
    left: int


@dataclass
class Passed:
    chain: str
    left: int


def declare_relay(app):
    """Each command leads to `left` more. Returns the aggregate, and the count of each chain's events."""
    relay = app.aggregate("relay", state=int)

    @relay.command
    def decide(count: int, command: Pass) -> Passed:
        return Passed(command.chain, command.left)

    @relay.event
    def apply(count: int, event: Passed) -> int:
        return count + 1

    @app.stream(relay.events)
    def pass_on(event: Passed, ctx: fl.Ctx) -> None:
        if event.left:
            ctx.execute(relay, f"runner-{event.left}", Pass(event.chain, event.left - 1))

    @app.table(relay.events, by=lambda event: event.chain, key=str)
    def lengths(length: int, event: Passed) -> int:
        return length + 1

    return relay, lengths


@pytest.mark.thorough
@pytest.mark.parametrize("traffic", ["execute", "commands", "input"])
def test_a_caller_reads_its_own_write_under_steady_traffic(app, flowlog_broker, tmp_path, traffic):
    relay, lengths = declare_relay(app)
    starts = app.topic(f"{app.name}-starts", value=Pass)

    @app.stream(starts)
    def start(command: Pass, ctx: fl.Ctx) -> None:
        ctx.execute(relay, "first", command)

    write = {
        "execute": lambda command: relay.execute("first", command),
        "commands": lambda command: relay.commands.send(command, key="first"),
        "input": starts.send,
    }[traffic]

    async def keep_writing():
        while True:
            await write(Pass("others", 5))
            await asyncio.sleep(0.02)  # The rate of the traffic.

    async def program():
        async with app.running(flowlog_broker.bootstrap, state_dir=str(tmp_path), http=None):
            await relay.execute("first", Pass("ready", 0), timeout="2m")
            others = asyncio.create_task(keep_writing())
            await write(Pass("own", 150))
            await app.caught_up(timeout="2m")
            assert await lengths.get("own") == 151
            assert others.cancel()

    asyncio.run(program())
