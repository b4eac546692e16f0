"""The JSON responses of a worker's HTTP API, and the status of each error."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.errors import NotHereError
from flowlog.streams.queries.remote_waits import WaitTimeoutError

STATUS_OF_CODE: Final = {"NO_SUCH_TABLE": 404, "NO_SUCH_INDEX": 404, "WINDOWS_EXPIRED": 410}


def refusing(handle: Callable[[Request], Response], request: Request) -> Response:
    """Run a handler, turning errors into HTTP responses."""
    try:
        return handle(request)
    except FlowlogError as error:
        return error_answer(error)


def error_answer(error: FlowlogError) -> Response:
    """The HTTP response for an error."""
    if isinstance(error, NotHereError):
        return _refusal(error, 503, {"retry-after": "1"}, owner=error.owner)
    if isinstance(error, WaitTimeoutError):
        return _refusal(error, 503, {"retry-after": "1"})
    if isinstance(error, ConfigError):
        return _refusal(error, 400)
    return _refusal(error, STATUS_OF_CODE.get(error.code, 500))


def _refusal(
    error: FlowlogError, status: int, headers: dict[str, str] | None = None, **fields: Any
) -> Response:
    hint = {"hint": error.hint} if error.hint else {}
    text = str(error).encode(errors="backslashreplace").decode()  # it may quote any bytes
    return json_answer({"error": text, **hint, **fields}, status, headers)


def json_answer(content: Any, status: int = 200, headers: dict[str, str] | None = None) -> Response:
    encoded = msgspec.json.encode(content, enc_hook=str)
    return Response(encoded, status, headers, "application/json")
