"""flowlog's job on frames. It has its own module so that no other job loads Polars."""

from __future__ import annotations

from typing import Annotated

import polars as pl

import flowlog as fl
from benchmarks.streams.programs.model import Bid


def channel_totals(app: fl.App, bids: fl.Topic[str, Bid], target: str) -> None:
    """The sum of each channel's bids of 1,000 or more."""

    @app.stream(bids)
    def partial(frame: pl.DataFrame) -> Annotated[pl.DataFrame, int]:
        serious = frame.filter(pl.col("price") >= 1_000)
        return serious.group_by(_key="channel").agg(pl.max("_timestamp"), value=pl.sum("price"))

    app.table(partial, name="totals", agg=fl.agg(total=fl.sum(int))).to(target)
