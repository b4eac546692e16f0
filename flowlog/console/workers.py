"""Web console: requests to the HTTP port of an app's worker.

The routes are those of `queries/http_routes`.
"""

from __future__ import annotations

import json
import os
import socket
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager, suppress
from typing import Final

from flowlog.base.http_client import HttpResponse
from flowlog.client.settings import ClientSettings
from flowlog.errors import ConfigError, FlowlogError
from flowlog.web.client import open_request

ANSWER_BYTES_MAX: Final = 64 << 20


@contextmanager
def open_worker(
    settings: ClientSettings,
    address: str,
    path: str,
    *,
    timeout_s: float,
    headers: Mapping[str, str] | None = None,
) -> Iterator[HttpResponse]:
    """A successful response to a GET request.

    Raises:
        FlowlogError: CANNOT_CONNECT, also while the body is read; or the worker's own error.
    """
    try:
        with open_request(
            settings.http, address, "GET", path, headers=headers, timeout_s=timeout_s
        ) as response:
            if response.status != 200:
                raise _refusal(address, response)
            yield response
    except (OSError, ValueError) as error:
        message = f"the worker at {address} does not respond: {error}"
        raise FlowlogError(message, code="CANNOT_CONNECT") from None


def ask_worker(settings: ClientSettings, address: str, path: str, *, timeout_s: float) -> bytes:
    """The whole body; see `open_worker`."""
    with open_worker(settings, address, path, timeout_s=timeout_s) as response:
        return response.read(ANSWER_BYTES_MAX)


def read_events(response: HttpResponse) -> Iterator[bytes]:
    """Whole server-sent events, as they arrive. In between it yields nothing, once a second.

    A read cannot be interrupted or repeated after a timeout, so it has a thread of its own.
    """
    pending = b""
    with (
        socket.socket(fileno=os.dup(response.fileno())) as connection,
        ThreadPoolExecutor(1, "flowlog-console") as reader,
    ):
        try:
            while True:
                reading = reader.submit(response.read1, 1 << 20)
                while not wait([reading], 1.0).done:
                    yield b""
                if not (data := reading.result()):
                    return
                events, end, pending = (pending + data).rpartition(b"\n\n")
                yield events + end
        finally:
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)


def _refusal(address: str, response: HttpResponse) -> FlowlogError:
    message = f"the worker at {address} answers with status {response.status}"
    hint = ""
    with suppress(ValueError, KeyError, TypeError):
        fields = json.loads(response.read(65536))
        message = str(fields["error"])
        hint = str(fields.get("hint", ""))
    match response.status:
        case 400:
            return ConfigError(message, hint=hint)
        case 404:
            return FlowlogError(message, code="NOT_FOUND", hint=hint)
        case 410:
            return FlowlogError(message, code="WINDOWS_EXPIRED", hint=hint)
        case 503:
            return FlowlogError(message, code="NOT_READY", hint=hint)
    return FlowlogError(message, code="BAD_ANSWER", hint=hint)
