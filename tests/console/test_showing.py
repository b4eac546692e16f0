"""What the search finds, when a record counts as cut, and the state that an app is shown in."""

import json
from base64 import b64decode
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.client.records import ReceivedRecord
from flowlog.console.api.apps import _state
from flowlog.console.decoding import PREVIEW_LENGTH, Decoder, unescaped
from flowlog.registry.display import Decoded
from flowlog.streams.activity.report import WorkerReport
from flowlog.streams.activity.summary import AppActivity, WorkerActivity


@given(st.text())
def test_the_search_sees_the_text_that_json_has_escaped(text):
    assert unescaped(json.dumps([text, 2**70])) == f'["{text}", {2**70}]'


def test_a_decoded_value_is_cut_if_its_bytes_are():
    """Downloads and copies take the bytes of a record that is not cut as they are."""
    text = "é" * (PREVIEW_LENGTH - 10)
    data = b"\0\0\0\0\1" + text.encode()
    decoder = Decoder(SimpleNamespace(decode=lambda _: Decoded("avro", f'"{text}"'.encode())))
    record = ReceivedRecord("orders", 0, 0, 0, None, data)
    assert decoder.document(record)["is_cut"]
    assert b64decode(decoder.document(record, whole=True)["value"]["base64"]) == data


@pytest.mark.parametrize(
    ("dead_count", "state"), [(0, "running"), (1, "degraded"), (2, "unreachable")]
)
def test_an_app_is_unreachable_only_if_all_its_workers_are(dead_count, state):
    living = WorkerActivity("m", "h", "h:1", "ok", report=WorkerReport(app="shop", run_id="1"))
    dead = WorkerActivity("n", "h", "h:2", "unreachable")
    assert _state(AppActivity("shop", (dead,) * dead_count + (living,) * (2 - dead_count))) == state
