"""What the template accepts, the general codec reads the same; and both write the same response."""

from __future__ import annotations

import random
import struct
from uuid import UUID

import pytest

from flowlog.wire import codec, messages
from flowlog.wire.framing import frame, read_request_header, response_start
from flowlog.wire.produce import (
    ProducePartitionResult,
    ProduceRequest,
    ProduceTopic,
    ProduceTopicResult,
    read_produce_request,
    write_produce_response,
)
from flowlog.wire.small_produce import MISSES_PER_TEMPLATE, SmallProduce, SmallProduceReader
from tests.wire.samples import damaged, examples

every_version = pytest.mark.parametrize("version", range(5, 14))


def framed(
    version: int,
    *batches: bytes | None,
    topic: str = "orders",
    acks: int = -1,
    transactional_id: str | None = None,
) -> bytes:
    m = messages.produce
    rows = [m.PartitionProduceData(index=3 + i, records=batch) for i, batch in enumerate(batches)]
    topics = [m.TopicProduceData(name=topic, topic_id=UUID(int=7), partition_data=rows)]
    request = m.ProduceRequest(
        transactional_id=transactional_id, acks=acks, timeout_ms=500, topic_data=topics
    )
    header = struct.pack(">hhih2s", 0, version, 77, 2, b"me") + (b"\0" if version >= 9 else b"")
    body = codec.write_request(0, version, request)
    return frame(len(header) + len(body)) + header + body


def check_agrees(small: SmallProduce, data: bytes) -> None:
    assert data[:4] == frame(len(data) - 4)
    header, body_start = read_request_header(data[4:])
    template, version = small.template, header.api_version
    assert header[:3] == (0, template.version, small.correlation_id)
    topic = ProduceTopic(
        template.topic, template.topic_id, [(small.index, memoryview(small.batch))]
    )
    request = ProduceRequest(None, template.acks, template.timeout_ms, [topic])
    assert read_produce_request(version, data[4 + body_start :]) == request
    assert template.acks in (-1, 1)
    row = ProducePartitionResult(small.index, 0, 11, 12, 13)
    body = write_produce_response(version, [ProduceTopicResult(topic.name, topic.topic_id, [row])])
    start = response_start(0, version, header.correlation_id, len(body))
    assert template.response(small, 11, 12, 13) == start + body


@every_version
def test_batches_of_any_size_are_read_with_one_template(version: int) -> None:
    reader = SmallProduceReader(20_000)
    for size in (0, 1, 126, 127, 300, 16_382, 16_383):
        data = framed(version, b"x" * size)
        small = reader.read(data)
        assert small is not None
        check_agrees(small, data)


@every_version
def test_damaged_requests_are_left_alone_or_read_as_by_the_general_codec(version: int) -> None:
    rng, whole = random.Random(version), framed(version, b"batch")
    used = SmallProduceReader(1_000)
    used.read(whole)
    for _ in range(examples(500)):
        rest = damaged(whole[4:], rng)
        data = frame(len(rest)) + rest
        for reader in (used, SmallProduceReader(1_000)):
            if (small := reader.read(data)) is not None:
                check_agrees(small, data)


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(framed(9, b"a", acks=0), id="no response"),
        pytest.param(framed(9, b"a", transactional_id="t"), id="transactional"),
        pytest.param(framed(9, b"a", b"b"), id="two partitions"),
        pytest.param(framed(9, None), id="no records"),
        pytest.param(framed(9, b"a" * 1_000), id="too large"),
        pytest.param(framed(4, b"a"), id="old version"),
        pytest.param(framed(9, b"a")[:-1], id="incomplete"),
        pytest.param(framed(9, b"a") * 2, id="two requests"),
    ],
)
def test_other_requests_are_left_alone(data: bytes) -> None:
    assert SmallProduceReader(1_000).read(data) is None


def test_a_client_that_changes_its_topic_gets_a_new_template_after_a_while() -> None:
    reader = SmallProduceReader(1_000)
    reader.read(framed(9, b"a"))
    *missed, last = (
        reader.read(framed(9, b"a", topic="b")) for _ in range(MISSES_PER_TEMPLATE + 1)
    )
    assert not any(missed)
    assert last is not None
    assert last.template.topic == "b"
