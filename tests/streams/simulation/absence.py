"""A shop whose workers are away for months: its app, seeded input with old timestamps, and the batch answer."""

import json
import random
from collections import Counter
from dataclasses import dataclass

import flowlog as fl

FIRST_MS = 1_600_000_000_000
"""In 2020, so every record is far older than any retention when it is written."""
HOUR_MS = 3_600_000
MONTH_S = 30 * 86_400
RATES = {"UK": 2, "NO": 3}
PRODUCERS_TOPICS = "orders", "customers", "rates"
"""They exist before the app starts, with the brokers' settings."""


@dataclass
class Order:
    cents: int
    at: int


@dataclass
class Sale:
    country: str
    cents: int


def shop():
    app = fl.App("shop", partitions=2)
    orders = app.topic("orders", key=str, value=Order, ts=lambda order: order.at)
    rates = app.global_table("rates", value=int)

    @app.join(orders, app.table("customers", value=str))
    def sales(order: Order, country: str) -> Sale:
        return Sale(country, order.cents * (rates.get(country) or 1))

    @app.table(sales, by="country")
    def revenue(total: int, sale: Sale) -> int:
        return total + sale.cents

    revenue.to("revenue")
    orders.count(name="hourly", window=fl.tumbling("1h", retention="3650d"))
    app.table("stock", value=int)
    return app


class Trade:
    """The shop's input. `write` takes a topic, a key, a value and a timestamp."""

    def __init__(self, seed, write):
        self._random, self._write = random.Random(seed), write
        self._now_ms, self._countries, self._orders, self._stock = FIRST_MS, {}, [], {}
        for country, rate in RATES.items():
            self._send("rates", country, b"%d" % rate)

    def _send(self, topic, key, value):
        self._now_ms += self._random.randrange(1, HOUR_MS // 4)
        self._write(topic, key.encode(), value, self._now_ms)

    def go_on(self, count=8):
        """New customers, orders of any customer, and changes and deletes of the stock."""
        pick = self._random
        for number in range(count):
            if number % 4 == 0:
                name = f"c{len(self._countries)}"
                self._countries[name] = pick.choice(sorted(RATES))
                self._send("customers", name, self._countries[name].encode())
            name, order = (
                pick.choice(sorted(self._countries)),
                Order(pick.randint(1, 99), self._now_ms + 1),
            )
            self._orders.append((name, order))
            self._send("orders", name, json.dumps(vars(order)).encode())
            item = f"item{pick.randrange(6)}"
            self._stock[item] = pick.choice((None, pick.randint(1, 9)))
            self._send("stock", item, self._stock[item] and b"%d" % self._stock[item])

    def batch_answer(self):
        revenue = Counter()
        for name, order in self._orders:
            revenue[self._countries[name]] += order.cents * RATES[self._countries[name]]
        hourly = Counter((name, order.at // HOUR_MS * HOUR_MS) for name, order in self._orders)
        stock = {item: count for item, count in self._stock.items() if count}
        return {"revenue": revenue, "output": revenue, "hourly": hourly, "stock": stock}


def answer_in(read):
    """The same from the app's topics. `read` gives a topic's committed messages."""

    def rows(topic):
        latest = {message.key(): message.value() for message in read(topic)}
        return {key: int(value) for key, value in latest.items() if value and value.isdigit()}

    def by_text(topic):
        return {key.decode(): value for key, value in rows(topic).items()}

    hourly = {
        (key[:-12].decode(), int.from_bytes(key[-12:-4])): count
        for key, count in rows("shop-hourly-changelog").items()
    }
    return {
        "revenue": by_text("shop-revenue-changelog"),
        "output": by_text("revenue"),
        "hourly": hourly,
        "stock": by_text("shop-stock-changelog"),
    }
