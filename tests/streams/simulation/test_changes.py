"""Code changes on simulated workers: what is refused, and what the advised commands lead to."""

import pytest

import flowlog as fl
from flowlog.errors import FlowlogError


def deriving(step=None, version=1):
    app = fl.App("shop", partitions=2, version=version)
    counts = app.topic("in", key=str, value=int).count(name="counts")
    if step:
        step(counts)
    return app


def filtered(counts):
    counts.filter(lambda n: n < 2, name="derived").to("out")


def regrouped(counts):
    counts.group_by(lambda n: n % 2, name="by", key=int).count(name="derived").to("out")


@pytest.mark.parametrize("step", [filtered, regrouped])
def test_a_derived_table_that_was_removed_does_not_start_on_its_old_rows(step):
    with deriving(step).test() as t:
        t.send("in", 1, key="a")
        t.deploy(deriving(step))
        t.deploy(deriving())
        t.send("in", 1, key="a")
        with pytest.raises(FlowlogError, match="has run without derived"):
            t.deploy(deriving(step))
