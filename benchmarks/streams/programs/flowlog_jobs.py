"""The jobs in flowlog, written as the guide teaches."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

import flowlog as fl
from benchmarks.streams.programs.model import Auction, Bid

GRACE: Final = "4s"

Bids = fl.Topic[str, Bid]


@dataclass
class EuroBid:
    auction: int
    bidder: int
    price: int
    date_time: int
    extra: str


@dataclass
class Price:
    auction: int
    price: int


@dataclass
class Offer:
    category: int = 0
    price: int = 0


@dataclass
class Visit:
    bids: int = 0


@dataclass
class Last:
    last: int = 0


@dataclass
class Ranks:
    low: int = 0
    medium: int = 0
    high: int = 0


@dataclass
class Latest(Bid):
    bids: int


def in_euros(bid: Bid) -> EuroBid:
    return EuroBid(bid.auction, bid.bidder, bid.price * 908 // 1000, bid.date_time, bid.extra)


def if_watched(bid: Bid) -> Price | None:
    return Price(bid.auction, bid.price) if bid.auction % 123 == 0 else None


def q1(app: fl.App, bids: Bids, target: str) -> None:
    """Each bid with its price in euros."""
    app.stream(bids, to=app.topic(target, value=EuroBid))(in_euros)


def q2(app: fl.App, bids: Bids, target: str) -> None:
    """The prices of a few auctions."""
    app.stream(bids, to=app.topic(target, value=Price))(if_watched)


def q5(app: fl.App, bids: Bids, target: str) -> None:
    """Every 2 seconds, the most bids that one auction got in 10 seconds."""
    window = fl.hopping("10s", every="2s", grace=GRACE)
    counts = bids.count(name="counts", window=window, emit="close")

    @app.stream(counts)
    def by_window(count: int, ctx: fl.Ctx) -> fl.Rec[str, int]:
        return fl.rec(count, key="all", timestamp=ctx.key.start)

    app.table(
        by_window,
        name="hottest",
        window=fl.tumbling("2s", grace="10s"),
        emit="close",
        agg=fl.agg(bids=fl.max(int)),
    ).to(_windows(app, target))


def q7(app: fl.App, bids: Bids, target: str) -> None:
    """The highest price of every 10 seconds."""
    app.table(
        bids,
        by=lambda _: "all",
        name="highest",
        window=fl.tumbling("10s", grace=GRACE),
        emit="close",
        agg=fl.agg(price=fl.max("price")),
    ).to(_windows(app, target))


def q11(app: fl.App, bids: Bids, target: str) -> None:
    """The number of bids in each session of a bidder."""
    window = fl.session("10s", grace=GRACE)

    @app.table(bids, by=lambda bid: str(bid.bidder), window=window, emit="close")
    def visits(visit: Visit, bid: Bid) -> Visit:
        visit.bids += 1
        return visit

    @visits.merge
    def one_visit(earlier: Visit, later: Visit) -> Visit:
        return Visit(earlier.bids + later.bids)

    visits.to(_windows(app, target, Visit))


def q17(app: fl.App, bids: Bids, target: str) -> None:
    """The statistics of each auction and day."""
    columns = fl.agg(
        bids=fl.count(),
        lowest=fl.min("price"),
        highest=fl.max("price"),
        total=fl.sum("price"),
        mean=fl.mean("price"),
    )
    days = app.table(bids, name="days", window=fl.tumbling("1d", grace=GRACE), agg=columns)
    days.to(_windows(app, target))


def q4(app: fl.App, bids: Bids, target: str) -> None:
    """The mean winning price in each category."""
    auctions = app.topic(f"{bids.name}-auctions", value=Auction, ts="date_time")

    @app.join(auctions, bids, within=("0s", "2s"), grace=GRACE)
    def offers(auction: Auction, bid: Bid) -> Offer | None:
        return Offer(auction.category, bid.price) if bid.date_time <= auction.expires else None

    @app.table(offers)
    def winners(best: Offer, offer: Offer) -> Offer:
        return offer if offer.price > best.price else best

    app.table(
        winners, by=lambda best: str(best.category), name="means", agg=fl.agg(mean=fl.mean("price"))
    ).to(target)


def fold(app: fl.App, bids: Bids, target: str) -> None:
    """The number of low, medium and high bids of each auction."""

    @app.table(bids)
    def ranks(counts: Ranks, bid: Bid) -> Ranks:
        if bid.price < 10_000:
            counts.low += 1
        elif bid.price < 1_000_000:
            counts.medium += 1
        else:
            counts.high += 1
        return counts

    ranks.to(app.topic(target, value=Ranks))


def frames(app: fl.App, bids: Bids, target: str) -> None:
    from benchmarks.streams.programs.flowlog_frames import channel_totals

    channel_totals(app, bids, target)


def large(app: fl.App, bids: Bids, target: str) -> None:
    """The latest bid of each auction, and the number of its bids."""

    @app.table(bids, init=lambda: Latest(0, 0, 0, "", "", 0, "", 0))
    def latest(before: Latest, bid: Bid) -> Latest:
        return Latest(**vars(bid), bids=before.bids + 1)

    latest.to(app.topic(target, value=Latest))


def restore(app: fl.App, bids: Bids, target: str) -> None:
    """The number of bids of each auction."""

    @app.table(bids)
    def counts(count: int, bid: Bid) -> int:
        return count + 1

    counts.to(app.topic(target, value=int))


def live_sessions(app: fl.App, bids: Bids, target: str) -> None:
    """The time of the last bid in each session of a bidder, whenever it changes."""

    @app.table(bids, by=lambda bid: str(bid.bidder), window=fl.session("10s", grace=GRACE))
    def visits(visit: Last, bid: Bid) -> Last:
        return Last(max(visit.last, bid.date_time))

    @visits.merge
    def one_visit(earlier: Last, later: Last) -> Last:
        return Last(max(earlier.last, later.last))

    visits.to(_windows(app, target, Last))


def live_tables(app: fl.App, bids: Bids, target: str, count: int) -> None:
    """The time of each auction's last bid, in many tables."""

    def last_bid(before: Last, bid: Bid) -> Last:
        return Last(max(before.last, bid.date_time))

    tables = [app.table(bids, name=f"last{number}")(last_bid) for number in range(count)]
    tables[-1].to(app.topic(target, value=Last))


def _windows(app: fl.App, name: str, value: type = dict) -> fl.Topic[fl.Windowed[str], Any]:
    return app.topic(name, key=fl.Windowed[str], value=value)


_JOBS: Final = {
    job.__name__: job for job in (q1, q2, q5, q7, q11, q17, q4, fold, frames, large, restore)
} | {"live-sessions": live_sessions}


def build(job: str, source: str, target: str, app: fl.App) -> fl.App:
    """Add a job to an app, and return the app."""
    bids = app.topic(source, value=Bid, ts="date_time")
    if job.startswith("live-tables"):
        live_tables(app, bids, target, int(job.removeprefix("live-tables")))
    else:
        _JOBS[job](app, bids, target)
    return app
