"""The HTTP endpoint of a source connector that receives requests, on the worker's port.

It is there whether or not the source is reading.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from flowlog.streams.connectors.protocols import SourceInfo

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Receive, Scope, Send

START_WAIT_S: Final = 2.0
"""How long a request waits for a source that is just starting."""
_POLL_S: Final = 0.02


class Endpoint:
    """The ASGI app that passes requests to a source. `path` is "" if the connector takes none."""

    def __init__(self, info: SourceInfo | None, topic: str = "") -> None:
        self.topic = topic
        self.path = info.http_path if info else ""
        self.is_open = info is not None and info.checks_senders
        self._app: ASGIApp | None = None

    @contextmanager
    def serve(self, app: ASGIApp) -> Iterator[None]:
        """See `SourceRun.serve`."""
        self._app = app
        try:
            yield
        finally:
            self._app = None

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        import anyio
        from starlette.responses import JSONResponse

        end_s = time.monotonic() + START_WAIT_S
        while (app := self._app) is None and time.monotonic() < end_s:  # noqa: ASYNC110 - a thread sets it
            await anyio.sleep(_POLL_S)
        if app is None:
            error = "this worker does not take records at the moment"
            app = JSONResponse({"error": error}, 503, {"retry-after": "1"})
        await app(scope, receive, send)
