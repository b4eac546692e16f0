"""The current states of an event-sourced aggregate are a table."""

from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.errors import FlowlogError
from tests.views.shop import Customer, rows


@dataclass
class Account:
    balance: int = 0


@dataclass
class Change:
    amount: int


@dataclass
class Changed:
    amount: int


BY_COUNTRY = """select c.country, sum(a.balance) as total
    from accounts a join customers c on a._key = c._key group by all"""
TOTAL = "select count(*) as n, sum(balance) as total from accounts"


def bank(*, version=1, factor=1, **options):
    app = fl.App("bank", version=version)
    accounts = app.aggregate("accounts", state=Account, **options)

    @accounts.command
    def change(account: Account, command: Change) -> Changed:
        if account.balance + command.amount < 0:
            raise fl.Reject("insufficient funds")
        return Changed(command.amount)

    @accounts.event
    def changed(account: Account, event: Changed) -> Account:
        account.balance += factor * event.amount
        return account

    return app, accounts


def fill(t, accounts):
    for key, amount in ("ada", 100), ("bob", 5), ("ada", -30):
        t.execute(accounts, key, Change(amount))
    with pytest.raises(fl.Reject):
        t.execute(accounts, "cy", Change(-1))


def test_views_steps_and_sinks_share_one_table_of_the_states():
    app, accounts = bank()
    app.table("customers", value=Customer)
    by_country, total = app.view("by_country", BY_COUNTRY), app.view("total", TOTAL)
    accounts.states.to("balances")

    @app.stream(accounts.states, to="rich")
    def rich(account: Account) -> int | None:
        return account.balance if account.balance > 50 else None

    with app.test(partitions=2) as t:
        for name in "ada", "bob":
            t.send("customers", Customer("uk"), key=name)
        fill(t, accounts)
        t.crash()
        t.restart(wipe_state=True)
        t.execute(accounts, "bob", Change(1))
        states = {key: t.state(accounts, key) for key in ("ada", "bob")}
        assert states == {"ada": Account(70), "bob": Account(6)}
        assert dict(t.table(accounts.states).items()) == states
        assert {one.key: one.value for one in t.read("balances")} == states
        assert [one.value for one in t.read("rich")] == [100, 70]
        assert (rows(by_country), rows(total)) == ([("uk", 76)], [(2, 76)])


@pytest.mark.parametrize(
    "sql", [TOTAL, "select 2 as n, balance + 5 as b from accounts where balance > 9"]
)
@pytest.mark.parametrize("backfill", [False, True])
def test_a_view_is_added_to_an_aggregate_that_has_run_and_is_rebuilt_with_it(sql, backfill):
    def made(**options):
        app, accounts = bank(**options)
        return app, accounts, app.view("report", sql, backfill=backfill)

    app, accounts = bank()
    with app.test(partitions=2) as t:
        fill(t, accounts)
        app, accounts, view = made()
        t.deploy(app)
        assert rows(view) == [(2, 75)]
        t.execute(accounts, "ada", Change(1))
        assert rows(view) == [(2, 76)]
        app, _, view = made(version=2, factor=-1)
        t.deploy(app, tables=["accounts"])
        assert rows(view) == ([(2, -76)] if sql == TOTAL else [])


def test_an_erased_key_leaves_the_view():
    app, accounts = bank(erasable=True)
    total = app.view("total", TOTAL)
    with app.test() as t:
        fill(t, accounts)
        t.forget("ada")
        assert rows(total) == [(1, 5)]
        t.execute(accounts, "ada", Change(2))
        assert rows(total) == [(2, 7)]


def test_a_refused_view_adds_no_table():
    app, _ = bank()
    app.topic("payments", value=Change)
    with pytest.raises(FlowlogError, match="forever"):
        app.view("report", "select a.balance from accounts a join payments p on a._key = p._key")
    assert "accounts-states" not in [node.name for _, node in app.topology().stores()]


def test_a_step_joins_the_states_as_the_hint_says():
    def made(table_of):
        app, accounts = bank()

        @app.join(app.topic("payments", value=Change), table_of(app, accounts), to="left")
        def left(payment: Change, account: Account) -> int:
            return account.balance - payment.amount

        return app, accounts

    def copied(app, accounts):
        @app.stream(accounts.states)
        def changes(account: Account) -> Account:
            return account

        return changes.repartition(name="moved").to_table(name="balances")

    with pytest.raises(FlowlogError) as refused:
        made(lambda _, accounts: accounts.states)[0].topology()
    assert "pass accounts.states through a step" in refused.value.hint
    app, accounts = made(copied)
    with app.test() as t:
        fill(t, accounts)
        t.send("payments", Change(1), key="ada")
        assert [one.value for one in t.read("left")] == [69]


def test_a_second_view_needs_a_backfill_as_for_any_table():
    def made(**options):
        app, accounts = bank()
        app.view("first", TOTAL)
        return app, accounts, options and app.view("second", TOTAL, **options)

    app, accounts, _ = made()
    with app.test(partitions=2) as t:
        fill(t, accounts)
        with pytest.raises(FlowlogError, match="second is new"):
            t.deploy(made(backfill=False)[0])
        app, _, second = made(backfill=True)
        t.deploy(app)
        assert rows(second) == [(2, 75)]
