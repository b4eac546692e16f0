"""Run a peer until it is warm, and choose its number of threads on the way."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from benchmarks.streams.drain import Drained
from benchmarks.streams.frameworks import Peer

COMPILER_SHARE_LIMIT: Final = 0.1
"""A warm JVM spends less of its CPU time compiling."""
_GAIN_MAX: Final = 1.1


def has_settled(rates: Sequence[float]) -> bool:
    """Whether the latest rate is at most a tenth above the best one before it."""
    return len(rates) > 1 and rates[-1] <= _GAIN_MAX * max(rates[:-1])


def warm_up(
    peer: Peer, run: Callable[[Peer], Drained], thread_counts: Sequence[int], runs_max: int
) -> tuple[Peer, bool]:
    """Return the peer with its fastest thread count, and whether its rate settled.

    The first count runs until the rate has settled and the JVM compiles little, or `runs_max` times.
    Each other count then gets one run. A peer without a JIT runs only to compare thread counts, and
    one with processes takes the first count.
    """
    first, *others = (replace(peer, thread_count=count) for count in thread_counts)
    if not peer.has_jit:
        if peer.runs_processes or not others:
            return first, True
        return max(first, *others, key=lambda one: run(one).rate), True
    rates: list[float] = []
    for _ in range(runs_max):
        rates.append((done := run(first)).rate)
        if has_settled(rates) and done.compiler_share < COMPILER_SHARE_LIMIT:
            break
    best = {first: max(rates, default=0.0)} | {other: run(other).rate for other in others}
    return max(best, key=best.__getitem__), has_settled(rates)
