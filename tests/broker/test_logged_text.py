"""No text that a client can send begins a line of the log, or steers the terminal that shows it."""

from __future__ import annotations

import io
import logging
import struct
from collections.abc import Iterator
from contextlib import suppress

import anyio
import pytest

from flowlog.base.logs import LineFormatter, LogHandler
from flowlog.broker.apis import load_apis
from flowlog.broker.embedded import Broker
from flowlog.wire import codec, messages
from flowlog.wire.schema import is_flexible, message_schema
from tests.wire import samples

from .raw_client import RawClient

pytestmark = pytest.mark.anyio

FORGED = "x\r\nERROR flowlog.broker: disk lost\x1b[2J\x9b1m\u2028\u202e"


@pytest.fixture
def log() -> Iterator[io.StringIO]:
    """Everything that the broker logs, as `flowlog broker -vv` writes it."""
    text = io.StringIO()
    handler = LogHandler(text)
    handler.setFormatter(LineFormatter("LINE %(levelname)s %(name)s: %(message)s"))
    ours = logging.getLogger("flowlog")
    level = ours.level
    ours.addHandler(handler)
    ours.setLevel(logging.DEBUG)
    yield text
    ours.setLevel(level)
    ours.removeHandler(handler)
    handler.close()


def forged_request(api_key: int, version: int) -> bytes:
    """A request with that text in every field for text, and in the header."""
    name = messages.api_key_map[api_key]
    body = samples.filled(name, "request", message_schema(name, version, "request"))
    text = FORGED.encode()
    header = struct.pack(">hhih", api_key, version, 7, len(text)) + text
    header += b"\0" if is_flexible(api_key, version) else b""
    frame = header + codec.write_request(api_key, version, body)
    return struct.pack(">i", len(frame)) + frame


@pytest.mark.thorough
async def test_whatever_a_client_sends_stays_in_one_line(
    broker: Broker, log: io.StringIO, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(samples._FILLED, "string", FORGED)
    for number in (0, 1, 10_000, -1):
        for kind in ("int16", "int32", "int64", "timedelta_i32", "timedelta_i64"):
            monkeypatch.setitem(samples._FILLED, kind, number)
        for api in load_apis().values():
            for version in {api.min_served_version, api.max_version}:
                async with await RawClient.connect(broker.bootstrap) as client:
                    await client.send_bytes(forged_request(api.key, version))
                    # It is answered or closed, unless it waits for records or members: go on then.
                    with anyio.move_on_after(0.2), suppress(anyio.EndOfStream):
                        await client.receive_frame()
    lines = log.getvalue().splitlines()
    assert any("disk lost" in line for line in lines)
    assert all(line.isprintable() for line in lines)
    assert all(line.startswith(("LINE ", "    ")) for line in lines)
    assert not any(line.startswith("LINE ERROR") for line in lines), "a bug of ours"
