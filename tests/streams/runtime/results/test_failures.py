"""What becomes of a failure that no record is behind, as one in a table's own step."""

from __future__ import annotations

import pytest

import flowlog as fl
from flowlog.streams.errors import ProcessingError
from flowlog.streams.on_error import SKIP, STOP, Dlq, OnError
from flowlog.streams.runtime.results.counters import Tally
from flowlog.streams.runtime.results.failures import Failures
from flowlog.streams.runtime.results.outputs import Outputs
from flowlog.streams.runtime.results.step_inputs import StepInputs


def inputs():
    app = fl.App("shop")
    app.topic("orders", value=str).count(name="counts")
    return StepInputs(app.topology(), app.topology().sub_topologies[0], 0)


@pytest.mark.parametrize("policy", [SKIP, Dlq()])
def test_a_failure_without_a_record_is_skipped_where_the_app_goes_on(policy: OnError) -> None:
    tally = Tally()
    failures = Failures("shop", policy, Outputs(lambda *_: None), tally, inputs())
    failures.handle(ValueError("bad"), None, None)
    assert tally.steps == {"?": {"skipped": 1}}


def test_a_failure_without_a_record_stops_an_app_that_stops() -> None:
    with pytest.raises(ProcessingError, match="bad"):
        Failures("shop", STOP, Outputs(lambda *_: None), Tally(), inputs()).handle(
            ValueError("bad"), None, None
        )
