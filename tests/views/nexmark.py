"""Nexmark's events, and its queries in DuckDB's SQL. Windows are short, so that few events fill several.

Source: Tucker et al., "NEXMark", for q1 to q8; the Nexmark suites of Apache Beam and Flink for the others.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from random import Random
from typing import NamedTuple

import flowlog as fl
from tests.streams.arrivals import Sent

from .in_time import START_MS, moment


@dataclass
class Person:
    id: int
    name: str
    city: str
    state: str
    date_time: datetime


@dataclass
class Auction:
    id: int
    item_name: str
    reserve: int
    date_time: datetime
    expires: datetime
    seller: int
    category: int


@dataclass
class Bid:
    auction: int
    bidder: int
    price: int
    channel: str
    url: str
    date_time: datetime
    extra: str


@dataclass
class Note:
    id: int
    text: str


def new_app() -> fl.App:
    app = fl.App("nexmark")
    for name, value in ("person", Person), ("auction", Auction), ("bid", Bid):
        app.topic(name, value=value, ts="date_time")
    app.table("side_input", value=Note)
    return app


def events(seed: int) -> list[Sent]:
    """Half a minute of auctions, which last up to ten seconds. No two bids have the same time."""
    random, sent = Random(seed), []
    for number in range(12):
        ms, state = START_MS + 2_000 * number, random.choice(("OR", "ID", "CA", "WA"))
        sent.append(
            Sent("person", str(number), Person(number, f"p{number}", "Bend", state, moment(ms)), ms)
        )
        sent.append(Sent("side_input", str(number), Note(number, f"note {number}"), ms))
    for number in range(20):
        ms = START_MS + 1_200 * number + 500
        times = moment(ms), moment(ms + random.randint(2_000, 10_000))
        seller, category = min(11, random.randint(0, 1) + number // 2), random.randint(10, 11)
        auction = Auction(41 * number, f"item {number}", 1_000, *times, seller, category)
        sent.append(Sent("auction", str(auction.id), auction, ms))
    for offset in random.sample(range(30_000), 90):
        auction = 41 * max(0, offset // 1_200 - random.randint(0, 5))
        bid = Bid(
            auction,
            random.randrange(8),
            round(10 ** random.uniform(2, 7.5)),
            random.choice(("Apple", "Google", "Facebook", "Baidu", "channel-7")),
            "https://example.com/a/b/c/item.htm?query=1" + random.choice(("", "&channel_id=7")),
            moment(START_MS + offset),
            "c" * random.randrange(4),
        )
        sent.append(Sent("bid", str(auction), bid, START_MS + offset))
    return sent


class Query(NamedTuple):
    """`needs`: "grace" if it goes by event time, "keep" if it keeps streams, or neither."""

    sql: str
    needs: str = ""


_DURING = """a.id = b.auction and b.date_time between a.date_time and a.expires
    and b.date_time <= a.date_time + interval 10 second"""
"""The last bound is the longest auction. It lets the join forget."""
_WINNERS = f"""select a.id, a.seller, a.category, a.expires, b.bidder, b.price, b.date_time
    from auction a join bid b on {_DURING}
    qualify row_number() over (partition by a.id order by b.price desc, b.date_time) = 1"""
_TEN = "time_bucket(interval 10 second, date_time)"
_RANKS = "price < 10000", "price >= 10000 and price < 1000000", "price >= 1000000"


def _by_rank(*aggregates: str) -> str:
    filters = ["", *(f" filter ({rank})" for rank in _RANKS)]
    return ", ".join(aggregate + one for aggregate in aggregates for one in filters)


_COUNTS = _by_rank("count(*)", "count(distinct bidder)", "count(distinct auction)")
_DAY = "strftime(date_time, '%Y-%m-%d') as day"

QUERIES = {
    "q0": Query("select auction, bidder, price, date_time, extra from bid"),
    "q1": Query("select auction, bidder, 0.908 * price as price, date_time, extra from bid"),
    "q2": Query("select auction, price from bid where auction % 123 = 0"),
    "q3": Query(
        """select p.name, p.city, p.state, a.id from auction a join person p on a.seller = p.id
        where a.category = 10 and p.state in ('OR', 'ID', 'CA')""",
        "keep",
    ),
    "q4": Query(
        f"""select category, avg(price) from (
            select a.id, a.category, max(b.price) as price from auction a join bid b on {_DURING} group by all
        ) group by category""",
        "grace",
    ),
    "q5": Query(
        """with counts as (
            select auction, time_bucket(interval 2 second, date_time) - hop * interval 2 second as start,
                count(*) as bids
            from bid, range(5) hops(hop) group by all
        )
        select c.start, c.auction, c.bids from counts c
        join (select start, max(bids) as most from counts group by start) m
        on c.start = m.start and c.bids >= m.most""",
        "grace",
    ),
    "q6": Query(
        f"""select seller, avg(price) from (
            select * from ({_WINNERS})
            qualify row_number() over (partition by seller order by expires desc, id) <= 10
        ) group by seller""",
        "grace",
    ),
    "q7": Query(
        f"""select b.auction, b.price, b.bidder, b.date_time from bid b
        join (select {_TEN} as start, max(price) as price from bid group by all) w on b.price = w.price
        and b.date_time >= w.start and b.date_time < w.start + interval 10 second""",
        "grace",
    ),
    "q8": Query(
        f"""select p.id, p.name, p.start from (select id, name, {_TEN} as start from person group by all) p
        join (select seller, {_TEN} as start from auction group by all) a
        on p.id = a.seller and p.start = a.start""",
        "grace",
    ),
    "q9": Query(_WINNERS, "grace"),
    "q10": Query(f"select *  exclude (url), {_DAY}, strftime(date_time, '%H:%M') as minute from bid"),
    "q11": Query(
        """select bidder, count(*), min(date_time), max(date_time) from (
            select *, count(*) filter (gap > interval 3 second) over (partition by bidder order by date_time) as visit
            from (select bidder, date_time,
                date_time - lag(date_time) over (partition by bidder order by date_time) as gap from bid)
        ) group by bidder, visit""",
        "grace",
    ),
    "q13": Query("select b.auction, b.price, s.text from bid b join side_input s on b.auction % 10 = s.id", "keep"),
    "q14": Query(
        """select auction, bidder, 0.908 * price as price, case
                when hour(date_time) between 8 and 18 then 'day'
                when hour(date_time) <= 6 or hour(date_time) >= 20 then 'night' else 'other' end as period,
            length(extra) - length(replace(extra, 'c', '')) as letters
        from bid where 0.908 * price > 1000000 and 0.908 * price < 50000000"""
    ),
    "q15": Query(f"select {_DAY}, {_COUNTS} from bid group by day"),
    "q16": Query(f"select channel, {_DAY}, max(strftime(date_time, '%H:%M')), {_COUNTS} from bid group by channel, day"),
    "q17": Query(
        f"""select auction, {_DAY}, {_by_rank("count(*)")}, min(price), max(price), avg(price), sum(price)
        from bid group by auction, day"""
    ),
    "q18": Query("select * from bid qualify row_number() over (partition by bidder, auction order by date_time desc) = 1"),
    "q19": Query(
        """select *, row_number() over (partition by auction order by price desc, date_time) as place
        from bid qualify place <= 10"""
    ),
    "q20": Query(
        "select b.*, a.item_name, a.seller from bid b join auction a on b.auction = a.id where a.category = 10",
        "keep",
    ),
    "q21": Query(
        """select auction, bidder, price, channel, case lower(channel)
                when 'apple' then '0' when 'google' then '1' when 'facebook' then '2' when 'baidu' then '3'
                else regexp_extract(url, '[&?]channel_id=([^&]*)', 1) end as channel_id
        from bid where channel_id <> ''"""
    ),
    "q22": Query(
        """select auction, bidder, price, channel, split_part(url, '/', 4) as first,
            split_part(url, '/', 5) as second, split_part(url, '/', 6) as third from bid"""
    ),
}  # fmt: skip

BY_PROCESSING_TIME = (
    "select bidder, time_bucket(interval 10 second, now()), count(*) from bid group by all"
)
"""q12."""
