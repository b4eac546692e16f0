"""After a switch or a rollback, a replay does what is still missing, and nothing twice."""

from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.streams.errors import StateError
from tests.streams.simulation.till import Till

pytestmark = pytest.mark.thorough

SCOPES = pytest.mark.parametrize("tables", [[], ["spent"]], ids=["all", "one table"])


@SCOPES
def test_a_replay_counts_only_where_the_rebuild_has_not(tables):
    with Till() as till:
        till.failing[1], till.failing[2] = {1, 2}, {2}
        till.sell(1, 2, 3)
        till.switch(2, tables=tables)
        assert till.rows("spent") == {b"c0": 6, b"c1": 2}
        till.failing[2] = {1}  # Its next letter must know what has been counted.
        till.replay()
        till.switch(3, tables=tables)
        assert till.replay() == ["replayed"]
        till.check(3)


@SCOPES
def test_a_rollback_accounts_for_the_letters_of_both_versions(tables):
    with Till() as till:
        till.failing[1], till.failing[2] = {1, 2, 5, 6}, {2, 4, 5}
        till.sell(1, 2, 3)
        till.switch(2, tables=tables)
        till.replay()
        till.sell(4, 5, 6)
        with pytest.raises(StateError, match="2 in checked"):  # Version 1 lacks 1 and 6.
            till.switch(1, kind="rollback")
        till.switch(1, kind="rollback", accepts_failures=True)
        till.failing[1].clear()
        assert till.replay() == ["replayed"] * 5
        till.check(1)


@pytest.mark.parametrize("has_gap", [False, True])
def test_a_replay_after_a_rollback_does_not_vouch_for_a_table_that_was_left_out(has_gap):
    is_present = True

    def more(app, orders):
        def picky(count: int, cents: int) -> int:
            assert (app.version, cents) != (2, 4)
            return count + 1

        if is_present:
            app.table(orders)(picky).to("picky", backfill=True)

    def restart():
        till.simulation.stop_workers()
        till.simulation.add_version(till.version(1))
        till.simulation.start_workers(1)

    with Till(more=more) as till:
        till.sell(1)
        is_present = not has_gap
        restart()
        till.sell(4)
        is_present = True
        restart()
        till.sell(7)
        till.switch(2, accepts_failures=True)
        till.switch(1, kind="rollback")
        assert till.replay() == ["refused" if has_gap else "replayed"]
        if has_gap:
            till.switch(3, tables=["spent"])
            assert till.replay() == ["refused"]
            till.failing[4] = set()
            till.switch(4, tables=["picky"])
            assert till.replay() == ["replayed"]
        assert till.rows("picky") == {b"c1": 3}


@dataclass
class Move:
    cents: int


@dataclass
class Moved:
    cents: int


def bank(app, orders, *, has_state=True, name="manager"):
    """Each order is a transfer to the shop. The manager of version 1 fails on that of 2 cents."""
    accounts = app.aggregate("accounts", state=int)

    @accounts.command
    def move(total: int, command: Move) -> Moved:
        return Moved(command.cents)

    @accounts.event
    def moved(total: int, event: Moved) -> int:
        return total + event.cents

    @app.stream(orders)
    def pay(cents: int, ctx: fl.Ctx) -> None:
        ctx.execute(accounts, ctx.key, Move(-cents))

    def plain(event: Moved, ctx: fl.Ctx) -> None:
        assert (app.version, event.cents) != (1, -2)
        if event.cents < 0:
            ctx.execute(accounts, "shop", Move(-event.cents))

    def once(event: Moved, ctx: fl.Ctx, last: fl.State[int]) -> None:
        if last.value != event.cents:
            plain(event, ctx)
            last.value = event.cents

    @app.table(accounts.events)
    def balances(total: int, event: Moved) -> int:
        return total + event.cents

    balances.to("balances")
    app.stream(accounts.events, name=name)(once if has_state else plain)


@pytest.mark.parametrize(
    ("has_state", "tables"), [(False, []), (True, []), (True, ["balances"]), (True, ["spent"])]
)
def test_a_failed_transfer_is_completed_once_after_a_rebuild(has_state, tables):
    with Till(more=lambda app, orders: bank(app, orders, has_state=has_state)) as till:
        till.sell(1, 2)
        till.switch(2, tables=tables)
        assert till.replay() == ["replayed"]
        assert till.rows("balances") == {b"c1": -1, b"c2": -2, b"shop": 3}
        senders = {
            name for one in till.admin.positions("till.v2").values() for name in one.command_senders
        }
        assert senders == {"pay"}, "a reset must still be refused"


def test_a_transfer_that_fails_during_the_build_blocks_the_switch():
    with Till(more=bank) as till:
        till.sell(1)
        till.switch(2, holds=True)
        till.sell(2)
        with pytest.raises(StateError, match="manager has a dead letter"):
            till.switch(2, kind="promote")
        till.switch(2)
        till.replay()
        assert till.rows("balances")[b"shop"] == 3


def test_a_step_whose_letters_owe_commands_cannot_be_renamed():
    with Till(more=lambda app, orders: bank(app, orders, name=f"manager{app.version}")) as till:
        till.sell(2)
        with pytest.raises(StateError, match="manager1 failed on events that may lead to commands"):
            till.switch(2)


def test_the_letter_of_a_table_beside_a_backfilled_one_does_not_block_the_rebuild():
    added, failing = [], {1}

    def more(app, orders):
        @app.table(orders)
        def picky(count: int, cents: int) -> int:
            assert cents not in failing
            return count + 1

        picky.to("picky")
        for name in added:
            orders.count(name=name, backfill=True).to(name)

    with Till(more=more) as till:
        till.sell(1)
        added.append("later")
        till.simulation.stop_workers()
        till.simulation.add_version(till.version(1))
        till.simulation.start_workers(1)
        till.sell(4)
        till.switch(2, tables=["spent"])
        failing.clear()
        assert till.replay() == ["replayed"]
        assert till.rows("picky") == till.rows("later") == {b"c1": 2}
        till.check(2)


def test_a_letter_whose_record_was_backfilled_into_a_kept_table_blocks_the_rebuild():
    added = []

    def more(app, orders):
        for name in added:
            orders.count(name=name, backfill=True)

    with Till(more=more) as till:
        till.failing[1] = {1}
        till.sell(1)
        added.append("later")
        till.simulation.stop_workers()
        till.simulation.add_version(till.version(1))
        till.simulation.start_workers(1)
        till.sell(2)
        with pytest.raises(StateError, match="a backfill has read the record"):
            till.switch(2, tables=["spent"])
        till.switch(2)
        till.replay()
        till.check(2)
