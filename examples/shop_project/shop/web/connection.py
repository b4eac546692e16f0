"""The process's one connection to the app, which all its threads share."""

from __future__ import annotations

import atexit
import threading
from contextlib import ExitStack
from typing import TYPE_CHECKING

from shop.main import app

if TYPE_CHECKING:
    import flowlog as fl

_lock = threading.Lock()
_stack = ExitStack()
_client: fl.Client | None = None


def client() -> fl.Client:
    """The blocking client.

    It connects at the first request and not at import, because a connection does not survive the
    server's fork. If that fails, the next request tries again.
    """
    global _client
    with _lock:
        if _client is None:
            _client = _stack.enter_context(app.connect())
        return _client


@atexit.register
def disconnect() -> None:
    global _client
    with _lock:
        _client = None
        _stack.close()
