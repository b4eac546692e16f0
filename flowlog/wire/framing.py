"""Kafka protocol: splits a connection's bytes into frames, and handles request and response headers.

In a frame, a message follows its size: four bytes, signed, big-endian.
"""

from __future__ import annotations

from collections.abc import Iterable
from struct import Struct
from typing import Final, NamedTuple

from .primitives import MALFORMED, Buffer, ProtocolError, read_nullable_string, skip_tags
from .schema import has_flexible_header, is_flexible

MAX_FRAME_BYTES: Final = 100 * 1024 * 1024
"""The default bound, as Kafka's `socket.request.max.bytes`."""


SIZE_BYTES: Final = 4
_size: Final = Struct(">i")

ROOM_BYTES_MIN: Final = 64 * 1024
ROOM_BYTES_MAX: Final = 1024 * 1024
GROWTH_MAX: Final = 32
"""The room is at most so many times what has arrived: announcing a size costs a client nothing."""


class FrameReader:
    """A reader that splits a byte stream into frames.

    They are returned as views, and copied only when necessary.

    A frame that lies whole inside the bytes of one `feed` is a view of them. One that spans several
    is gathered in a buffer that grows with what has arrived; each byte is copied a few times at
    most, however the stream is cut. The rest of a large frame can be read straight into its `room`.
    """

    def __init__(self, max_frame_bytes: int = MAX_FRAME_BYTES) -> None:
        self.max_frame_bytes = max_frame_bytes
        """The largest frame, without its size; may be changed between frames."""
        self._input: Buffer = b""
        self._position = 0
        self._may_grow = False
        self.room_bytes = 0
        """How much of `room` is still empty."""

    @property
    def pending_bytes(self) -> int:
        """The number of bytes that have arrived but were not yet returned in a frame."""
        return len(self._input) - self._position - self.room_bytes

    @property
    def announced_bytes(self) -> int:
        """The declared size of the incomplete frame; 0 if there is none."""
        if len(self._input) - self._position < SIZE_BYTES:
            return 0
        size: int = _size.unpack_from(self._input, self._position)[0]
        return size

    def room(self) -> memoryview | None:
        """The place for the missing bytes of a large frame. Once there is one, `fill` it, not `feed`."""
        if not self.room_bytes:
            pending_bytes = len(self._input) - self._position
            missing_bytes = SIZE_BYTES + self.announced_bytes - pending_bytes
            is_worthwhile = missing_bytes >= max(ROOM_BYTES_MIN, pending_bytes)
            if not is_worthwhile or missing_bytes > min(ROOM_BYTES_MAX, GROWTH_MAX * pending_bytes):
                return None
            whole = bytearray(pending_bytes + missing_bytes)
            memoryview(whole)[:pending_bytes] = memoryview(self._input)[self._position :]
            self._input = whole
            self._position = 0
            self.room_bytes = missing_bytes
        return memoryview(self._input)[-self.room_bytes :]

    def fill(self, size_bytes: int) -> Iterable[memoryview]:
        """So many bytes were written to the start of `room`; return the frame if it is whole now."""
        self.room_bytes -= size_bytes
        if self.room_bytes:
            return ()
        whole = memoryview(self._input)
        self._input = b""
        return (whole[SIZE_BYTES:],)

    def split(self, data: Buffer) -> Iterable[memoryview]:
        """`feed`, then each `next_frame`. Most reads bring exactly one frame, which costs less."""
        if self._position == len(self._input) and len(data) >= SIZE_BYTES:
            (frame_bytes,) = _size.unpack_from(data)
            if len(data) - SIZE_BYTES == frame_bytes <= self.max_frame_bytes:
                self._input = b""
                self._position = 0
                return (memoryview(data)[SIZE_BYTES:],)
        self.feed(data)
        return iter(self.next_frame, None)

    def feed(self, data: Buffer) -> None:
        """Take bytes as they arrive; keeps `data`, so the caller must not change it any more.

        Only `next_frame` enforces the size limit: call it until it returns `None` before feeding.
        """
        if self._position == len(self._input):
            self._input = data
            self._position = 0
            self._may_grow = False
        elif self._may_grow:
            self._input += data  # type: ignore[operator]
        else:
            # The old buffer has exported views and cannot grow, so move the rest to a new one.
            rest = bytearray(memoryview(self._input)[self._position :])
            rest += data
            self._input = rest
            self._position = 0
            self._may_grow = True

    def next_frame(self) -> memoryview | None:
        """The next whole frame without its size, or `None` until more is fed.

        Raises:
            ProtocolError: the size is negative or above `max_frame_bytes`; the stream is lost.
        """
        start = self._position + SIZE_BYTES
        if start > len(self._input):
            return None
        (frame_bytes,) = _size.unpack_from(self._input, self._position)
        if not 0 <= frame_bytes <= self.max_frame_bytes:
            raise ProtocolError(
                f"a frame of {frame_bytes} bytes; {self.max_frame_bytes} are allowed"
            )
        stop = start + frame_bytes
        if stop > len(self._input):
            return None
        self._position = stop
        self._may_grow = False
        return memoryview(self._input)[start:stop]


def frame(payload_bytes: int) -> bytes:
    """The size prefix for a message of `payload_bytes`, including its header."""
    return _size.pack(payload_bytes)


API_VERSIONS_KEY: Final = 18

_request_start: Final = Struct(">hhi")
_legacy_response: Final = Struct(">ii")
_flexible_response: Final = Struct(">iix")
_LEGACY_HEADER_BYTES: Final = 4
_FLEXIBLE_HEADER_BYTES: Final = 5


_REST_POSITION: Final = _request_start.size
_KEPT_HEADER_BYTES: Final = 256


class RequestHeader(NamedTuple):
    """The header of a request."""

    api_key: int
    api_version: int
    correlation_id: int
    client_id: str | None


def read_request_header(frame: Buffer) -> tuple[RequestHeader, int]:
    """Read a frame's header; return it and where the body begins.

    For an unknown API or version, the position is just after the client id. The caller cannot read
    such a body, but can still respond with the correlation id.

    Raises:
        ProtocolError: the frame does not begin with a request header.
    """
    try:
        api_key, api_version, correlation_id = _request_start.unpack_from(frame)
        client_id, position = read_nullable_string(frame, _request_start.size, len(frame))
        if has_flexible_header(api_key, api_version):
            position = skip_tags(frame, position, len(frame))
    except MALFORMED as error:
        raise ProtocolError(f"malformed request header: {error}") from None
    return RequestHeader(api_key, api_version, correlation_id, client_id), position


class HeaderReader:
    """A reader of one connection's request headers.

    They mostly differ in the correlation id alone.
    """

    __slots__ = ("_api", "_body_start", "_client_id", "_rest")

    def __init__(self) -> None:
        self._api: tuple[int, int] | None = None
        self._client_id: str | None = None
        self._rest = b"?"  # the bytes of client id and tags
        self._body_start = 0

    def read(self, frame: Buffer) -> tuple[RequestHeader, int]:
        """As `read_request_header`."""
        if frame[_REST_POSITION : self._body_start] == self._rest:
            api_key, api_version, correlation_id = _request_start.unpack_from(frame)
            if (api_key, api_version) == self._api:
                fields = api_key, api_version, correlation_id, self._client_id
                return tuple.__new__(RequestHeader, fields), self._body_start
        header, body_start = read_request_header(frame)
        if body_start <= _KEPT_HEADER_BYTES:
            self._api = header[:2]
            self._client_id = header.client_id
            self._rest = bytes(frame[_REST_POSITION:body_start])
            self._body_start = body_start
        return header, body_start


def response_start(api_key: int, api_version: int, correlation_id: int, body_bytes: int) -> bytes:
    """The bytes before a response body: the frame size and the header.

    Only ApiVersions responds to an unknown version; that response is written as version 0.
    """
    if api_key != API_VERSIONS_KEY and is_flexible(api_key, api_version):
        return _flexible_response.pack(body_bytes + _FLEXIBLE_HEADER_BYTES, correlation_id)
    return _legacy_response.pack(body_bytes + _LEGACY_HEADER_BYTES, correlation_id)
