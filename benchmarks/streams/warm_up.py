"""Run a peer until its rate has settled, and choose its number of threads on the way."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from benchmarks.streams.frameworks import Peer

_GAIN_MAX: Final = 1.1


def has_settled(rates: Sequence[float]) -> bool:
    """Whether the latest rate is at most a tenth above the best one before it."""
    return len(rates) > 1 and rates[-1] <= _GAIN_MAX * max(rates[:-1])


def warm_up(
    peer: Peer, rate_of: Callable[[Peer], float], thread_counts: Sequence[int], runs_max: int
) -> tuple[Peer, bool]:
    """Return the peer with its fastest thread count, and whether its rate settled.

    The first count warms the JVM in at most `runs_max` runs. Each other count then gets one run.
    """
    first, *others = (replace(peer, thread_count=count) for count in thread_counts)
    rates: list[float] = []
    while len(rates) < runs_max and not has_settled(rates):
        rates.append(rate_of(first))
    best = {first: max(rates, default=0.0)} | {other: rate_of(other) for other in others}
    return max(best, key=best.__getitem__), has_settled(rates)
