"""An app with the kinds of step that no other program here has. Each writes to a topic of its own.

FAIR_RELEASE is the number of the release whose steps it has, from 2 on. Each input has one partition.
"""

import os
from collections.abc import Mapping
from dataclasses import dataclass

import flowlog as fl

RELEASE = int(os.environ["FAIR_RELEASE"])
STREAMS, TABLES = {}, {}
"""By name, the steps of which each result is definite, and those of which only each key's last one is."""


def add(total: int, number: int) -> int:
    return total + number


def pair(left: int | None, right: int | None) -> str:
    return f"{left} {right}"


def parity(number: int) -> str:
    return "odd" if number % 2 else "even"


def shifts(time_ms):
    """Ten seconds, then twenty."""
    start_ms = time_ms - time_ms % 30_000
    middle_ms = start_ms + 10_000
    return (start_ms, middle_ms) if time_ms < middle_ms else (middle_ms, start_ms + 30_000)


app = fl.App("fair", partitions=1)
guests, tickets, gates, crowds = (
    app.topic(f"fair-{name}", key=str, value=int)
    for name in ("guests", "tickets", "gates", "crowds")
)
fares, stalls = (app.table(f"fair-{name}", key=str, value=int) for name in ("fares", "stalls"))
prizes = app.global_table("fair-prizes", key=str, value=int)

columns = {name: getattr(fl, name)(int) for name in ("sum", "min", "max", "mean", "first", "last")}
columns |= {"count": fl.count(), "all": fl.collect(int), "median": fl.quantile(int, 0.5)}
if RELEASE >= 3:
    columns |= {"distinct": fl.distinct(int), "kinds": fl.count_distinct(int)}
    columns |= {"top": fl.top(2, by=int)}
if RELEASE >= 5:
    columns |= {"earliest": fl.earliest(int), "latest": fl.latest(int)}
if RELEASE >= 8:
    columns |= {"deviation": fl.stddev(int)}
TABLES["columns"] = app.table(guests, name="columns", agg=fl.agg(**columns))

simple = fl.agg(count=fl.count(), most=fl.max(int))
windows = {
    "hopping": fl.hopping("30s", every="10s", grace="5s"),
    "sliding": fl.sliding("15s", grace="5s"),
    "calendar": fl.calendar("day", tz="Europe/Berlin"),
    "custom": fl.custom_windows(shifts, longest="20s"),
}
for name, window in windows.items():
    STREAMS[name] = app.table(guests, name=name, window=window, emit="close")(add)
for name, window in ("panes", fl.hopping("40s", every="4s")), ("visits", fl.session("8s")):
    STREAMS[name] = app.table(guests, name=name, window=window, emit="close", agg=simple)
HALF_MINUTE = fl.tumbling("30s")
for name, emit in ("updated", "update"), ("every", fl.every("20s")), ("changes", fl.changes()):
    TABLES[name] = app.table(guests, name=name, window=HALF_MINUTE, emit=emit)(add)
TABLES["expiring"] = app.table(guests, name="expiring", ttl="25s")(add)
last = guests.to_table(name="last")
TABLES["doubled"] = last.filter(lambda n: n % 3, name="kept").map(
    lambda n: 2 * n, name="doubled", value=int
)
TABLES["groups"] = last.by(parity, name="by-parity").count(name="groups")


@app.stream(guests, **({"ttl": "25s"} if RELEASE >= 3 else {}))
def seen(number: int, total: fl.State[int], counts: fl.StateMap[int, int]) -> str:
    total.value = (total.value or 0) + number
    counts[number % 3] = counts.get(number % 3, 0) + 1
    return f"{total.value} {sorted(counts.items())}"


STREAMS["seen"] = seen
STREAMS["matched"] = app.join(tickets, gates, within="8s", how="outer", name="matched")(pair)
STREAMS["priced"] = app.join(tickets, fares, history="1h", grace="10s", name="priced")(pair)
STREAMS["won"] = app.join(guests, prizes, on=parity, how="left", name="won")(pair)
TABLES["rents"] = app.join(fares, stalls, how="outer", name="rents")(pair)
TABLES["entries"] = tickets.merge(gates).count(name="entries")

# From 0.4.0 on, a backlog goes through this repartition topic as partial aggregates.
TABLES["crowd"] = app.table(crowds, name="crowd", by=parity, agg=simple)

if RELEASE >= 3:

    @app.cron("0 0 29 2 *", to="fair-leap-days")
    def leap_day(ctx: fl.Ctx) -> int:
        return ctx.timestamp


if RELEASE >= 4:

    @dataclass
    class Paid:
        amount: int

    purses = app.aggregate("purses", state=int, erasable=True)

    @purses.command
    def pay(total: int, command: Paid) -> Paid:
        return command

    @purses.event
    def paid(total: int, event: Paid) -> int:
        return total + event.amount

    @app.stream(guests)
    def send_payment(number: int, ctx: fl.Ctx) -> None:
        ctx.execute(purses, ctx.key, Paid(number))

    TABLES["spent"] = app.table(purses.events, name="spent", agg=fl.agg(total=fl.sum("amount")))

if RELEASE >= 5:
    TABLES["newest"] = guests.to_table(name="newest", by_time=True)

if RELEASE >= 6:
    TABLES["balances"] = purses.states
    TABLES["open"] = TABLES["updated"].top(2).to_table(name="open")
    # So many names make the commits of their task too long for plain JSON.
    for number in range(19):
        crowds.count(name=f"{'long-' * 43}{number}")

    @app.join(guests, prizes, history="36500d")
    def all_prizes(number: int, rows: Mapping[str, int]) -> int:
        return number + sum(rows.values())

    STREAMS["all-prizes"] = all_prizes
    riders = app.topic("fair-riders", key=str, value=int)
    rides = app.table("fair-rides", key=str, value=int)
    first = app.join(riders, rides, how="left", name="first-ride")(pair)
    by_ride = first.by(lambda text: "ab"[len(text) % 2], key=str, name="by-ride")

    @app.join(by_ride, rides, how="left")
    def second_ride(text: str, ride: int | None) -> str:
        """The table keeps its earlier rows for this second look-up."""
        return f"{text} {ride}"

    STREAMS["second-ride"] = second_ride

if RELEASE >= 8:
    TABLES["payments"] = purses.events_of(Paid).count(name="payments")
    own_time = fl.tumbling("30s", time_per_key=True)
    STREAMS["own-time"] = app.table(guests, name="own-time", window=own_time, emit="close")(add)

    @app.stream(guests)
    def earlier(number: int, ctx: fl.Ctx) -> fl.Rec[str, int]:
        return fl.rec(number, timestamp=ctx.timestamp - 3_600_000)

    STREAMS["hour-ago"] = earlier.count(name="hour-ago", window=HALF_MINUTE, emit="close")

for name, step in (STREAMS | TABLES).items():
    step.to(f"fair-out-{name}")

if os.environ.get("HOLDS"):
    import holding  # noqa: F401
