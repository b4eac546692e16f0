"""flowlog's jobs on frames, for `flowlog_program`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Any

import polars as pl

import flowlog as fl


def add(
    job: str,
    app: fl.App,
    events: fl.Topic[str, Any],
    target: str,
    doubled: type,
    say_first: Callable[[], object],
) -> None:
    """`doubled` is the class of the map's results."""
    if job == "columns-map":

        @app.stream(events, to=app.topic(target, value=doubled))
        def double(frame: pl.DataFrame) -> pl.DataFrame:
            say_first()
            return frame.select("user", pl.col("ms") * 2, "_key", "_timestamp")

        return

    @app.stream(events)
    def partial_sums(frame: pl.DataFrame) -> Annotated[pl.DataFrame, int]:
        say_first()
        slow = frame.filter(pl.col("ms") >= 100)
        return slow.group_by(_key="page").agg(pl.max("_timestamp"), value=pl.sum("ms"))

    @app.table(partial_sums)
    def sums(total: int, ms: int) -> int:
        return total + ms

    sums.to(app.topic(target, value=int))
