"""An app with views, sorters, changing rows, stream joins, sessions and panes.

MARKET_MORE_VIEWS adds the views that need 0.4.0.

As a program, it prints lists of its repartition topics. Only the earlier lists lead to a later one.
"""

import json
import os
from dataclasses import dataclass
from datetime import datetime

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
if os.environ.get("MARKET_MORE_VIEWS"):
    STREAMS["both"] = app.view(
        "both", "select id, price from trades union all select id, -price from offers"
    )
    equal = "select t.id, o.price from trades t join offers o on t.id = o.id"
    STREAMS["equal"] = app.view("equal", equal, keep_streams=True)
    copies = "select t.shop, w.price from trades t join wishes w on t.price < w.price - 70"
    TABLES["copies"] = app.view("copies", f"{copies} and t.id % 3 = w.price % 3", keep_streams=True)
    queries = {
        "century": "select shop, count(*) as n from trades"
        " where time > now() - interval 36500 days group by all",
        "places": "select price, sum(price) over (partition by category order by price) as total"
        " from products",
        "rest": "select category from products except select category from wishes",
        "everything": "select category, sum(price) as total"
        " from (from products union all from wishes) group by all",
    }
    TABLES |= {name: app.view(name, query) for name, query in queries.items()}
for name, step in (STREAMS | TABLES).items():
    step.to(f"out-{name}")

if os.environ.get("HOLDS"):
    import holding  # noqa: F401

if __name__ == "__main__":
    parts, levels = app.topology().sub_topologies, []
    topics = {topic for part in parts for topic in part.topics if topic.endswith("-repartition")}
    while topics:
        later = {x.topic.name for part in parts if topics & set(part.topics) for x in part.writes}
        levels.append(sorted(topics - later))
        topics = later
    print(json.dumps(levels))
