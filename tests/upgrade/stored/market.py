"""An app with views, sorters, changing rows, stream joins, sessions and panes.

A worker reads no record of the topics that the file MARKET_HELD names, but goes on committing.
"""

import os
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

import flowlog as fl

GRACE = "1m"


@dataclass
class Trade:
    id: int
    shop: str
    price: int
    time: datetime


@dataclass
class Item:
    category: str
    price: int


def shop(trade: Trade) -> str:
    return trade.shop


def category(item: Item) -> str:
    return item.category


app = fl.App("market", partitions=2)
trades, offers = (app.topic(name, key=str, value=Trade, ts="time") for name in ("trades", "offers"))
products, wishes = (app.table(name, key=str, value=Item) for name in ("products", "wishes"))
by_shop = trades.by(shop, name="by-shop")
offered, wanted = products.by(category, name="offered"), wishes.by(category, name="wanted")
ordered = trades.in_order(grace=GRACE, ties="id", name="ordered")
prices = fl.agg(total=fl.sum("price"), highest=fl.max("price"))


@app.join(by_shop, offers.by(shop, name="offers-by-shop"), within="5s", grace=GRACE, how="left")
def pairs(trade: Trade, offer: Trade | None) -> tuple[int, int | None]:
    return trade.id, offer and offer.id


@app.join(wanted, offered)
def savings(wish: Item, product: Item) -> int | None:
    return wish.price - product.price if product.price <= wish.price else None


@app.join(offered, wanted, how="anti")
def unwanted(product: Item) -> int:
    return product.price


STREAMS = {
    "previous": ordered.distinct("price", within="1h", name="unique").lag(name="previous"),
    "rolling": ordered.rolling(prices, over="30s", name="rolling"),
    "threes": by_shop.count_windows(3, prices, grace=GRACE, ties="id", name="threes"),
    "pairs": pairs,
    "sessions": by_shop.count(name="sessions", window=fl.session("5s", grace=GRACE), emit="close"),
    "hops": app.table(
        by_shop,
        name="hops",
        agg=prices,
        window=fl.hopping("40s", every="4s", grace=GRACE),
        emit="close",
    ),
    "minutes": app.view(
        "minutes",
        """select shop, time_bucket(interval 1 minute, time) as start, sum(price) as total
        from trades group by all""",
        grace=GRACE,
    ),
    "soon": app.view(
        "soon",
        """select t.id, o.id as offer from trades t left join offers o
        on t.shop = o.shop and t.time between o.time and o.time + interval 5 second""",
        grace=GRACE,
    ),
    "moves": app.view(
        "moves",
        "select id, price - lag(price) over (partition by shop order by time, id) as move from trades",
        grace=GRACE,
    ),
}
TABLES = {
    "summary": app.table(offered, agg=prices, drop_empty=True, name="summary"),
    "dearest": products.top(2, by="price", per="category", name="ranking").to_table(name="dearest"),
    "savings": savings,
    "unwanted": unwanted,
    "demand": app.view(
        "demand",
        """select w.price as budget, count(distinct p.price) as prices, min(p.price) as lowest
        from wishes w join products p on w.category = p.category group by all""",
    ),
    "best": app.view(
        "best", "select shop, sum(price) as total from trades group by all order by 2 desc limit 2"
    ),
}
for name, step in (STREAMS | TABLES).items():
    step.to(f"out-{name}")

if path := os.environ.get("MARKET_HELD"):
    from flowlog.streams.runtime.version_guard import VersionGuard

    def admit(guard, polled, has_task):
        held = Path(path).read_text().split()
        return guard._held.admit(polled, lambda part: 0 if part[0] in held else None, has_task)

    VersionGuard.admit = admit
