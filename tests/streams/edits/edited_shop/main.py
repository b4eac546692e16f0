import functools
from collections.abc import Iterator
from typing import Annotated

import polars as pl

import flowlog as fl

from . import helpers
from .helpers import DISCOUNTS, Dispatcher, Pricer, shipped, size, times, tipped, with_fee
from .models import NUMBER, Account, Order, Paid, PaidInEuros, Pay, Review, Tier, Totals
from .settings import LOW as FLOOR
from .settings import settings

app = fl.App("shop")
orders = app.topic("orders", key=str, value=Order)
reviews = app.topic("reviews", key=str, value=Review)
numbers = app.topic("numbers", key=str, value=NUMBER)
ticks = app.topic("ticks", key=str, value=int)
clocked = app.topic("clocked", key=str, value=int, ts=lambda second: second * 1000)
limits = app.table("limits", key=str, value=int)
rates = app.global_table("rates", key=str, value=int)


def total_of(stream, name):
    @app.table(stream, name=name)
    def add(total: int, number: int) -> int:
        return total + number


@app.table(orders)
def spent(totals: Totals, order: Order) -> Totals:
    return totals.plus(order)


@app.table(orders, init=lambda: 3)
def points(total: int, order: Order) -> int:
    extras = order.weight + order.bonus() + Order.free().cents + hash(order)
    return total + extras + Tier.PLAIN.points + settings.fee + settings.deposit + settings.handling


@app.table(reviews)
def stars(total: int, review: Review) -> int:
    return total + review.stars + review.votes


@app.stream(ticks)
def helped(tick: int) -> int:
    from .late import postage

    return DISCOUNTS["ada"](tipped(tick) + shipped(tick) + size(tick) + postage(tick)) + FLOOR + 1


total_of(helped, "helped-total")
total_of(numbers, "numbers-total")
total_of(ticks.filter(lambda tick: tick > 4).map(lambda tick: tick * 2), "large-total")
total_of(ticks.by(lambda tick: str(tick % 2), name="by-parity"), "parity-total")
app.table(orders, name="with-fee")(with_fee(3))
app.table(orders, name="with-other-fee")(with_fee(fee=4))
multiplied = functools.partial(times, factor=2)
total_of(ticks.map(multiplied), "multiplied-total")
pricer = Pricer(20)
app.table(orders, name="priced")(pricer.add)


@app.table(orders)
def dispatched(total: int, order: Order) -> int:
    return total + Dispatcher().handle(order.customer)


@app.stream(ticks)
def charged(tick: int) -> int:
    return tick * helpers.charges(tick)


total_of(charged, "charged-total")


@app.table(ticks)
def zoned(total: int, tick: int) -> int:
    return total + tick * helpers.zone_fee(tick)


columns = app.table(
    ticks, name="columns", agg=fl.agg(count=fl.count(), doubled=fl.sum(lambda tick: tick * 2))
)


@app.table(ticks, window=fl.session("3s", grace="1m"))
def visits(total: int, tick: int) -> int:
    return total + tick + 1


@visits.merge
def one_visit(earlier: int, later: int) -> int:
    return earlier + later + 2


per_minute = clocked.count(name="per-minute", window=fl.tumbling("1s"))


@app.table(limits.group_by(lambda limit: str(limit // 10), name="by-size"))
def sizes(total: int, limit: int) -> int:
    return total + limit + 1


@sizes.undo
def without(total: int, limit: int) -> int:
    return total - limit - 1  # undo


doubled = limits.map(lambda limit: limit * 2, name="doubled")


@app.stream(ticks)
def remind(tick: int, ctx: fl.Ctx, last: fl.State[int]) -> int:
    last.value = tick + 1
    ctx.timer("silent", after="1s")
    return tick


@remind.on_timer("silent")
def silent(last: fl.State[int]) -> int:
    return last.value * 2


total_of(remind, "reminded-total")


@app.join(ticks, limits)
def over_limit(tick: int, limit: int) -> int:
    return tick - limit + 1


total_of(over_limit, "over-limit-total")


@app.join(ticks, rates, on=lambda tick: f"rate-{tick // 5}")
def converted(tick: int, rate: int) -> int:
    return tick * rate + 1


total_of(converted, "converted-total")


WITHIN_S = 5


@app.join(ticks, numbers, within=f"{WITHIN_S}s")
def paired(tick: int, number: int) -> int:
    return tick + number + 1


total_of(paired, "paired-total")


@app.join(limits, doubled)
def both(limit: int, double: int) -> int:
    return limit + double + 1


@app.join(limits, doubled, on=lambda limit: ("bob", "ada", "eve", "ada")[limit // 10])
def linked(limit: int, double: int) -> int:
    return limit + double + 1


def place(rank: int, limit: int) -> int:
    return rank * 2 + limit


BEST = 1
limits.top(BEST, by=lambda limit: limit % 21, name="best").to_table(name="places", row=place)


SHIFT = 4000


def shift(time_ms):
    return time_ms - time_ms % SHIFT, time_ms - time_ms % SHIFT + SHIFT


ticks.count(name="shifts", window=fl.custom_windows(shift, longest="1h", grace="1m"))
ordered = ticks.in_order(grace="5s", name="ordered", ties=lambda tick: tick % 5)
ordered.to_table(name="last-in-order")
total_of(
    ticks.distinct(lambda tick: tick % 2, within="1h", grace="5s", name="unique"), "unique-total"
)
ROWS = 1
rolled = ticks.rolling(fl.sum(lambda tick: tick * 2), rows=ROWS, grace="5s", name="rolled")
total_of(rolled.map(sum), "rolled-total")
LARGEST = 1
app.table(ticks, name="summary", agg=fl.agg(largest=fl.top(LARGEST, by=int)))


GRACE_S = 1
BY_SECOND = fl.tumbling("1s", grace=f"{GRACE_S}s")
ticks.count(name="in-time", window=BY_SECOND)
ticks.count(name="recent", ttl=helpers.TTL)


@app.resource
def markup() -> float:
    return 3.0 + 1


@app.resource
def tax(markup: fl.Resource[float]) -> Iterator[dict[str, int]]:
    yield {"rate": int(markup) + 2}


@app.stream(ticks)
async def taxed(tick: int, tax: fl.Resource[dict[str, int]]) -> int:
    return tick * tax["rate"] + 1


total_of(taxed, "taxed-total")


@app.stream(ticks)
def framed(frame: pl.DataFrame) -> Annotated[pl.DataFrame, int]:
    return frame.with_columns(pl.col("value") * 2)


total_of(framed, "framed-total")


@app.cron("* * * * *")
def minutely(ctx: fl.Ctx) -> fl.Rec[str, int]:
    return fl.rec(3, key="cron")


total_of(minutely, "cron-total")


def bucket(cents: int) -> int:
    return cents * 2


buckets = app.view(
    "buckets", "select _key, sum(bucket(value)) from ticks group by all", functions=[bucket]
)

accounts = app.aggregate("accounts", state=Account)


@accounts.command
def pay(account: Account, command: Pay) -> Paid:
    return Paid(command.amount + 1)  # input


@accounts.event
def paid(account: Account, event: Paid) -> Account:
    return Account(account.balance + event.amount + 2)


@accounts.upcast
def from_euros(old: PaidInEuros) -> Paid:
    return Paid(old.euros * 100)


@app.table(accounts.events)
def turnover(total: int, event: Paid) -> int:
    return total + event.with_interest() + 1


accounts.states.map(lambda account: account.balance, name="balances")


@app.stream(app.topic("rents", key=str, value=int))
def collect(rent: int, ctx: fl.Ctx, count: fl.State[int]) -> None:
    ctx.execute(accounts, ctx.key, Pay(rent))


raised = app.topic("raised", key=str, value=int)


@app.stream(ticks, to=raised)
def raise_tick(tick: int) -> int:
    return tick + 3  # input


@app.source("prices")
def prices(position: int | None) -> Iterator[tuple[int, int]]:
    yield 5, position  # input


total_of(raised, "raised-total")
total_of(prices, "prices-total")


@app.stream(orders, to="labels")
def labels(order: Order) -> str:
    return order.label() * helpers.report() * 2  # unrelated


@spent.migrate
def from_number(old: int) -> Totals:
    return Totals(old * 100)  # unrelated
