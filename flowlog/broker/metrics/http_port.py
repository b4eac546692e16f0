"""`HttpPort`: runs a broker's HTTP server, and supplies it with the broker's metrics and readiness.

A child process serves the port, so that no HTTP request competes with the broker for the GIL. It
ends when its standard input closes, which also happens when the broker is killed. The broker keeps
the listening socket, and starts a new child if one ends.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import threading
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import msgspec

from flowlog.base.logs import RARELY
from flowlog.base.processes import ChildProcess, python_command
from flowlog.broker.server import BrokerServer
from flowlog.config.sections import HttpSettings
from flowlog.web.server import check_access, listen, refuse_open_port, url_of

from .catalogue import Snapshot
from .channel import METRICS, Status
from .collector import Collector

logger = logging.getLogger(__name__)

PROGRAM: Final = "flowlog.cli.run.broker_http"
RESTART_S: Final = 2.0
STOP_WAIT_S: Final = 3.0
SEND_WAIT_S: Final = 30.0


class HttpPort:
    """The broker's HTTP port: its socket, and the child process that serves it.

    The socket listens from construction on. The other methods are called on the broker's event
    loop.
    """

    def __init__(self, address: str, access: HttpSettings, environment: Mapping[str, str]) -> None:
        """`environment`: more variables for the child. Raises ConfigError for a bad address."""
        check_access(access)  # The child would fail again and again.
        refuse_open_port(address, access)
        self._listener = listen(address)
        host, port = self._listener.getsockname()[:2]
        self.url = url_of(host, port, access)
        self._channel, self._child_channel = socket.socketpair()
        self._address = address
        self._environment = environment
        self._child: ChildProcess | None = None
        self._starting = threading.Lock()
        self._is_closed = threading.Event()
        self._keeper = threading.Thread(target=self._keep_child, name="flowlog-http", daemon=True)
        self._bootstrap = ""
        self._has_personal_logins = access.has_personal_logins
        self._as_node: dict[str, str] | None = None
        self._collector: Collector | None = None
        self._snapshot: asyncio.Task[Snapshot] | None = None
        self._answers: set[asyncio.Task[None]] = set()

    def start(self) -> None:
        """Serve. Until `watch`, the broker is reported as starting."""
        self._channel.setblocking(False)
        asyncio.get_running_loop().add_reader(self._channel, self._on_question)
        self._keeper.start()

    def watch(self, server: BrokerServer) -> None:
        """Report on a server that has started."""
        if self._collector is not None:
            self._collector.close()
        # At once: other threads read them.
        self._collector, self._bootstrap = Collector(server), server.bootstrap
        if self._has_personal_logins:
            self._as_node = _node_properties(server)
            first = next(
                listener for listener in server.config.listeners.values() if listener.is_for_clients
            )
            if first.security.has_tls and first.advertised is not None:
                self._bootstrap = server.advertised[first.name]

    def close(self) -> None:
        """End the child, and free the port."""
        asyncio.get_running_loop().remove_reader(self._channel)
        if self._collector is not None:
            self._collector.close()
        with self._starting:
            self._is_closed.set()
        self._channel.close()
        if self._child is not None:
            self._child.close_input()
            self._child.finish(kill_after_s=STOP_WAIT_S)
        self._keeper.join()
        self._child_channel.close()
        self._listener.close()

    def _keep_child(self) -> None:
        while True:
            try:
                with self._starting:
                    if self._is_closed.is_set():
                        return
                    self._child = child = self._start_child()
                problem = f"ended with {child.finish()}"
            except OSError as error:
                problem = f"cannot start: {error}"
            if self._is_closed.wait(RESTART_S):
                return
            logger.warning(
                "the process that serves %s %s; retrying", self.url, problem, extra=RARELY
            )

    def _start_child(self) -> ChildProcess:
        descriptors = self._listener.fileno(), self._child_channel.fileno()
        command = python_command("-m", PROGRAM, *descriptors, self._address)
        return ChildProcess(
            command, variables=self._environment, descriptors=descriptors, own_session=True
        )

    def _on_question(self) -> None:
        with suppress(OSError):  # Out of descriptors: the asker sees its socket close.
            question, descriptors, _, _ = socket.recv_fds(self._channel, 1, 1)
            for descriptor in descriptors:
                task = asyncio.create_task(self._answer(question, descriptor))
                self._answers.add(task)
                task.add_done_callback(self._answers.discard)

    async def _answer(self, question: bytes, descriptor: int) -> None:
        with socket.socket(fileno=descriptor) as reply:
            try:
                answer = await self._metrics() if question == METRICS else self._status()
            except Exception:  # Monitoring must not stop the broker.
                logger.exception("cannot collect the metrics", extra=RARELY)
                return
            reply.setblocking(False)
            data = msgspec.msgpack.encode(answer)
            with suppress(OSError):  # The asker has given up.
                async with asyncio.timeout(SEND_WAIT_S):
                    await asyncio.get_running_loop().sock_sendall(reply, data)

    def _status(self) -> Status:
        if self._collector is None:
            return Status("", "the broker is starting")
        return Status(self._bootstrap, self._collector.why_not_ready(), self._as_node)

    async def _metrics(self) -> Snapshot:
        """The broker's metrics. Scrapes that arrive together share one snapshot."""
        if self._collector is None:
            return {"flowlog_broker_ready": [((), 0)]}
        if self._snapshot is None or self._snapshot.done():
            self._snapshot = asyncio.create_task(self._collector.snapshot())
        return await self._snapshot


def _node_properties(server: BrokerServer) -> dict[str, str] | None:
    """The client properties with which to connect as this node.

    None unless the nodes know each other by certificates in PEM files, as after `init --secure`.
    """
    for listener in server.config.client_listeners:
        key, ca = map(listener.security.text, ("ssl.keystore.location", "ssl.truststore.location"))
        is_pem = key.endswith(".pem") and ca.endswith(".pem")
        if listener.is_for_brokers and listener.security.protocol == "SSL" and is_pem:
            return {
                "bootstrap": server.advertised[listener.name],
                "security.protocol": "ssl",
                "ssl.ca.location": ca,
                "ssl.certificate.location": key,
                "ssl.key.location": key,
            }
    return None
