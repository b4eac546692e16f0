"""Implements `app.start`: runs an app's workers in child processes that end with the program.

The parent writes the app to the child's standard input and keeps the pipe open. When it closes,
even because the parent died, the worker commits and exits. The child writes one line to standard
output when it is ready, and the parent prints the child's logs.
"""

from __future__ import annotations

import logging
import os
import sys
import threading
from dataclasses import replace
from types import TracebackType
from typing import IO, Final, Self

import msgspec

from flowlog.base.data_paths import data_path
from flowlog.base.logs import configure_logging, relay, say, text_lines
from flowlog.base.processes import ChildProcess, python_command
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.config.sections import HttpSettings, WorkerSettings
from flowlog.errors import FlowlogError
from flowlog.streams.queries.live_tables import LiveTables
from flowlog.streams.runnable import RunnableApp
from flowlog.streams.runtime.worker import DEFAULT_STATE_DIR, Worker

from .shipping import pack_app, unpack_with_properties
from .workers import new_worker, share_login_with_registry

CHILD: Final = "from flowlog.running.worker_processes import work; work()"
READY: Final = "ready"
READY_CHECK_S: Final = 0.1
STOP_WAIT_S: Final = 60.0


class ChildSettings(msgspec.Struct, frozen=True):
    """A child's settings, sent just before the app."""

    bootstrap: str
    own: WorkerSettings
    access: HttpSettings


class Workers:
    """An app's workers in processes of their own: `with app.start(...) as workers: ...`."""

    def __init__(
        self, app: RunnableApp, settings: ClientSettings, own: WorkerSettings, *, processes: int
    ) -> None:
        """Block until all workers are ready; this process can then query the app's tables.

        Raises:
            ConfigError: the app cannot be sent to another process.
            FlowlogError: a worker ended before it was ready.
        """
        packed = pack_app(app, settings.properties)
        share_login_with_registry(app, settings)
        folder = data_path(own.state_dir or DEFAULT_STATE_DIR).absolute()
        self._app = app
        self._children: list[_Child] = []
        try:
            for number in range(processes):
                here = replace(own, state_dir=str(folder / f"worker-{number}"))
                order = ChildSettings(settings.bootstrap, here, settings.http.without_login())
                self._children.append(_Child(f"worker-{number}", order, packed))
            for child in self._children:
                child.wait_until_ready()
        except BaseException:
            self._stop()
            raise
        app.set_query_service(LiveTables(Cluster(settings), app.topology()))

    def close(self) -> None:
        """Have the workers commit and exit. Safe to call twice.

        Raises:
            FlowlogError: a worker had failed; the others took over its work.
        """
        failures = self._stop()
        if failures:
            raise FlowlogError("; ".join(failures), code="WORKER_FAILED")

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if error is None:
            self.close()
        else:
            self._stop()  # Do not mask the block's exception.

    def _stop(self) -> list[str]:
        self._app.set_query_service(None)
        children = self._children
        self._children = []
        for child in children:
            child.close_input()
        return [failure for child in children if (failure := child.failure())]


class _Child(ChildProcess):
    """One worker process, as its parent sees it."""

    def __init__(self, name: str, order: ChildSettings, packed_app: bytes) -> None:
        self.name = name
        self._last_line = "no output"
        self._ready = threading.Event()
        command = python_command("-c", CHILD)
        parts = (msgspec.msgpack.encode(order), packed_app)
        super().__init__(command, output=self._hear, errors=self._print, own_session=True)
        for part in parts:
            self.send(len(part).to_bytes(8, "big") + part)

    def wait_until_ready(self) -> None:
        if not self.wait_for(self._ready):
            raise FlowlogError(self.failure() or f"{self.name} ended", code="WORKER_FAILED")

    def failure(self) -> str:
        """Wait for the child to exit; return the failure reason, or "" on success."""
        code = self.finish(kill_after_s=STOP_WAIT_S)
        return f"{self.name} ended with exit code {code}: {self._last_line}" if code else ""

    def _hear(self, line: str) -> None:
        if line == READY:
            self._ready.set()

    def _print(self, line: str) -> None:
        self._last_line = text_lines(line)[0]
        relay(self.name, line)


def work() -> None:
    """In the child: run the app until standard input ends; 1 is the exit code of a failure."""
    configure_logging(logging.INFO, form="%(levelname)s %(message)s")
    order = msgspec.msgpack.decode(_read_part(), type=ChildSettings)
    stop = threading.Event()
    ready = os.fdopen(os.dup(1), "wb", buffering=0)
    os.dup2(2, 1)  # Keep the app's output out of the readiness pipe.
    try:
        app, properties = unpack_with_properties(_read_part())
        worker = new_worker(
            app, ClientSettings(order.bootstrap, properties, http=order.access), order.own
        )
        threading.Thread(target=_stop_at_end, args=(stop,), daemon=True).start()
        threading.Thread(target=_report_ready, args=(worker, stop, ready), daemon=True).start()
        worker.run(stop)
    except FlowlogError as error:
        hint = f" ({error.hint})" if error.hint else ""
        say(f"error[{error.code}]: {error}{hint}", level=logging.ERROR, code=error.code)
        sys.exit(1)


def _stop_at_end(stop: threading.Event) -> None:
    while os.read(0, 4096):
        pass
    stop.set()


def _report_ready(worker: Worker, stop: threading.Event, ready: IO[bytes]) -> None:
    while not worker.own_address or worker.unready_reason() is not None:
        if stop.wait(READY_CHECK_S):
            return
    with ready:
        ready.write(f"{READY}\n".encode())


def _read_part() -> bytes:
    stream = sys.stdin.buffer
    return stream.read(int.from_bytes(stream.read(8), "big"))
