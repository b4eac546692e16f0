import asyncio
import json
from collections.abc import Iterator
from dataclasses import dataclass, field

import msgspec
import pydantic
import pytest

import flowlog as fl
from examples.event_bank import app as bank
from examples.event_bank.app import Account, Deposit, Deposited, Transfer, Withdraw, accounts
from flowlog.errors import ConfigError
from flowlog.streams.errors import ProcessingError, StateError, TopologyError

COMMANDS, EVENTS, OUTCOMES = (f"bank-accounts-{one}" for one in ("commands", "events", "outcomes"))


@pytest.fixture
def t():
    with bank.app.test(partitions=4) as driver:
        yield driver


def test_a_command_gives_its_events_the_version_and_the_state(t):
    t.execute(accounts, "a", Deposit(5))
    outcome = t.execute(accounts, "a", Deposit(7))
    assert outcome == fl.Outcome([Deposited(7)], 2, Account(12))
    assert (t.state(accounts, "a"), t.state(accounts, "nobody")) == (Account(12), Account())
    assert t.table(bank.turnover).get("a") == 12


def test_events_are_tagged_json_with_their_version_and_id(t):
    t.execute(accounts, "a", Deposit(5), id="first")
    [record] = t.read_raw(EVENTS)
    assert (record.key, json.loads(record.value)) == (b"a", {"type": "Deposited", "amount": 5})
    assert dict(record.headers).items() >= {
        ("flowlog.version", b"1"),
        ("flowlog.command-id", b"first"),
    }


def test_a_rejection_changes_nothing(t):
    with pytest.raises(fl.Reject, match="insufficient funds"):
        t.execute(accounts, "a", Withdraw(1))
    assert t.history(accounts, "a") == []


def test_the_same_id_gives_the_first_outcome_and_decides_nothing_twice(t):
    with pytest.raises(fl.Reject):
        t.execute(accounts, "a", Withdraw(1), id="early")
    first = t.execute(accounts, "a", Deposit(5), id="x")
    t.execute(accounts, "a", Deposit(1))
    t.crash()
    t.restart(wipe_state=True)
    again = t.execute(accounts, "a", Deposit(5), id="x")
    assert again == fl.Outcome(first.events, 1, Account(5), is_repeated=True)
    with pytest.raises(fl.Reject):
        t.execute(accounts, "a", Withdraw(1), id="early")
    assert t.execute(accounts, "b", Deposit(2), id="x").state == Account(2), "ids belong to a key"
    assert t.state(accounts, "a") == Account(6)


def test_ids_are_forgotten_after_their_time(t):
    t.execute(accounts, "a", Deposit(5), id="old")
    t.advance("6d")
    t.execute(accounts, "a", Deposit(1), id="young")
    assert t.execute(accounts, "a", Deposit(5), id="old").is_repeated
    t.advance("2d")
    t.execute(accounts, "a", Deposit(1))
    assert t.execute(accounts, "a", Deposit(1), id="young").is_repeated
    assert not t.execute(accounts, "a", Deposit(5), id="old").is_repeated


def test_an_expected_version_refuses_a_command_that_comes_second(t):
    t.execute(accounts, "a", Deposit(5), expected_version=0)
    with pytest.raises(fl.VersionConflict) as conflict:
        t.execute(accounts, "a", Deposit(5), expected_version=0)
    assert (conflict.value.version, t.state(accounts, "a")) == (1, Account(5))


def test_a_transfer_is_two_commands(t):
    t.execute(accounts, "a", Deposit(10))
    t.execute(accounts, "a", Transfer("b", 4))
    assert [t.state(accounts, key).balance for key in "ab"] == [6, 4]


def test_earlier_states_and_the_history(t):
    start_ms = t.now_ms
    for amount in 1, 2, 4:
        t.execute(accounts, "a", Deposit(amount), id=f"d{amount}")
        t.execute(accounts, "other", Deposit(100))
        t.advance("1h")
    assert [t.state(accounts, "a", version=n).balance for n in range(4)] == [0, 1, 3, 7]
    assert t.state(accounts, "a", at=start_ms + 3_600_000) == Account(3)
    assert t.history(accounts, "a")[1] == fl.HistoryEntry(
        2, start_ms + 3_600_000, Deposited(2), "d2"
    )
    with pytest.raises(ConfigError, match="has version 3"):
        t.state(accounts, "a", version=4)


def test_the_async_calls_work_in_a_test(t):
    async def use():
        outcome = await accounts.execute("a", Deposit(3))
        return (
            outcome.state,
            await accounts.get("a"),
            [e.event async for e in accounts.history("a")],
        )

    assert asyncio.run(use()) == (Account(3), Account(3), [Deposited(3)])


@pytest.mark.parametrize(
    ("call", "error", "said"),
    [
        (("a", Deposited(1)), fl.CommandError, "no function of accounts takes the command"),
        (("a", Deposit("5")), fl.CommandError, "amount"),
        ((7, Deposit(5)), ConfigError, "not a key"),
        ((None, Deposit(5)), ConfigError, "not a key"),
    ],
)
def test_a_wrong_call_sends_nothing(t, call, error, said):
    with pytest.raises(error, match=said):
        t.execute(accounts, *call)
    assert t.read_raw(COMMANDS) == []


@pytest.mark.parametrize(
    ("value", "status"),
    [
        (b'{"amount": 5, "type": "Deposit"}', "accepted"),
        (b' { "type" : "Deposit" , "amount": 5}', "accepted"),
        (b'{"type": "Steal"}', "invalid"),
        (b'{"type": "Deposit", "amount": "five"}', "invalid"),
        (b'{"amount": 5}', "invalid"),
        (b"\xff", "invalid"),
    ],
)
def test_any_client_can_send_commands_and_bad_ones_stop_nothing(t, value, status):
    t.send_raw(COMMANDS, value, key=b"a")
    [outcome] = t.read_raw(OUTCOMES)
    assert json.loads(outcome.value)["status"] == status
    assert t.execute(accounts, "a", Deposit(1)).state.balance == (6 if status == "accepted" else 1)


def test_an_id_of_another_client_need_not_be_text(t):
    t.send(accounts.commands, Deposit(1), key="a", headers=[("flowlog.command-id", b"x\xff")])
    assert [entry.id for entry in t.history(accounts, "a")] == [r"x\xff"]


def test_a_command_in_another_partition_reaches_its_key(t):
    for partition in range(4):
        t.send(accounts.commands, Deposit(1), key="a", partition=partition)
    assert [entry.version for entry in t.history(accounts, "a")] == [1, 2, 3, 4]


def test_a_foreign_record_among_the_events_stops_the_app(t):
    with pytest.raises(StateError, match="version 1 of key") as failure:
        t.send_raw(EVENTS, b'{"type":"Deposited","amount":1}', key=b"a")
    assert failure.value.code == "EVENTS_BROKEN"


def test_events_that_it_has_not_seen_are_replayed_without_the_process_manager(t):
    for version, event in enumerate([b'"Deposited"', b'"Sent","to":"b"'], 1):
        headers = [("flowlog.version", b"%d" % version)]
        t.send_raw(EVENTS, b'{"type":%s,"amount":3}' % event, key=b"a", headers=headers)
    assert (t.table(bank.turnover).get("a"), t.read_raw(COMMANDS)) == (6, [])
    assert t.execute(accounts, "a", Deposit(1)) == fl.Outcome([Deposited(1)], 3, Account(1))


@pytest.mark.thorough
def test_the_bank_gives_the_same_results_through_faults():
    inputs = [(accounts.commands, Deposit(100), f"k{n % 5}") for n in range(10)]
    fl.testing.check(bank.app, lambda t: [t.send(a, b, key=c) for a, b, c in inputs], runs=10)


# Other kinds of classes and functions


@dataclass
class Cart:
    items: list[str] = field(default_factory=list)


class Add(pydantic.BaseModel, extra="forbid"):
    items: list[str]


class Added(msgspec.Struct, tag="added", forbid_unknown_fields=True):
    item: str


@dataclass
class Put:
    name: str


def carts_of(app):
    carts = app.aggregate("carts", state=Cart, key=int)

    @carts.command
    def add(cart: Cart, command: Add) -> Iterator[Added]:
        cart.items.clear()
        for item in command.items:
            if item == "bug":
                raise KeyError(item)
            yield Added(item)

    @carts.event
    def added(cart: Cart, event: Added) -> Cart:
        cart.items.append(event.item)
        return cart

    @carts.upcast
    def from_put(old: Put) -> Added:
        return Added(old.name)

    return carts


def test_a_command_has_any_number_of_events_and_cannot_change_the_state():
    app = fl.App("shop")
    carts = carts_of(app)
    with app.test() as t:
        t.execute(carts, 1, Add(items=["a", "b"]))
        assert t.execute(carts, 1, Add(items=[])) == fl.Outcome([], 2, Cart(["a", "b"]))
        assert t.read_raw("shop-carts-events")[0].value == b'{"type":"added","item":"a"}'


def test_an_old_event_is_read_through_its_upcast():
    app = fl.App("shop")
    carts = carts_of(app)
    with app.test() as t:
        old = b'{"type":"Put","name":"a"}'
        t.send_raw("shop-carts-events", old, key=b"1", headers=[("flowlog.version", b"1")])
        assert (t.state(carts, 1), t.history(carts, 1)[0].event) == (Cart(["a"]), Added("a"))


def test_a_failure_goes_to_the_caller_and_without_one_follows_on_error():
    app = fl.App("shop")
    carts = carts_of(app)
    with app.test() as t:
        with pytest.raises(fl.CommandError, match="KeyError"):
            t.execute(carts, 1, Add(items=["a", "bug"]), id="x")
        assert t.execute(carts, 1, Add(items=["b"]), id="x").state == Cart(["b"])
        with pytest.raises(ProcessingError, match="KeyError"):
            t.send(carts.commands, Add(items=["bug"]), key=1)


def test_events_or_a_state_that_are_large():
    app = fl.App("shop")
    carts = carts_of(app)
    with app.test() as t:
        with pytest.raises(fl.CommandError, match="more than 900000 bytes"):
            t.execute(carts, 1, Add(items=["a" * 950_000]))
        assert t.execute(carts, 1, Add(items=["a" * 500_000]), id="x").state == Cart(
            ["a" * 500_000]
        )


@pytest.mark.parametrize(
    ("items", "id"), [(["a"] * 24_000, "x"), (["a" * 800_000], "x" * 300_000)], ids=["many", "id"]
)
def test_a_command_fails_if_no_broker_would_take_its_outcome(items, id):
    app = fl.App("shop")
    carts = carts_of(app)
    with app.test() as t, pytest.raises(fl.CommandError, match="more than 900000 bytes"):
        t.execute(carts, 1, Add(items=items), id=id)


def test_windows_over_events_close_by_their_times_also_behind_a_new_key():
    app = fl.App("shop", partitions=3)
    carts = carts_of(app)
    by_item = carts.events.by(lambda event: event.item, name="by-item", key=str)
    by_item.count(name="hourly", window=fl.tumbling("1h"), emit="close").to("closed")
    with app.test() as t:
        for key in range(6):
            t.execute(carts, key, Add(items=["a"]))
        t.advance("2h")
        for key in range(6):
            t.execute(carts, key, Add(items=["a"]))
        assert [record.value for record in t.read("closed")] == [6]


def test_a_join_needs_a_repartition():
    def joined(app, events):
        @app.join(events, app.table("names", key=int, value=str))
        def named(event: Added, name: str) -> str:
            return f"{name}: {event.item}"

        named.to("named")
        return app

    app = fl.App("shop")
    with pytest.raises(TopologyError, match="combined with other input"):
        joined(app, carts_of(app).events).topology()
    app = fl.App("shop")
    carts = carts_of(app)
    with joined(app, carts.events.repartition(name="moved")).test() as t:
        t.send("names", "first", key=1)
        t.execute(carts, 1, Add(items=["a"]))
        assert [record.value for record in t.read("named")] == ["first: a"]


@dataclass
class Typed:
    type: str


def no_annotation(cart: Cart, command) -> None: ...
def a_number(cart: Cart, command: int) -> None: ...
def a_field_named_type(cart: Cart, command: Typed) -> None: ...
def twice(cart: Cart, command: Add) -> None: ...
def another_state(cart: Account, command: Put) -> None: ...
async def waits(cart: Cart, command: Put) -> None: ...
def unknown_event(cart: Cart, command: Put) -> list[Deposited]:
    return []


@pytest.mark.parametrize(
    ("function", "said"),
    [
        (no_annotation, "which command"),
        (a_number, "int cannot be a command"),
        (a_field_named_type, 'field "type"'),
        (twice, "two functions for Add"),
        (another_state, "takes cart: Account"),
        (waits, "plain function"),
        (unknown_event, "returns Deposited, which no function"),
    ],
)
def test_mistakes_are_found_before_anything_runs(function, said):
    app = fl.App("shop")
    with pytest.raises((ConfigError, TopologyError), match=said):
        carts_of(app).command(function), app.topology()


def test_a_projection_must_take_all_events():
    app = fl.App("shop")
    with pytest.raises(TopologyError, match="gets Added"):

        @app.table(carts_of(app).events)
        def total(total: int, event: Deposited) -> int:
            return total
