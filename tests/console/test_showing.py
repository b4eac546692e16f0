"""What the search finds, and the state that an app is shown in."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.console.api.apps import _state
from flowlog.console.decoding import unescaped
from flowlog.streams.runtime.activity.report import WorkerReport
from flowlog.streams.runtime.activity.summary import AppActivity, WorkerActivity


@given(st.text())
def test_the_search_sees_the_text_that_json_has_escaped(text):
    assert unescaped(json.dumps([text, 2**70])) == f'["{text}", {2**70}]'


@pytest.mark.parametrize(
    ("dead_count", "state"), [(0, "running"), (1, "degraded"), (2, "unreachable")]
)
def test_an_app_is_unreachable_only_if_all_its_workers_are(dead_count, state):
    living = WorkerActivity("m", "h", "h:1", "ok", report=WorkerReport(app="shop", run_id="1"))
    dead = WorkerActivity("n", "h", "h:2", "unreachable")
    assert _state(AppActivity("shop", (dead,) * dead_count + (living,) * (2 - dead_count))) == state
