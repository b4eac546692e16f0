"""`fl.io.webhook`: turns incoming HTTP POST requests into records.

A request comes in on the HTTP server's event loop, and succeeds only once the source has committed
its record.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from concurrent.futures import Future
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.types import Receive, Scope, Send

from flowlog.base.logs import RARELY, shortened
from flowlog.io.reading.decimals import finite_decoder
from flowlog.streams.connectors.protocols import Chunk
from flowlog.streams.records import EncodedRec, Rec, rec
from flowlog.streams.runtime.connectors.bad_rows import NOT_THE_ROW
from flowlog.streams.serdes.serde import Serde

from .whole_body import with_all_fields

if TYPE_CHECKING:
    from . import Webhook

log: Final = logging.getLogger("flowlog.streams.connectors")

WAITING_BYTES_MAX: Final = 32 << 20
"""The most bytes of all bodies that wait for a commit. Each counts `_REQUEST_BYTES` more."""
ANSWER_WAIT_S: Final = 30.0
"""How long a request waits for the body, and then for the commit."""
_REQUEST_BYTES: Final = 4 << 10
_TAKE_WAIT_S: Final = 0.1
_ERROR_CHARACTERS: Final = 500
_HEADERS: Final = {
    401: {"www-authenticate": "Bearer"},
    405: {"allow": "POST"},
    408: {"connection": "close"},
    415: {"accept-encoding": "identity"},
    503: {"retry-after": "1"},
}
"""What RFC 9110, section 15, asks of a response with each status."""


class _RefusedError(Exception):
    """The error that refuses a webhook request, with an HTTP status and a message."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(shortened(message, _ERROR_CHARACTERS))
        self.status = status

    def response(self) -> Response:
        return JSONResponse({"error": str(self)}, self.status, _HEADERS.get(self.status))


Waiting = tuple[bytes, Future[_RefusedError | None]]


class Inbox:
    """An ASGI app that holds each request until its record is committed.

    `take` and `close` are for the source's thread.
    """

    def __init__(self, hook: Webhook, serde: Serde[Any]) -> None:
        self._hook = hook
        self._serde = serde
        self._decode = finite_decoder(serde)
        self._changed = threading.Condition()
        self._waiting: list[Waiting] = []
        self._waiting_bytes = 0
        self._taken: list[Waiting] = []
        self._is_closed = False

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            await self._handle(Request(scope, receive))
            response = Response(status_code=204)
        except _RefusedError as refusal:
            log.warning("%s refused: %s", self._hook.info.description, refusal, extra=RARELY)
            response = refusal.response()
        except ClientDisconnect:
            return
        await response(scope, receive, send)

    def take(self) -> Chunk[str, Any]:
        """The requests since the last call, after a short wait. Bad ones are answered at once."""
        with self._changed:
            self._changed.wait_for(lambda: self._waiting, _TAKE_WAIT_S)
            self._taken = self._waiting
            self._waiting = []
            self._waiting_bytes = 0
        records = []
        for body, answer in self._taken:
            try:
                records.append(self._record_of(body))
            except _RefusedError as refusal:
                answer.set_result(refusal)
        return Chunk(records, on_commit=partial(_answer, self._taken, None))

    def close(self) -> None:
        """Tell the senders of all that is not committed to try again."""
        with self._changed:
            self._is_closed = True
        _answer([*self._taken, *self._waiting], _not_stored())

    async def _handle(self, request: Request) -> None:
        if request.method != "POST":
            raise _RefusedError(405, "a webhook takes only POST")
        if request.headers.get("content-encoding", "").lower() not in ("", "identity"):
            raise _RefusedError(415, "the body must not be compressed")
        try:
            body = await asyncio.wait_for(self._body_of(request), ANSWER_WAIT_S)
        except TimeoutError:
            raise _RefusedError(408, f"the body did not arrive in {ANSWER_WAIT_S:g} s") from None
        if not self._is_authentic(request, body):
            raise _RefusedError(401, "the secret or the signature is missing or wrong")
        answer = asyncio.wrap_future(self._put(body))
        done, _ = await asyncio.wait([answer], timeout=ANSWER_WAIT_S)
        if refusal := answer.result() if done else _not_stored():
            raise refusal

    async def _body_of(self, request: Request) -> bytes:
        body = bytearray()
        async for part in request.stream():
            body += part
            self._check_size(len(body))
        return bytes(body)

    def _is_authentic(self, request: Request, body: bytes) -> bool:
        try:
            return self._hook.verify is None or self._hook.verify(request.headers, body) is True
        except Exception as error:  # such as a KeyError for a header that a stranger leaves out
            log.warning("%s: verify raised %r", self._hook.info.description, error, extra=RARELY)
            return False

    def _put(self, body: bytes) -> Future[_RefusedError | None]:
        answer = Future[_RefusedError | None]()
        answer.set_running_or_notify_cancel()  # A server that stops cannot cancel it.
        with self._changed:
            if self._is_closed:
                raise _not_stored()
            if self._waiting_bytes >= WAITING_BYTES_MAX:
                raise _RefusedError(503, "too many records wait for the cluster")
            self._waiting.append((body, answer))
            self._waiting_bytes += len(body) + _REQUEST_BYTES
            self._changed.notify()
        return answer

    def _record_of(self, body: bytes) -> Rec[Any, Any]:
        """Decode a body.

        Whatever the topic would not take is the sender's error: no request may stop the worker.
        """
        try:
            value = self._decode(body)
            key = ""
            if value is None:
                raise ValueError("it is null")
            if self._hook.key is not None and not isinstance(key := self._hook.key(value), str):
                raise TypeError(f"its key is {type(key).__name__}, not str")
            stored = with_all_fields(body, value, self._serde)
            size_bytes = len(stored) + len(key.encode())
        except NOT_THE_ROW:
            raise
        except Exception as error:  # A serde may raise anything on invalid input.
            raise _RefusedError(400, f"the body is not a record: {error}") from None
        self._check_size(size_bytes)
        return EncodedRec(rec(value) if self._hook.key is None else rec(value, key=key), stored)

    def _check_size(self, size_bytes: int) -> None:
        if size_bytes > self._hook.max_bytes:
            raise _RefusedError(413, f"a record may have {self._hook.max_bytes} bytes")


def _not_stored() -> _RefusedError:
    return _RefusedError(503, "the record may not be stored: send it again")


def _answer(requests: list[Waiting], refusal: _RefusedError | None) -> None:
    for _, answer in requests:
        if not answer.done():
            answer.set_result(refusal and _RefusedError(refusal.status, str(refusal)))
