"""What an app must not write again while `flowlog dev` or `flowlog run` recomputes it. A stored format.

A *recompute* deletes the app's state after its code or files have changed, and processes the input
again. Unaffected outputs would otherwise get duplicates.
"""

from __future__ import annotations

import msgspec


class KeptResults(msgspec.Struct, frozen=True):
    """The outputs and steps that a recompute holds back, and up to where.

    A recompute reads all input again, also for the outputs that no change has reached.

    topics: those outputs. They get nothing until the app is where it was before.
    steps: those that call other systems, and do not run until then.
    offsets: by input topic and partition, up to where the app had read.
    times_ms: likewise, the stream time of the task that read it.
    """

    topics: tuple[str, ...]
    steps: tuple[str, ...]
    offsets: dict[str, dict[int, int]]
    times_ms: dict[str, dict[int, int]]
