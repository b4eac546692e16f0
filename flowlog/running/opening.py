"""The context manager of `app.connect` and `app.running`, which connects a program to the cluster.

For `app.running`, it also runs a worker in a thread.
"""

from __future__ import annotations

import asyncio
import logging
import signal
import threading
from collections.abc import Mapping
from concurrent.futures import Future, wait
from contextlib import ExitStack, suppress
from dataclasses import replace
from typing import Any, Final

import anyio

from flowlog.base.awaiting import result_of
from flowlog.base.background import in_background
from flowlog.client.resolving import client_properties
from flowlog.client.settings import ClientSettings
from flowlog.config.sections import WorkerSettings
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.connection.attached import attach, detach, find_connection, use_in_task
from flowlog.streams.connection.connection import Connection
from flowlog.streams.connection.kafka import KafkaConnection
from flowlog.streams.runnable import RunnableApp

from .client import Client
from .workers import configure, new_worker, share_login_with_registry

log: Final = logging.getLogger("flowlog.streams.connection")

READY_CHECK_S: Final = 0.02


class Connecting:
    """The context manager that `app.connect` and `app.running` return, which opens a connection.

    It is for `async with`, or for `with`, which gives a blocking `Client`.

    Inside `with app.test():` it opens nothing, and uses the test's topics.
    """

    def __init__(
        self,
        app: RunnableApp,
        bootstrap: str | None,
        settings: Mapping[str, Any] | None,
        profile: str | None,
        worker: WorkerSettings | None = None,
        *,
        ends_server: bool = False,
    ) -> None:
        """`ends_server`: if the worker fails, ask the web server around it to shut down."""
        self._app = app
        self._ends_server = ends_server
        self._given = (bootstrap, client_properties(settings), profile)
        self._worker_options = worker
        self._block: _Block | None = None

    def __enter__(self) -> Client:
        block = self._begin()
        try:
            return Client(self._app, block.open())
        except BaseException:
            self._block = None
            raise

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        block = self._end()
        block.close()
        if block.failure is not None and _may_replace(error):
            raise block.failure

    async def __aenter__(self) -> None:
        block = self._begin(is_async=True)
        opening = in_background(block.open, "flowlog-connect")
        try:
            connection = await result_of(opening)
        except BaseException:
            self._block = None
            block.stop.set()
            opening.add_done_callback(lambda _: in_background(block.close, "flowlog-close"))
            raise
        use_in_task(anyio.get_current_task().id, connection)
        block.cancel_on_failure()

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        block = self._end()
        was_cancelled = block.leave()
        with anyio.CancelScope(shield=True):
            await result_of(in_background(block.close, "flowlog-close"))
        if block.failure is not None and (was_cancelled or _may_replace(error)):
            if was_cancelled and self._ends_server and callable(signal.getsignal(signal.SIGTERM)):
                # A server goes on after its lifespan has failed.
                signal.raise_signal(signal.SIGTERM)
            raise block.failure

    def _check_same_cluster(self, settings: ClientSettings) -> None:
        """Refuse a second cluster, because the async calls do not name their connection."""
        other = find_connection(self._app)
        if isinstance(other, KafkaConnection):
            bootstrap = other.cluster.settings.bootstrap
            if bootstrap != settings.bootstrap:
                raise ConfigError(
                    f"{self._app.name} is already connected to {bootstrap}",
                    hint="for a second cluster, use `with app.connect(...) as client:`",
                )

    def _begin(self, *, is_async: bool = False) -> _Block:
        if self._block is not None:
            raise ConfigError(
                "this block is already open", hint="call app.connect() for each block"
            )
        settings, worker = self._resolve()
        if is_async:
            self._check_same_cluster(settings)
        self._block = _Block(self._app, settings, worker)
        return self._block

    def _resolve(self) -> tuple[ClientSettings, WorkerSettings | None]:
        if (tested := find_connection(self._app)) and tested.is_test:
            return ClientSettings(), None  # A test needs neither the file nor its secrets.
        settings, worker = configure(*self._given, self._worker_options or WorkerSettings())
        share_login_with_registry(self._app, settings)
        group = self._app.topology().app
        copies = self._app.replication_factor
        settings = replace(settings, reader_group=group, replication_factor=copies)
        return settings, None if self._worker_options is None else worker

    def _end(self) -> _Block:
        block = self._block
        self._block = None
        assert block is not None
        return block


def _may_replace(error: BaseException | None) -> bool:
    """Whether the worker's failure may replace a block's error.

    The worker's error says more than its consequences. Other errors are not masked.
    """
    return error is None or (isinstance(error, FlowlogError) and error.code == "WORKER_FAILED")


class _Block:
    """The connection of one `with` block, and its worker if it has one.

    It opens and closes both.
    """

    def __init__(
        self, app: RunnableApp, settings: ClientSettings, worker: WorkerSettings | None
    ) -> None:
        self.stop = threading.Event()
        self.failure: BaseException | None = None
        """What has ended the worker."""
        self._app = app
        self._settings = settings
        self._worker_options = worker
        self._working: Future[None] | None = None
        self._opened = ExitStack()
        self._task: asyncio.Task[Any] | None = None
        self._has_cancelled = False

    def open(self) -> Connection:
        """Block until the worker, if there is one, is ready."""
        if (tested := find_connection(self._app)) and tested.is_test:
            return tested
        with ExitStack() as opened:
            if self._worker_options is not None:
                opened.callback(self._stop_worker)
                self._start_worker(self._worker_options)
            connection = KafkaConnection(self._app, self._settings)
            attach(self._app, connection)
            opened.callback(detach, self._app, connection)
            opened.callback(connection.close)
            if self._working is not None:
                self._working.add_done_callback(lambda done: self._on_end(done, connection))
            self._opened = opened.pop_all()
        return connection

    def close(self) -> None:
        """Finish the sends; then the worker commits and leaves its group."""
        self._opened.close()

    def cancel_on_failure(self) -> None:
        """Cancel the block's task if the worker fails, as a task group would."""
        with suppress(RuntimeError):  # trio
            self._task = asyncio.current_task()
        if self._task is not None and self._working is not None:
            loop = self._task.get_loop()
            self._working.add_done_callback(lambda done: self._request_cancel(done, loop))

    def leave(self) -> bool:
        """Return whether the task was cancelled, and only for the worker's failure."""
        task = self._task
        self._task = None
        return task is not None and self._has_cancelled and task.uncancel() == 0

    def _request_cancel(self, working: Future[None], loop: asyncio.AbstractEventLoop) -> None:
        if working.exception() is not None:
            with suppress(RuntimeError):  # The loop is closed.
                loop.call_soon_threadsafe(self._cancel)

    def _cancel(self) -> None:
        if self._task is not None:
            self._has_cancelled = self._task.cancel()

    def _start_worker(self, options: WorkerSettings) -> None:
        worker = new_worker(self._app, self._settings, options)
        working = in_background(lambda: worker.run(self.stop, owns_process=False), "flowlog-worker")
        self._working = working
        while not worker.is_ready():
            if wait([working], READY_CHECK_S).done:
                working.result()
                raise FlowlogError(f"{self._app.name} was stopped", code="WORKER_FAILED")

    def _stop_worker(self) -> None:
        self.stop.set()
        if self._working is not None:
            self.failure = self._working.exception()

    def _on_end(self, working: Future[None], connection: Connection) -> None:
        if (error := working.exception()) is not None:
            log.error("the worker of %s has failed: %s", self._app.name, error)
            reason = FlowlogError(
                f"the worker of {self._app.name} has failed: {error}",
                code="WORKER_FAILED",
                hint=error.hint if isinstance(error, FlowlogError) else "",
            )
            reason.__cause__ = error
            connection.close(reason)
