"""The batch computation of the app's results, and their comparison with those that were found."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from tests.e2e.hosts.app import WINDOW_MS, Order
from tests.e2e.hosts.load import DISCOUNTS
from tests.e2e.streams_chaos.checker import compare


class Row(NamedTuple):
    """A `Result` of the app."""

    name: str
    number: int
    value: int


def row_of(encoded: bytes) -> Row:
    fields = json.loads(encoded)
    return Row(*(fields[name] for name in Row._fields))


def batch_results(orders: Sequence[Order]) -> dict[str, list[Row]]:
    """By kind. The window of the last orders stays open, and the view has each row that was true."""
    results = defaultdict[str, list[Row]](list)
    balances, windows = Counter[str](), Counter[tuple[str, int]]()
    for order in orders:
        balances[order.customer] += order.amount
        windows[order.shop, order.at // WINDOW_MS] += order.amount
        price, balance = order.amount - DISCOUNTS[order.customer], balances[order.customer]
        values = {"join": price, "call": 2 * order.amount, "aggregate": balance, "view": balance}
        for kind, value in (values | {"sink": price}).items():
            results[kind].append(Row(order.customer, order.number, value))
    last = max((number for _, number in windows), default=0)
    closed = [Row(*window, total) for window, total in windows.items() if window[1] < last]
    return {"window": closed, **results}


def differences(orders: Sequence[Order], found: Mapping[str, Sequence[Row]]) -> list[str]:
    """A line for each kind of result that is lost, doubled or wrong."""
    lines = []
    for kind, expected in batch_results(orders).items():
        if kind == "view":  # It may skip rows, but not the last ones.
            lines += compare("row of the view", set(found[kind]) & set(expected), set(found[kind]))
            lines += compare("last row of the view", _last(expected), _last(found[kind]))
        else:
            lines += compare(f"result of the {kind}", expected, found[kind])
    return lines


def _last(rows: Iterable[Row]) -> Iterable[Row]:
    return {row.name: row for row in rows}.values()
