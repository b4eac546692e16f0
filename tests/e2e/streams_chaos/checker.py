"""Compares results with the batch answer; each difference is a line."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Any

from tests.e2e.streams_chaos.history import Results

SHOWN = 5


def differences(expected: Results, found: Results) -> list[str]:
    """What is missing, there twice, or wrong; nothing if all is well."""
    lines = compare("sale", expected.sales, found.sales)
    lines += compare("answer", expected.asked, found.asked)
    lines += compare("closed window", expected.closed, found.closed)
    if found.late:
        lines.append(f"{found.late} sales were said to be late")
    totals = expected.totals["batch"]
    for place, there in found.totals.items():
        if there != totals:
            lines.append(f"totals in {place}: {there} and not {totals}")
    return lines


def compare(what: str, expected: Iterable[Any], found: Iterable[Any]) -> list[str]:
    wanted, there = Counter(expected), Counter(found)
    missing, surplus = sorted(wanted - there), sorted(there - wanted)
    lines = []
    if missing:
        lines.append(f"{len(missing)} times a {what} is missing: {missing[:SHOWN]}")
    if surplus:
        lines.append(f"{len(surplus)} times a {what} is too much: {surplus[:SHOWN]}")
    return lines
