"""Deploys, rebuilds, resets and erasures of the steps behind an aggregate lose no event and no call."""

import json
from contextlib import closing
from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.client.errors import ClientError
from flowlog.streams.control.commands.forget.forget import survey_forget
from flowlog.streams.control.commands.forget.forget_plan import plan_forget
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.streams.control.startup.outboxes import placed_with_outboxes
from flowlog.streams.errors import StateError
from flowlog.testing.workers import Faults, WorkerSimulation
from tests.streams.simulation import commands

pytestmark = pytest.mark.thorough

OUTBOX = "shop-sums-call-flowlog-outbox-repartition"


@dataclass
class Add:
    amount: int = 0


def declare(version=1, name="sums"):
    app = fl.App("shop", partitions=1, version=version, wait="1s")
    sums = app.aggregate(name, state=Add, erasable=True)

    @sums.command
    def add(state: Add, command: Add) -> Add:
        return command

    @sums.event
    def added(state: Add, event: Add) -> Add:
        return Add(state.amount + event.amount)

    return app, sums


class Shop(WorkerSimulation):
    def __init__(self, app):
        super().__init__(app, 0, faults=Faults(slows_workers=False))
        self.start_workers(1)
        self.add(1)
        self.settle()

    def add(self, amount):
        value = json.dumps({"type": "Add", "amount": amount}).encode()
        self.write("shop-sums-commands", (b"ada", value, self.cluster.clock.now_ms(), None, None))

    def leave_unread(self, topic, amount):
        self.sessions()[0].context.input.pause([(topic, 0)])
        self.add(amount)
        self.run_for(1)

    def stop(self):
        self.stop_workers()
        self.run_for(15)

    def restart(self, app):
        self.stop()
        self.deploy(app)
        self.start_workers(1)
        self.settle()

    def run(self, command):
        return self.finish(self.command(command))

    def total(self, app="shop"):
        rows = self.cluster.read(f"{app}-total-changelog")
        return int([row.value() for row in rows if row.key() == b"ada"][-1])


def total(before: int, amount: int) -> int:
    return before + amount


def amount_of(event: Add) -> int:
    return event.amount


def branches(calls, *, shares_function, has_counter=False, has_backfill=False):
    """The code of `total` is always the same. It runs behind the outbox if the call shares its function."""
    app, sums = declare()
    amounts = app.stream(sums.events, name="amounts")(amount_of)
    app.table(amounts)(total)

    @app.stream(amounts if shares_function else app.stream(sums.events, name="own")(amount_of))
    async def call(amount: int, count: fl.State[int]) -> int:
        count.value = (count.value or 0) + 1
        calls.append((count.value, amount))
        return amount

    if has_counter:
        call.count(name="counter")
    if has_backfill:
        amounts.group_by(lambda amount: "all", name="all").count(name="everyone", backfill=True)
    return app


@pytest.mark.parametrize("is_shared", [True, False], ids=["leaves", "joins"])
def test_a_table_leaves_or_joins_the_branch_of_an_outbox_once_that_is_read(is_shared, caplog):
    calls = []
    old, new = (branches(calls, shares_function=shares) for shares in (is_shared, not is_shared))
    with closing(Shop(old)) as shop:
        shop.leave_unread(OUTBOX, 10)
        with pytest.raises(StateError, match=f"events wait in {OUTBOX}, and this code moves total"):
            shop.restart(new)
    calls.clear()
    with closing(Shop(old)) as shop:
        shop.leave_unread(OUTBOX, 10)
        shop.restart(old)
        shop.restart(new)
        shop.add(100)
        shop.settle()
        assert shop.total() == 111
    assert calls == [(1, 1), (2, 10), (3, 100)]
    assert "without this table" not in caplog.text


def test_a_worker_whose_code_moves_a_table_waits_for_the_others_to_stop():
    with closing(Shop(branches([], shares_function=True))) as shop:
        with pytest.raises(ClientError, match="moves total to other tasks") as caught:
            placed_with_outboxes(shop.admin, branches([], shares_function=False).topology())
        assert caught.value.retriable


def test_several_workers_run_a_step_whose_earlier_aggregate_is_gone():
    def code(name):
        app, aggregate = declare(name=name)

        @app.stream(aggregate.events)
        async def call(event: Add) -> None:
            pass

        return app

    with closing(Shop(code("sums"))) as shop:
        shop.stop()
        for name in [*shop.cluster.topics]:
            if name.endswith("-changelog"):
                shop.admin.delete_topic(name)
        shop.restart(code("others"))
        assert placed_with_outboxes(shop.admin, code("others").topology()).outboxes


def test_a_new_table_is_added_to_the_branch_while_events_wait():
    calls = []
    with closing(Shop(branches(calls, shares_function=True))) as shop:
        shop.leave_unread(OUTBOX, 10)
        shop.restart(branches(calls, shares_function=True, has_counter=True))
        assert (shop.total(), calls) == (11, [(1, 1), (2, 10)])


def test_a_table_behind_a_new_key_is_backfilled_beside_an_async_step():
    calls = []
    with closing(Shop(branches(calls, shares_function=True))) as shop:
        shop.restart(branches(calls, shares_function=True, has_backfill=True))
        shop.add(10)
        shop.run_for(20)
        rows = shop.cluster.read("shop-everyone-changelog")
        assert [row.value() for row in rows if row.key() == b"all"][-1] == b"2"
    assert calls == [(1, 1), (2, 10)]


def is_new(ctx: fl.Ctx) -> bool:
    return not ctx.is_replaying


@pytest.mark.parametrize("is_async", [True, False])
def test_the_call_of_an_open_dead_letter_is_made_after_a_rebuild(is_async):
    calls = []

    def code(version):
        def charge(event: Add, ctx: fl.Ctx) -> int:
            if is_new(ctx):
                assert version > 1, "the card is declined"
                calls.append(event.amount)
            return event.amount

        async def charge_later(event: Add, ctx: fl.Ctx) -> int:
            return charge(event, ctx)

        app, sums = declare(version)
        step = app.stream(sums.events, name="call", on_error=fl.dlq())
        app.table(step(charge_later if is_async else charge))(total)
        return app

    with closing(Shop(code(1))) as shop:
        shop.run(commands.rebuild(shop, code(2)))
        shop.start_workers(1)
        shop.settle()
        letters = AppLetters(shop.admin, "shop", None)
        letters.ask([letter for letter in letters.read() if not letter.is_settled], "waiting")
        shop.run_for(10)
        assert (calls, shop.total("shop.v2")) == ([1], 1)


@pytest.mark.parametrize("headers", [None, [("tenant", b"1")]])
@pytest.mark.parametrize("kind", ["check", "command", "neither"])
def test_a_reset_is_refused_while_it_would_leave_out_what_an_unread_event_causes(kind, headers):
    app, sums = declare()

    @app.stream(sums.events)
    def pooled(event: Add, ctx: fl.Ctx) -> fl.Rec[str, Add]:
        return fl.rec(event, key="all", headers=headers) if headers else fl.rec(event, key="all")

    def check(event: Add, state: fl.State[bool], ctx: fl.Ctx) -> None:
        state.value = is_new(ctx)

    def command(event: Add, state: fl.State[bool], ctx: fl.Ctx) -> None:
        if event.amount:
            ctx.execute(sums, "bob", Add(0))

    def neither(event: Add, state: fl.State[bool], ctx: fl.Ctx) -> None:
        state.value = bool(ctx.key)

    app.stream(pooled)({"check": check, "command": command, "neither": neither}[kind])
    with closing(Shop(app)) as shop:
        shop.leave_unread("shop-pooled-repartition", 10)
        shop.stop()
        if kind != "neither":
            with pytest.raises(StateError, match="events wait in shop-pooled-repartition"):
                shop.run(commands.reset(app))
            shop.restart(app)
            shop.stop()
        shop.run(commands.reset(app))
        shop.restart(app)
        assert len(shop.cluster.read("shop-sums-events")) == (4 if kind == "command" else 2)


@pytest.mark.parametrize(("table", "is_skipped"), [("call", True), ("total", False)])
def test_an_erasure_of_a_steps_state_alone_reports_the_calls_that_it_prevents(table, is_skipped):
    topology = (app := branches([], shares_function=True)).topology()
    with closing(Shop(app)) as shop:
        shop.leave_unread(OUTBOX, 10)
        plan = plan_forget(topology, "ada", lambda node: b"ada", [table])
        lines = survey_forget(shop.admin, topology, plan).steps
        assert [line.name for line in lines if line.kind == "calls"] == ["call"] * is_skipped


@pytest.mark.parametrize("is_async", [True, False])
@pytest.mark.parametrize("key", ["ada", "bob"])
def test_an_erasure_drops_the_dead_letter_of_an_event_that_has_another_key_by_then(key, is_async):
    app, sums = declare()

    @app.stream(sums.events)
    def pooled(event: Add) -> fl.Rec[str, Add]:
        return fl.rec(event, key="all")

    def mail(event: Add) -> None:
        raise ValueError("no address")

    async def mail_later(event: Add) -> None:
        mail(event)

    app.stream(pooled, on_error=fl.dlq())(mail_later if is_async else mail)
    with closing(Shop(app)) as shop:
        assert len(AppLetters(shop.admin, "shop", None).read()) == 1
        shop.run(commands.forget(app, key, ["sums"]))
        states = [letter.state for letter in AppLetters(shop.admin, "shop", None).read()]
        assert states == ([] if key == "ada" else ["open"])


def test_the_letter_of_a_renamed_step_is_replayed_once_the_step_has_its_name_again():
    calls = []

    def code(name, *, fails=False):
        app, sums = declare()

        @app.stream(sums.events, name=name, on_error=fl.dlq())
        async def call(event: Add) -> None:
            assert not fails
            calls.append(event.amount)

        return app

    def replay():
        letters = AppLetters(shop.admin, "shop", None)
        letters.ask(letters.read(), "waiting")
        shop.run_for(10)
        [letter] = letters.read()
        return letter

    with closing(Shop(code("call", fails=True))) as shop:
        shop.restart(code("renamed"))
        assert "give the step that name again" in replay().note
        shop.restart(code("call"))
        assert (replay().state, calls) == ("replayed", [1])
