"""The cookbook's recipes for commands and events keep their promises on failing workers."""

import json
import re
from collections import defaultdict
from contextlib import closing
from functools import partial

import pytest

from flowlog.streams.errors import StateError
from flowlog.testing.workers import WorkerSimulation
from tests.docs import recipes as cookbook
from tests.streams.simulation import commands

SEEDS = [0, 1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 12))]
UNIQUE, DEADLINE = "A value that is unique across keys", "A deadline that races a payment"
DEADLINE_S = 15 * 60
pytestmark = pytest.mark.thorough


def load(title, monkeypatch, version=1):
    source = cookbook.program_without_query(title)
    source = re.sub(r'(fl\.App\("\w+")', rf"\1, version={version}", source)
    return cookbook.load(source, monkeypatch)


def send(simulation, topic, key, **command):
    now_ms = simulation.cluster.clock.now_ms()
    simulation.write(topic, (key.encode(), json.dumps(command).encode(), now_ms, None, None))


def events(simulation, topic):
    """Each event's key and fields. Those of a key are in order."""
    messages = simulation.cluster.read(topic)
    return [(message.key().decode(), json.loads(message.value())) for message in messages]


def disturb(simulation, duration_s):
    simulation.start_workers(2)
    simulation.fail_next_commit("dies")
    simulation.disturb(duration_s, fault_count=duration_s / 3)


def end_workers(simulation):
    for _ in range(2):  # A worker that has just died may be replaced.
        simulation.stop_workers()
        simulation.run_for(10)


def reset(simulation, app, **options):
    end_workers(simulation)
    simulation.finish(simulation.command(commands.reset(app, **options)))


USERS, ADDRESSES = [f"user-{n}" for n in range(6)], ["a@x", "A@x", "b@x", "c@x"]


def compete(simulation, within_s):
    """Users ask for few addresses in bursts, so that their claims and releases cross."""
    pick = simulation.random
    for _ in range(within_s):
        delay_s = pick.uniform(0, within_s)
        for user in pick.choices(USERS, k=6):
            address = pick.choice([*ADDRESSES, None])
            command = partial(set_address, simulation, user, address)
            simulation.plan(delay_s + pick.choice([0, pick.random()]), command)


def set_address(simulation, user, address):
    send(simulation, "members-users-commands", user, type="SetAddress", address=address)


def addresses_of_users(simulation):
    """By user, the address that the committed events give. It fails if one has two users."""
    changes = events(simulation, "members-users-events")
    last = {user: event["address"] for user, event in changes if event["type"] == "Settled"}
    held = {user: address for user, address in last.items() if address}
    assert len({*held.values()}) == len(held), held
    return held


def check_after_each_commit(simulation):
    def dies_at(point):
        if point == "committed":
            addresses_of_users(simulation)
        return False

    simulation.dies_at = dies_at


@pytest.mark.parametrize("change", ["reset", "rebuild"])
@pytest.mark.parametrize("seed", SEEDS)
def test_no_address_has_two_users_and_none_stays_reserved(seed, change, monkeypatch):
    page = load(UNIQUE, monkeypatch)
    with closing(WorkerSimulation(page.app, seed)) as simulation:
        check_after_each_commit(simulation)
        simulation.start_workers(1)
        compete(simulation, within_s=50)
        simulation.run_for(10)
        disturb(simulation, 15)
        if change == "reset":
            reset(simulation, page.app)
        else:
            page = load(UNIQUE, monkeypatch, version=2)
            simulation.finish(simulation.command(commands.rebuild(simulation, page.app)))
        disturb(simulation, 15)
        simulation.start_workers(1)
        simulation.settle()
        claims = events(simulation, "members-addresses-events")
        owners = {address: event.get("owner") for address, event in claims}
        held, last = (
            addresses_of_users(simulation),
            dict(events(simulation, "members-users-events")),
        )
        assert {event["type"] for event in last.values()} == {"Settled"}
        assert held == {user: address for address, user in owners.items() if user}
        assert any(event.get("user") != event.get("owner") for _, event in claims)
        assert any(event["type"] == "Released" for _, event in claims)
        # The states agree with the events: a newcomer gets exactly the free addresses.
        for address in owners:
            set_address(simulation, f"new-{address}", address)
        simulation.settle()
        free = {f"new-{address}": address for address, user in owners.items() if not user}
        assert addresses_of_users(simulation) == held | free
        assert simulation.fault_counts["dies"]


@pytest.mark.parametrize("is_reset", [False, True], ids=["kills", "kills and resets"])
@pytest.mark.parametrize("seed", SEEDS)
def test_a_payment_is_kept_if_it_came_in_time_and_else_refunded_once(seed, is_reset, monkeypatch):
    page, refunds, payments = load(DEADLINE, monkeypatch), defaultdict(list), defaultdict(dict)

    async def pay_back(payment, *, idempotency_key):
        refunds[payment].append(idempotency_key)

    def pay(order, payment):
        payments[order].setdefault(payment, clock.now_ms())
        execute(order, type="Pay", payment=payment)

    def place(order):
        deadlines[order] = clock.now_ms() + DEADLINE_S * 1_000
        execute(order, type="Place")

    page.pay_back = pay_back
    with closing(WorkerSimulation(page.app, seed)) as simulation:
        pick, clock, deadlines = simulation.random, simulation.cluster.clock, {}
        execute = partial(send, simulation, "checkout-orders-commands")
        for number in range(30):
            order, placed_s = f"order-{number}", pick.uniform(0, 10)
            simulation.plan(placed_s, partial(place, order))
            for payment in pick.choices("ab", k=number % 4):  # Some are reported twice.
                paid_s = placed_s + DEADLINE_S + pick.choice([-3, -0.01, 0, 0.01, 0.3, 3])
                simulation.plan(paid_s, partial(pay, order, f"{order}-{payment}"))
        disturb(simulation, 12)
        if is_reset:
            reset(simulation, page.app)
        end_workers(simulation)
        clock.advance(max(deadlines.values()) / 1_000 - 18 - clock.now_ms() / 1_000)
        disturb(simulation, 25)
        simulation.start_workers(1)
        simulation.settle()
        if is_reset:
            call_count = sum(map(len, refunds.values()))
            with pytest.raises(StateError, match="would send the commands of timers"):
                reset(simulation, page.app)
            reset(simulation, page.app, own_topics="reread")
            simulation.start_workers(1)
            simulation.settle()
            assert sum(map(len, refunds.values())) == call_count
        ends = defaultdict(list)
        for order, event in events(simulation, "checkout-orders-events"):
            if event["type"] in ("Paid", "Expired"):
                ends[order].append(event.get("payment", "expired"))
        assert simulation.fault_counts["dies"]
    kept = {
        order: next((name for name, at in payments[order].items() if at < deadline), "expired")
        for order, deadline in deadlines.items()
    }
    assert ends == {order: [payment] for order, payment in kept.items()}
    others = {name for names in payments.values() for name in names} - {*kept.values()}
    assert others
    assert {name: len(set(ids)) for name, ids in refunds.items()} == dict.fromkeys(others, 1)
    assert len({ids[0] for ids in refunds.values()}) == len(others)


def test_the_app_with_the_deadline_refuses_a_whole_rebuild(monkeypatch):
    app, later = (load(DEADLINE, monkeypatch, version).app for version in (1, 2))
    with closing(WorkerSimulation(app, 0)) as simulation:
        simulation.start_workers(1)
        send(simulation, "checkout-orders-commands", "order", type="Place")
        simulation.settle()
        with pytest.raises(StateError, match="watch has idle_close or wall-clock timers"):
            simulation.finish(simulation.command(commands.rebuild(simulation, later)))
