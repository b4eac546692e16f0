"""A restore writes only each key's last row of a poll, and ends as if it had written all."""

from __future__ import annotations

import random
from contextlib import closing
from types import SimpleNamespace

import pytest

import flowlog as fl
from flowlog.records.batch import HEADER_BYTES
from flowlog.records.builder import build_batch
from flowlog.records.native import codec
from flowlog.records.record import Record
from flowlog.streams.state.entry import pack_value
from flowlog.streams.state.rocks import RocksStore
from flowlog.streams.stored.changelog import INPUTS_KEY, Restoring, encode_inputs


def native(records):
    batch, messages = build_batch(records), []
    codec.read_messages(batch, batch[HEADER_BYTES:], "changelog", 0, 0, messages)
    return messages


def plain(records):
    return [
        SimpleNamespace(
            key=lambda one=one: one.key,
            value=lambda one=one: one.value,
            timestamp=lambda one=one: (1, one.timestamp_ms),
            offset=lambda offset=offset: offset,
        )
        for offset, one in enumerate(records)
    ]


@pytest.mark.parametrize(
    "as_messages",
    [plain, pytest.param(native, marks=pytest.mark.skipif(codec is None, reason="no codec"))],
)
def test_after_each_poll_the_store_has_the_changelog_up_to_its_position(tmp_path, as_messages):
    app, draw = fl.App("app"), random.Random(1)
    app.topic("lines", value=str).count(name="seen")
    [(_, node)] = app.topology().stores()
    records = []
    for number in range(600):
        key = draw.choice([None, b"", INPUTS_KEY, *(b"%d" % n for n in range(9))])
        value = draw.choice([None, b"", draw.randbytes(9)])
        value = encode_inputs({"lines": ("id", number)}) if key == INPUTS_KEY else value
        records.append(Record(key, value, (), draw.randrange(-1, 2**50)))
    messages, start, rows, inputs = as_messages(records), 0, {}, {}
    with closing(RocksStore(tmp_path)) as store:
        restoring = Restoring(node, store, -1)
        while start < len(records):
            end = min(len(records), start + draw.randint(1, 40))
            restoring.apply(messages[start:end])
            for number, one in enumerate(records[start:end], start):
                if one.key == INPUTS_KEY:
                    inputs = {"lines": ("id", number)}
                elif one.value is None:
                    rows.pop(one.key, None)
                elif one.key is not None:
                    rows[one.key] = pack_value(one.timestamp_ms, one.value)
            assert dict(store.scan(b"", None)) == rows
            assert (store.position().changelog_offset, store.position().inputs) == (end, inputs)
            start = end
