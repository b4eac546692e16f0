"""The limit for map and filter: a loop of decode, function and encode, without a framework."""

from __future__ import annotations

import time
from itertools import islice
from pathlib import Path
from statistics import median
from typing import Final

import msgspec

from benchmarks.streams.events import rows
from benchmarks.streams.programs.flowlog_jobs import if_watched, in_euros
from benchmarks.streams.programs.model import Bid

FUNCTIONS: Final = {"q1": in_euros, "q2": if_watched}


def bare_loop_us(job: str, bids: Path) -> float:
    """CPU microseconds per event, as the median of five passes over the first 100,000 bids."""
    values = [value for _, value, _ in islice(rows(bids), 100_000)]
    decode, encode = msgspec.json.Decoder(Bid).decode, msgspec.json.Encoder().encode
    function, passes_s = FUNCTIONS[job], []
    for _ in range(5):
        before_s = time.thread_time()
        for value in values:
            if (result := function(decode(value))) is not None:
                encode(result)
        passes_s.append(time.thread_time() - before_s)
    return median(passes_s) * 1e6 / len(values)
