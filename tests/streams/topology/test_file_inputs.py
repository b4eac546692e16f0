"""Which sources of files are tables, and which digests an edit changes."""

import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import flowlog as fl
from flowlog.streams.connectors.corrections import SourceChange
from flowlog.streams.topology.identity.step_digests import StepDigests
from flowlog.streams.topology.upkeep.file_inputs import FileInputs


def joined(app, rates):
    @app.join(app.topic("sales", value=dict), app.table(rates), history="1d")
    def priced(sale: dict, rate: dict) -> dict:
        return sale | rate


@pytest.mark.parametrize(
    ("declare", "is_table"),
    [
        (lambda app, rates: app.table(rates), True),
        (lambda app, rates: rates.to_table(name="last"), True),
        (lambda app, rates: rates.to_table(name="last", by_time=True), False),
        (joined, False),
    ],
)
def test_a_file_is_a_table_only_if_its_earlier_rows_of_a_key_do_not_count(declare, is_table):
    app = fl.App("shop")
    declare(app, app.source("rates", fl.io.files("rates.csv", value=dict, key="code")))
    inputs = FileInputs(app.topology())
    assert inputs.tables == ({"rates"} if is_table else set())
    assert inputs.needs_recompute("rates", SourceChange("rates.csv", "corrected")) != is_table


def digests(pattern="in/*", read=None):
    app = fl.App("shop")

    @app.stream(app.source("lines", fl.io.files(pattern)))
    def sizes(line: str) -> int:
        return len(read)

    return StepDigests(app.topology()).parts


def test_another_pattern_changes_only_its_own_digest():
    changed = digests().items() - digests("other/*").items()
    assert [name for name, _ in changed] == ["source lines's pattern"]


@pytest.mark.parametrize("frame", [pd.DataFrame, pl.DataFrame, pa.table])
def test_a_value_in_the_middle_of_a_large_frame_counts(frame):
    def of(middle):
        return digests(read=frame({"n": [0] * 100 + [middle] + [0] * 100}))

    assert of(1) == of(1) != of(2)
