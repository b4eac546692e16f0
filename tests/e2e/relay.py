"""`Relay`: passes TCP connections on, and tells whether one of them stays in use."""

from __future__ import annotations

import select
import socket
import socketserver
import threading
import time
from contextlib import suppress

from tests.waiting import wait_until

ANSWERS_MIN = 10
"""More than a server sends while it closes a connection."""


class Relay:
    """Listens on a free port of loopback, for the server at `port` there."""

    def __init__(self, port: int) -> None:
        self._target = ("127.0.0.1", port)
        self._answers: list[list[float]] = []
        """For each connection, its ages in seconds at which the server sent something."""
        self._server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), self._pass_on)
        self._server.daemon_threads = True
        self.port = self._server.server_address[1]
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()

    def wait_for_lasting_connection(self, age_s: float) -> None:
        """Wait until the server keeps answering on a connection of that age."""
        for ages in self._answers:
            ages.clear()
        wait_until(
            lambda: any(
                len(ages) >= ANSWERS_MIN and ages[-ANSWERS_MIN] > age_s for ages in self._answers
            ),
            what=f"answers on a connection that is {age_s} s old",
            deadline_s=60,
        )

    def _pass_on(self, client: socket.socket, *_: object) -> None:
        start_s, ages = time.monotonic(), []
        self._answers.append(ages)
        with suppress(OSError), socket.create_connection(self._target) as server:
            while True:
                source = select.select([client, server], [], [])[0][0]
                if not (data := source.recv(65536)):
                    return
                if source is server:
                    ages.append(time.monotonic() - start_s)
                (client if source is server else server).sendall(data)
