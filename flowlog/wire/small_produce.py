"""The broker's fast path for small Produce requests that differ only in partition and batch.

    size, key, version | correlation id | client id … topic | partition, length, batch | tags

A producer that does not batch sends thousands of these a second. The bytes that stay the same are
compared instead of parsed, and the response is filled into a template. Anything else is left to
`produce.py`; property tests compare the two.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

import msgspec

from .framing import SIZE_BYTES, read_request_header, response_start
from .primitives import MALFORMED, read_uvarint
from .produce import (
    VERSIONS,
    ProducePartitionResult,
    ProduceRequest,
    ProduceTopicResult,
    read_produce_request,
    write_produce_response,
)
from .schema import is_flexible

PRODUCE: Final = 0
FIRST_VERSION: Final = 5
"""Older responses have no log start offset."""
MISSES_PER_TEMPLATE: Final = 16
"""Making a template costs more than using it saves, and a client may alternate between topics."""

_START: Final = Struct(">ihhi")  # size, API key, version, correlation id
_ROW: Final = Struct(">ihqqq")  # partition, error, base offset, append time, log start offset
_start: Final = _START.unpack_from
_int32: Final = Struct(">i").unpack_from
_index_length: Final = Struct(">ii").unpack_from
_acks_timeout: Final = Struct(">hi").pack
_NO_TAGS: Final = b"\0\0\0"  # of the partition, the topic and the request


class ProduceTemplate:
    """The parts of a request for one partition that do not change, and those of its response."""

    def __init__(self, version: int, client_id_and_tags: bytes, request: ProduceRequest) -> None:
        topic = request.topics[0]
        self.version = version
        self.acks = request.acks
        self.timeout_ms = request.timeout_ms
        self.topic = topic.name
        self.topic_id = topic.topic_id
        self.is_flexible = is_flexible(PRODUCE, version)
        result = ProduceTopicResult(topic.name, topic.topic_id, [ProducePartitionResult(-1)])
        body = bytes(write_produce_response(version, [result]))
        # A request names its one topic with the same bytes as a response.
        one_topic, _, self._after_row = body.rpartition(_ROW.pack(-1, 0, -1, -1, -1))
        no_transaction = b"\0" if self.is_flexible else b"\xff\xff"
        body_start = no_transaction + _acks_timeout(self.acks, self.timeout_ms) + one_topic
        self.key = version.to_bytes() + body_start
        """The same for requests that differ only in their client, partition and batch."""
        self.before_partition = client_id_and_tags + body_start
        self.partition_position = _START.size + len(self.before_partition)
        header = response_start(PRODUCE, version, 0, len(body))
        self._size = header[:SIZE_BYTES]
        self._before_row = header[8:] + one_topic
        self._pack = Struct(f">4si{len(self._before_row)}sihqqq{len(self._after_row)}s").pack

    def response(
        self, request: SmallProduce, base_offset: int, append_time_ms: int, log_start_offset: int
    ) -> bytes:
        """The framed response for a batch that was written."""
        return self._pack(
            self._size,
            request.correlation_id,
            self._before_row,
            request.index,
            0,
            base_offset,
            append_time_ms,
            log_start_offset,
            self._after_row,
        )


class SmallProduce(msgspec.Struct, gc=False):
    """A request with one batch for one partition; it has a response, and no transaction."""

    template: ProduceTemplate
    correlation_id: int
    index: int
    batch: bytes
    framed: bytes
    """The whole request, with its size."""


class SmallProduceReader:
    """A reader that recognizes the small Produce requests of one connection."""

    __slots__ = ("_frame_bytes_max", "_misses_left", "_template")

    def __init__(self, frame_bytes_max: int) -> None:
        self._frame_bytes_max = frame_bytes_max
        self._template: ProduceTemplate | None = None
        self._misses_left = 0

    def read(self, data: bytes) -> SmallProduce | None:
        """The request, if `data` is exactly one with its size; None for all other bytes."""
        try:
            size, api_key, version, correlation_id = _start(data)
            if api_key != PRODUCE or not len(data) - SIZE_BYTES == size <= self._frame_bytes_max:
                return None
            template = self._template
            if (
                template is None
                or template.version != version
                or not data.startswith(template.before_partition, _START.size)
            ) and (template := self._maybe_replace_template(data)) is None:
                return None
            position = template.partition_position
            end = len(data)
            if template.is_flexible:
                (index,) = _int32(data, position)
                length, position = read_uvarint(data, position + 4)
                length -= 1
                end -= len(_NO_TAGS)
                if not data.endswith(_NO_TAGS):
                    return None
            else:
                index, length = _index_length(data, position)
                position += 8
        except MALFORMED:
            return None
        if not 0 <= length == end - position:
            return None
        return SmallProduce(template, correlation_id, index, data[position:end], data)

    def _maybe_replace_template(self, data: bytes) -> ProduceTemplate | None:
        """Make a template that `data` matches, if it is such a request and one is due."""
        if self._misses_left:
            self._misses_left -= 1
            return None
        self._misses_left = MISSES_PER_TEMPLATE
        frame = data[SIZE_BYTES:]
        header, body_start = read_request_header(frame)
        if header.api_version not in VERSIONS or header.api_version < FIRST_VERSION:
            return None
        request = read_produce_request(header.api_version, frame[body_start:], elements_max=2)
        if request.acks not in (-1, 1) or not request.topics:
            return None
        client_id_and_tags = data[_START.size : SIZE_BYTES + body_start]
        template = ProduceTemplate(header.api_version, client_id_and_tags, request)
        if not data.startswith(template.before_partition, _START.size):
            return None  # It has a transactional id, or not exactly one topic and partition.
        self._template = template
        return template
