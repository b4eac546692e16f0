"""A producer with acks=0 waits for nothing: it closes its connection right after its last request."""

from __future__ import annotations

import struct

import anyio
import pytest
from kio.schema.errors import ErrorCode

from flowlog.records.builder import build_batch
from flowlog.records.record import Record

from .disk_client import NOW_MS, PRODUCE, create, read
from .local_broker import LocalBroker
from .raw_client import RawClient

pytestmark = pytest.mark.anyio


def unacknowledged(value: bytes) -> bytes:
    """A Produce request with acks=0 for partition 0 of the topic "a"."""
    batch = bytes(build_batch([Record(None, value, (), NOW_MS)]))
    header = struct.pack(">hhih", PRODUCE, 7, 0, -1)
    frame = header + struct.pack(">hhiih1siii", -1, 0, 9000, 1, 1, b"a", 1, 0, len(batch)) + batch
    return struct.pack(">i", len(frame)) + frame


@pytest.mark.parametrize("count", [20, 60], ids=["few", "reading is paused"])
async def test_requests_that_arrived_before_the_close_are_appended(count: int) -> None:
    values = [b"%d" % n for n in range(count)]
    async with LocalBroker() as broker, await RawClient.connect(broker.bootstrap) as client:
        assert await create(client, "a", flush_messages="1") is ErrorCode.none
        host, port = broker.bootstrap.split(":")
        async with await anyio.connect_tcp(host, int(port)) as producer:
            await producer.send(b"".join(map(unacknowledged, values)))
            await producer.send_eof()
            with pytest.raises(anyio.EndOfStream):
                await producer.receive()
        assert await read(client, "a") == values
