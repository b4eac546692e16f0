"""Encodes server-sent events (SSE), and makes the HTTP response that streams them."""

from __future__ import annotations

from collections.abc import AsyncIterable
from typing import Any, Final

import msgspec
from starlette.responses import StreamingResponse

KEEP_ALIVE_S: Final = 15.0
KEEP_ALIVE: Final = b":\n\n"
"""A comment. Proxies close a connection that stays silent."""


def data_line(content: Any) -> bytes:
    """The content as JSON on one line. Raw JSON may have line breaks, but only as white space."""
    encoded = msgspec.json.encode(content, enc_hook=str)
    return b"data: " + encoded.replace(b"\n", b" ").replace(b"\r", b" ") + b"\n"


def event(name: str, content: Any) -> bytes:
    """A whole event with a name."""
    return f"event: {name}\n".encode() + data_line(content) + b"\n"


def event_response(events: AsyncIterable[bytes]) -> StreamingResponse:
    """A response that proxies neither cache nor buffer."""
    headers = {"cache-control": "no-store", "x-accel-buffering": "no"}
    return StreamingResponse(events, headers=headers, media_type="text/event-stream")
