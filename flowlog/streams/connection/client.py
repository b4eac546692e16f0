"""`Client`: the blocking calls, for scripts and threaded servers."""

from __future__ import annotations

from flowlog.streams.runtime.runnable import RunnableApp

from .connection import Connection


class Client:
    """What `with app.connect() as client:` gives. Any thread may use it."""

    def __init__(self, app: RunnableApp, connection: Connection) -> None:
        self._app = app
        self._connection = connection
