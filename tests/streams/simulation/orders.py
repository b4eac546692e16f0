"""A seeded story of an event-sourced shop whose payment service forgets old idempotency keys.

Orders come while workers die and freeze. In between, the service is away, payments fail and are replayed,
orders are erased, the app is rebuilt, reset, restored and deployed with other steps.

Each order must be charged once, each step must get one id for an event, and every projection must equal
a replay of the events.
"""

import asyncio
import json
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from unittest.mock import patch

import flowlog as fl
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.streams.errors import StateError
from flowlog.streams.operators.event_sourcing import sealed_events
from flowlog.streams.runtime.steps import call_queue
from flowlog.streams.transports.memory.backup import MemoryBackup
from flowlog.testing.workers import NotSettledError, WorkerSimulation
from tests.streams.accepted_apps import Warnings
from tests.streams.simulation import commands, runs

CUSTOMERS = "ada", "bob", "cy"
COMMANDS, EVENTS = "shop-orders-commands", "shop-orders-events"
ANSWER_S = 40.0
"""In an outage, commands and projections must not take longer. A dead worker's session has ended by then."""


@dataclass
class Order:
    customer: str = ""
    amount: int = 0
    receipt: str = ""


@dataclass
class Place:
    customer: str
    amount: int


@dataclass
class MarkPaid:
    receipt: str


@dataclass
class Placed:
    customer: str
    amount: int


@dataclass
class PaymentDue:
    amount: int


@dataclass
class Paid:
    receipt: str


@dataclass
class Service:
    """The payment service. It also notes the ids that steps have got."""

    receipts: dict = field(default_factory=dict)
    charges: Counter = field(default_factory=Counter)
    mails: dict = field(default_factory=lambda: defaultdict(set))
    ids: dict = field(default_factory=lambda: defaultdict(set))
    declined: set = field(default_factory=set)
    is_away: bool = False

    def charge(self, order, idempotency_key):
        if order in self.declined:
            raise ConnectionError("declined")
        if idempotency_key not in self.receipts:
            self.charges[order] += 1
            self.receipts[idempotency_key] = f"receipt of {order}"
        return self.receipts[idempotency_key]


def shop(service, partitions, version=1, *, is_async=True):
    app = fl.App("shop", partitions=partitions, version=version, wait="1s")
    orders = app.aggregate("orders", state=Order, erasable=True)

    @orders.command
    def place(order: Order, command: Place) -> list[Placed | PaymentDue]:
        return [Placed(command.customer, command.amount), PaymentDue(command.amount)]

    @orders.command
    def mark_paid(order: Order, command: MarkPaid) -> Paid:
        return Paid(command.receipt)

    @orders.event
    def placed(order: Order, event: Placed) -> Order:
        return Order(event.customer, event.amount)

    @orders.event
    def payment_due(order: Order, event: PaymentDue) -> Order:
        return order

    @orders.event
    def paid(order: Order, event: Paid) -> Order:
        return Order(order.customer, order.amount, event.receipt)

    def charge_once(due: PaymentDue, amount: fl.State[int], ctx: fl.Ctx) -> int:
        service.ids["charge", ctx.key].add(ctx.id)
        if not ctx.is_replaying:
            ctx.execute(orders, ctx.key, MarkPaid(service.charge(ctx.key, ctx.id)))
        amount.value = (amount.value or 0) + due.amount
        return due.amount

    async def charge_later(due: PaymentDue, amount: fl.State[int], ctx: fl.Ctx) -> int:
        await asyncio.sleep(0)
        return charge_once(due, amount, ctx)

    charging = app.stream(orders.events_of(PaymentDue), name="charge", on_error=fl.dlq())
    charged = charging(charge_later if is_async else charge_once)

    @app.table(charged)
    def billed(total: int, amount: int) -> int:
        return total + amount

    @app.stream(orders.events_of(Paid))
    async def mail(event: Paid, ctx: fl.Ctx) -> None:
        await asyncio.sleep(0)
        service.mails[ctx.key].add((ctx.id, ctx.is_replaying))

    @app.table(orders.events)
    def steps(names: str, event: Placed | PaymentDue | Paid) -> str:
        return f"{names} {type(event).__name__}".strip()

    @app.stream(orders.events_of(Placed))
    def units(event: Placed, ctx: fl.Ctx) -> Iterator[fl.Rec[str, str]]:
        for unit in range(event.amount):
            yield fl.rec(f"{ctx.key}/{unit}", key=event.customer, headers=[])

    @app.stream(units)
    def points(unit: str, count: fl.State[int], ctx: fl.Ctx) -> None:
        service.ids["points", unit].add(ctx.id)
        count.value = (count.value or 0) + 1

    return app


class Story:
    """One run of the shop."""

    def __init__(self, seed, faults=None):
        self.service, self.partitions = Service(), 1 + seed % 3
        self.version, self.is_async = 1, seed % 5 != 0
        self.app = self.code()
        self.simulation = WorkerSimulation(self.app, seed, faults=faults)
        self.random, self.clock = self.simulation.random, self.simulation.cluster.clock
        self.simulation.on_switch = self._let_calls_hang
        self.orders, self.erased, self.differences = {}, set(), []

    def code(self):
        return shop(self.service, self.partitions, self.version, is_async=self.is_async)

    def _let_calls_hang(self, worker):
        """The worker sees the end of a call only when the service is back."""
        if worker and worker.session and not hasattr(pool := worker.session.pool, "can_hang"):
            check, pool.can_hang = pool.check, True
            pool.check = lambda: self.service.is_away or check()

    def tell(self):
        self.simulation.start_workers(self.random.randint(1, 2))
        chapters = [self.outage, self.replay, self.erasure, self.rebuild, self.restore]
        chapters += self.random.sample([*chapters, self.reset, self.reset, self.deploy], 2)
        self.random.shuffle(chapters)
        for chapter in [self.busy_day, *chapters]:
            self.simulation.note(chapter.__name__)
            chapter()
        self.simulation.settle()
        self.differences += self.compare()

    # What happens

    def place(self, order):
        value = json.dumps({"type": "Place", **vars(self.orders[order])}).encode()
        row = order.encode(), value, self.clock.now_ms(), [("flowlog.command-id", b"place")], None
        self.simulation.write(COMMANDS, row)

    def take_orders(self, count, within_s=1.5):
        orders = [f"o{len(self.orders) + number}" for number in range(count)]
        for order in orders:
            self.orders[order] = Place(self.random.choice(CUSTOMERS), self.random.randint(1, 3))
            delay_s = self.random.uniform(0, within_s)
            self.simulation.plan(delay_s, lambda order=order: self.place(order))
        return orders

    def busy_day(self):
        orders = self.take_orders(self.random.randint(3, 8))
        self.simulation.disturb(2, fault_count=self.random.choice((0.5, 2, 3)))
        return orders

    def outage(self):
        if not self.is_async:
            self.deploy()
        self.simulation.settle()
        self.service.is_away = True
        orders = self.busy_day()
        if self.random.random() < 0.5:
            self.erase(self.random.choice(sorted(self.orders)))
        orders += self.take_orders(8)
        end_s = self.clock.now_s + ANSWER_S
        while missing := {*orders} - self.erased - self.stored("steps").keys():
            if self.clock.now_s > end_s:
                raise NotSettledError(f"in an outage, a projection lacks {sorted(missing)}")
            self.simulation.run_for(0.5)
        self.service.is_away = False

    def replay(self):
        self.simulation.settle()
        orders = self.take_orders(4)
        self.service.declined = set(orders[:2])
        self.simulation.disturb(2, fault_count=1)
        self.simulation.settle()
        self.service.declined = set()
        if self.random.random() < 0.3:
            self.deploy()
        store = AppLetters(self.simulation.admin, "shop", None)
        store.ask([letter for letter in store.read() if not letter.is_settled], "waiting")
        self.busy_day()
        self.simulation.settle()

    def erase(self, order):
        self.erased.add(order)
        self.run(commands.forget(self.app, order, ["orders"]))

    def erasure(self):
        self.erase(self.random.choice(self.busy_day()))

    def rebuild(self):
        self.forget_keys()
        self.version += 1
        self.app = self.code()
        self.take_orders(6, within_s=4)
        self.run(commands.rebuild(self.simulation, self.app))

    def reset(self):
        self.busy_day()
        self.stop_all()
        try:
            self.run(commands.reset(self.app))
        except StateError as error:
            if "which a reset would leave out" not in str(error):
                raise
        self.simulation.start_workers(2)
        self.forget_keys()

    def deploy(self):
        """The payment step moves to or from a task of its own."""
        self.simulation.settle()
        self.is_async = not self.is_async
        self.app = self.code()
        if not (is_rolling := self.is_async and self.random.random() < 0.5):
            self.stop_all()
        self.simulation.deploy(self.app, is_rolling=is_rolling)
        self.simulation.start_workers(1)
        self.busy_day()
        self.simulation.run_for(15)

    def restore(self):
        self.busy_day()
        backup = MemoryBackup(self.simulation.cluster)
        lost = self.busy_day()
        self.stop_all()
        backup.restore(self.simulation.cluster)
        for order in lost:  # Their callers send them again.
            self.place(order)
        self.simulation.start_workers(self.random.randint(1, 2))

    def stop_all(self):
        """Stop the workers, also those that replace dead ones, until the group has dropped them all."""
        for _ in range(60):
            self.simulation.stop_workers()
            self.simulation.run_for(0.25)

    def forget_keys(self):
        self.simulation.settle()
        self.service.receipts.clear()

    def run(self, command):
        return self.simulation.finish(self.simulation.command(command))

    # What must hold

    def stored(self, name):
        rows = self.simulation.cluster.read(f"{self.app.topology().app}-{name}-changelog")
        latest = {row.key(): row.value() for row in rows}
        return {
            key.decode(): value.decode()
            for key, value in latest.items()
            if value and key[:1].isalpha()
        }

    def replayed_events(self):
        """By order, its events."""
        cluster, events = self.simulation.cluster, defaultdict(list)
        secrets = {row.key(): row.value() for row in cluster.read("shop-orders-secrets")}
        for row in cluster.read(EVENTS):
            erasure_epoch = sealed_events.erasure_epoch_in(dict(row.headers()))
            if row.key().decode() not in self.erased or erasure_epoch:
                secret = secrets[sealed_events.secret_name(row.key(), erasure_epoch)]
                plain, _ = sealed_events.unseal(secret, row.key(), row.value(), row.headers())
                events[row.key().decode()].append(json.loads(plain))
        return events

    def compare(self):
        events, service = self.replayed_events(), self.service
        kept = self.orders.keys() - self.erased
        names = {order: " ".join(event["type"] for event in own) for order, own in events.items()}
        amounts = {order: str(self.orders[order].amount) for order in kept}
        # What an erased order has given a customer stays until a rebuild.
        untouched = {*CUSTOMERS} - {self.orders[order].customer for order in self.erased}
        points = Counter()
        for own in events.values():
            if own[0].get("customer") in untouched:
                points[own[0]["customer"]] += own[0]["amount"]
        stored_points = self.stored("points")
        pairs = {
            "events": (names, dict.fromkeys(kept, "Placed PaymentDue Paid")),
            "steps": (self.stored("steps"), names),
            "charge": (self.stored("charge"), amounts),
            "billed": (self.stored("billed"), amounts),
            "points": (
                {name: int(stored_points.get(name, 0)) for name in untouched},
                {name: points[name] for name in untouched},
            ),
            "charges": ({order: service.charges[order] for order in kept}, dict.fromkeys(kept, 1)),
            "mails": (
                {order: [replayed for _, replayed in service.mails[order]] for order in kept},
                {order: [False] for order in kept},
            ),
        }
        for name, (found, expected) in pairs.items():
            for key in sorted(found.keys() | expected.keys()):
                if found.get(key) != expected.get(key):
                    yield f"{name} of {key}: {found.get(key)!r}, and not {expected.get(key)!r}"
        yield from (
            f"{order} is charged {count} times"
            for order, count in service.charges.items()
            if count > 1
        )
        yield from (
            f"{record} has {len(ids)} ids" for record, ids in service.ids.items() if len(ids) > 1
        )
        if len(set().union(*service.ids.values())) < len(service.ids):
            yield "two records share an id"


def run(seed, schedule=0):
    story = Story(seed + schedule * 1_000_003)
    with (
        Warnings() as warnings,
        patch.object(call_queue, "RECORDS_MAX", 10_000 if seed % 4 == 3 else 2),
        closing(story.simulation),
    ):
        try:
            story.tell()
        except (fl.FlowlogError, NotSettledError) as error:
            story.differences.append(repr(error))
    return runs.Outcome(
        "the shop of orders.py", story.simulation, story.differences, list(warnings)
    )


def problem(seed, schedule=0):
    """What went wrong with this seed; "" if nothing did."""
    return runs.problem(seed, schedule, run)
