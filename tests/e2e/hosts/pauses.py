"""How long each result took, from when it was due to when it was readable.

A result is due once the cluster has acknowledged its order, so the producer's own wait does not count.
That of a window is due once every partition has acknowledged an order from after the window's end.
"""

from __future__ import annotations

import math
import threading
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from tests.e2e.hosts.app import WINDOW_MS
from tests.e2e.hosts.checker import Row, batch_results
from tests.e2e.hosts.load import KEYS, SentOrder


class Wait(NamedTuple):
    """Of one result. A time is infinite until it has come."""

    kind: str
    due_s: float
    readable_s: float


class Arrivals:
    """When the results were first read.

    A later result of the same name stands for one that is missing, because the view skips rows.
    It is the checker that finds lost results.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._times = defaultdict[tuple[str, str], list[tuple[int, float]]](list)

    def note(self, kind: str, row: Row, now_s: float) -> None:
        with self._lock:
            times = self._times[kind, row.name]
            if not times or row.number > times[-1][0]:
                times.append((row.number, now_s))

    def readable_s(self, kind: str, row: Row) -> float:
        with self._lock:
            times = self._times[kind, row.name]
            index = bisect_left(times, (row.number,))
            return times[index][1] if index < len(times) else math.inf


def waits(sent: Sequence[SentOrder], arrivals: Arrivals) -> Iterator[Wait]:
    """One for each result that these orders must give."""
    acknowledged = {(one.order.customer, one.order.number): one.acknowledged_s for one in sent}
    times = [one.order.at for one in sent]

    def window_due_s(number: int) -> float:
        closing = sent[bisect_left(times, (number + 1) * WINDOW_MS)].order
        return max(acknowledged.get((key, closing.number), math.inf) for key in KEYS)

    for kind, rows in batch_results([one.order for one in sent]).items():
        for row in rows:
            due_s = window_due_s(row.number) if kind == "window" else acknowledged[row[:2]]
            yield Wait(kind, due_s, arrivals.readable_s(kind, row))


def longest_pauses(found: Iterable[Wait], *, now_s: float) -> dict[str, float]:
    """By kind. A result that has not come has waited until now."""
    pauses = defaultdict[str, float](float)
    for wait in found:
        pauses[wait.kind] = max(pauses[wait.kind], min(wait.readable_s, now_s) - wait.due_s)
    return dict(pauses)
