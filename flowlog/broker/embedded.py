"""`Broker`: a broker inside your own program, for tests, notebooks and small tools.

It runs in its own thread with its own event loop. So the caller needs none, and may start it
in one task and close it in another, as in a notebook, where each cell is a task.
"""

from __future__ import annotations

import asyncio
import logging
import tempfile
import threading
from collections.abc import Mapping
from concurrent.futures import Future
from contextlib import AbstractContextManager, AsyncExitStack, nullcontext, suppress
from pathlib import Path
from types import TracebackType
from typing import Final, Self

import anyio

from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.tiering_keys import STORE_URL
from flowlog.broker.server import BrokerServer
from flowlog.errors import FlowlogError, first_cause

logger = logging.getLogger(__name__)

DEV_PROPERTIES: Final[Mapping[str, str]] = {
    "group.initial.rebalance.delay.ms": "0",
    "offsets.topic.num.partitions": "8",
}
TEMPORARY_PROPERTIES: Final[Mapping[str, str]] = {"durability": "replicated"}
"""A folder that is deleted at the end needs no syncs."""
ACCEPTING_TURNS: Final = 3

_running: Final[set[_BrokerThread]] = set()


class Broker:
    """A broker in this process: `with fl.Broker() as broker: ... broker.bootstrap`.

    `async with` does the same without holding up asyncio's event loop; where neither fits, as in a
    notebook, there are `start` and `close`.

    Listens on loopback, on a free port unless `port` is given. Data go to a temporary folder that
    is deleted afterwards, unless `data_dir` names one to keep. `properties` are broker settings in
    Kafka's spelling. A program that ends without closing it waits until its logs are closed.
    With `http` (HOST:PORT), a child process serves metrics and health at `http_url`.
    `remote_storage` is a folder or s3://bucket/prefix for the old segments of tiered topics.
    """

    def __init__(
        self,
        *,
        port: int = 0,
        data_dir: str | Path | None = None,
        properties: Mapping[str, str] | None = None,
        http: str | None = None,
        remote_storage: str | Path | None = None,
    ) -> None:
        self._http = http
        self._data_dir = data_dir
        self._properties = {
            **DEV_PROPERTIES,
            **(TEMPORARY_PROPERTIES if data_dir is None else {}),
            "listeners": f"PLAINTEXT://127.0.0.1:{port}",
            **(properties or {}),
            **({} if remote_storage is None else {STORE_URL: str(remote_storage)}),
        }
        self._thread: _BrokerThread | None = None
        self._bootstrap = ""

    @property
    def bootstrap(self) -> str:
        """The address to give to any Kafka client, as `host:port`."""
        if not self._bootstrap:
            raise FlowlogError("the broker was not started", code="NOT_STARTED")
        return self._bootstrap

    @property
    def http_url(self) -> str:
        """Where the running broker serves HTTP, as `http://host:port`."""
        if self._thread is None or not self._thread.http_url:
            raise FlowlogError("the broker was not started with http=", code="NOT_STARTED")
        return self._thread.http_url

    def start(self) -> Self:
        """Start the broker and return once it is serving.

        Raises:
            ConfigError: a setting is unknown or does not fit.
            FlowlogError: the address cannot be used, or the broker is already running.
            OSError: the data folder cannot be used.
        """
        thread = self._new_thread()
        try:
            thread.start()
            self._bootstrap = thread.serves.result()
        except BaseException:  # also Ctrl-C while it starts
            self._thread = None
            thread.stop()
            raise
        return self

    def close(self) -> None:
        """Finish the requests in progress, close the logs, delete temporary data.

        If the broker has already failed, raises that error.
        """
        thread = self._thread
        self._thread = None
        if thread is not None:
            thread.stop()
            thread.ended.result()

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        thread = self._new_thread()
        thread.start()
        try:
            self._bootstrap = await asyncio.wrap_future(thread.serves)
        except BaseException:
            await self._aclose()
            raise
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        ended = await self._aclose()
        if ended is not None:
            ended.result()

    def _new_thread(self) -> _BrokerThread:
        if self._thread is not None:
            raise FlowlogError("the broker is already running", code="ALREADY_STARTED")
        self._thread = thread = _BrokerThread(self._properties, self._data_dir, self._http)
        return thread

    async def _aclose(self) -> Future[None] | None:
        thread = self._thread
        self._thread = None
        if thread is None:
            return None
        thread.request_stop()
        with anyio.CancelScope(shield=True), suppress(Exception):
            await asyncio.wrap_future(thread.ended)
        thread.join()  # which has nothing left to do
        return thread.ended


def data_folder(chosen: str | Path | None) -> AbstractContextManager[str | Path]:
    """The folder to keep data in, or a temporary one."""
    if chosen is not None:
        return nullcontext(chosen)
    return tempfile.TemporaryDirectory(prefix="flowlog-", ignore_cleanup_errors=True)


class _BrokerThread(threading.Thread):
    """The thread in which a `Broker` runs once, with its own event loop."""

    def __init__(
        self, properties: Mapping[str, str], data_dir: str | Path | None, http: str | None
    ) -> None:
        super().__init__(name="flowlog-broker")
        self._http = http
        self.http_url = ""
        self.serves: Future[str] = Future()
        """Resolves to the broker's address, or to its startup error."""
        self.ended: Future[None] = Future()
        for future in (self.serves, self.ended):
            future.set_running_or_notify_cancel()  # so a cancelled waiter cannot cancel them
        self._properties = properties
        self._data_dir = data_dir
        self._loop: asyncio.AbstractEventLoop | None = None
        """Made in the broker's thread, where Ctrl-C cannot leave it half built."""
        self._is_stopping = False
        self._stop_requested = asyncio.Event()

    def request_stop(self) -> None:
        """Request a stop, from any thread. A starting broker finishes starting first."""
        self._is_stopping = True
        if self._loop is not None:
            with suppress(RuntimeError):  # It has ended, and closed its event loop.
                self._loop.call_soon_threadsafe(self._stop_requested.set)

    def stop(self) -> None:
        """Request a stop, and wait for the end."""
        self.request_stop()
        if self.is_alive():
            self.ended.exception()  # Wait here: Ctrl-C in `join` marks a live thread as ended.
            self.join()

    def run(self) -> None:
        _running.add(self)
        try:
            if self._is_stopping:  # Ctrl-C came in `start`, so maybe nobody waits for this thread.
                self.ended.set_result(None)
            else:
                self._run()
        finally:
            _running.discard(self)

    def _run(self) -> None:
        try:
            with (
                data_folder(self._data_dir) as folder,
                asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner,
            ):
                self._loop = runner.get_loop()
                runner.run(self._serve(str(folder)))
        except BaseException as error:
            cause = first_cause(error)
            if self.serves.done():
                logger.error("the broker ended: %s", cause)
                self.ended.set_exception(cause)
                return
            self.serves.set_exception(cause)
        self.ended.set_result(None)

    async def _serve(self, folder: str) -> None:
        config = BrokerConfig.from_properties({"log.dirs": folder, **self._properties})
        async with AsyncExitStack() as stack:
            server = await stack.enter_async_context(BrokerServer(config))
            if self._http is not None:
                from flowlog.broker.metrics.http_port import HttpPort
                from flowlog.config.file import load_config
                from flowlog.config.sections import http_settings

                port = HttpPort(self._http, http_settings(load_config()), {})
                port.start()
                stack.callback(port.close)
                port.watch(server)
                self.http_url = port.url
            self.serves.set_result(server.bootstrap)
            if not self._is_stopping:
                await self._stop_requested.wait()
            # When its server closes, asyncio leaks sockets that it has accepted but not yet set up
            # (gh-109564 in CPython). These loop iterations let it finish setting them up.
            for _ in range(ACCEPTING_TURNS):
                await asyncio.sleep(0)


def _close_at_exit() -> None:
    """Close the brokers that the program left running."""
    for thread in tuple(_running):
        thread.stop()


# `atexit` comes too late: pools of threads, which closing the logs needs, are shut down before.
# Python's own pools use this function too, and what is registered last is called first.
threading._register_atexit(_close_at_exit)  # type: ignore[attr-defined]
