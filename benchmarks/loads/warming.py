"""Runs loads unmeasured until their rates settle: a JVM compiles its code for minutes."""

from __future__ import annotations

import time
from collections.abc import Sequence
from statistics import median
from typing import Final

from benchmarks.loads.load import Load, Size
from benchmarks.servers import Server

RUNS_COMPARED: Final = 2
GAIN_MAX: Final = 1.05


def has_settled(rates: Sequence[float]) -> bool:
    """Whether the latest runs were hardly faster than those just before."""
    if len(rates) < 2 * RUNS_COMPARED:
        return False
    before, latest = rates[-2 * RUNS_COMPARED : -RUNS_COMPARED], rates[-RUNS_COMPARED:]
    return median(latest) <= GAIN_MAX * median(before)


def warm_up(server: Server, loads: Sequence[Load], size: Size, *, limit_s: float) -> list[Load]:
    """Run the loads in turn, each until its rates have settled; return those that ran out of time.

    A load that measures only times has no rate, and runs once.
    """
    deadline = time.monotonic() + limit_s
    runs: dict[Load, list[list[float]]] = {load: [] for load in loads}
    unsettled = list(loads)
    while unsettled and time.monotonic() < deadline:
        load = unsettled.pop(0)
        parts = load.run(server, size)
        runs[load].append([part.measured.rate for part in parts if part.unit.endswith("/s")])
        if not all(map(has_settled, zip(*runs[load], strict=True))):
            unsettled.append(load)
    return unsettled
