"""Worker processes that a program starts for its own app, and that end with it.

The parent writes the app to the child's standard input and keeps the pipe open. When it closes,
even because the parent died, the worker commits and exits. The child writes one line to standard
output when it is ready, and the parent prints the child's logs.
"""

from __future__ import annotations

import logging
import os
import subprocess
import sys
import threading
from collections import deque
from contextlib import suppress
from dataclasses import replace
from types import TracebackType
from typing import IO, Final, Self

import msgspec

from flowlog.base.logs import configure_logging, relay, say, text_lines
from flowlog.base.text_files import data_path
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.config.sections import HttpSettings, WorkerSettings
from flowlog.errors import FlowlogError
from flowlog.streams.runtime.queries.client import QueryClient
from flowlog.streams.runtime.queries.remote import RoutedTables

from .runnable import RunnableApp
from .shipping import pack_app, unpack_with_properties
from .worker import DEFAULT_STATE_DIR, Worker, new_worker

CHILD: Final = "from flowlog.streams.runtime.worker_processes import work; work()"
READY: Final = b"ready\n"
READY_CHECK_S: Final = 0.1
LINES_KEPT: Final = 20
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
        folder = data_path(own.state_dir or DEFAULT_STATE_DIR).absolute()
        self._app = app
        self._children: list[_Child] = []
        try:
            for number in range(processes):
                here = replace(own, state_dir=str(folder / f"worker-{number}"))
                order = ChildSettings(settings.bootstrap, here, settings.http)
                self._children.append(_Child(f"worker-{number}", order, packed))
            for child in self._children:
                child.wait_until_ready()
        except BaseException:
            self._stop()
            raise
        app.set_query_service(RoutedTables(QueryClient(Cluster(settings), app.topology())))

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
        children, self._children = self._children, []
        for child in children:
            child.request_stop()
        return [failure for child in children if (failure := child.wait())]


class _Child:
    def __init__(self, name: str, order: ChildSettings, packed_app: bytes) -> None:
        self.name = name
        # In a session of its own: Ctrl-C is for the parent, which then closes it.
        self._process = subprocess.Popen(
            [sys.executable, "-c", CHILD],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        assert self._process.stderr is not None
        self._input: IO[bytes] = self._process.stdin
        self._output: IO[bytes] = self._process.stdout
        self._last_lines: deque[str] = deque(maxlen=LINES_KEPT)
        self._printer = threading.Thread(target=self._print, args=(self._process.stderr,))
        self._printer.daemon = True
        self._printer.start()
        with suppress(BrokenPipeError):  # It has ended; `wait_until_ready` says why.
            _write_part(self._input, msgspec.msgpack.encode(order))
            _write_part(self._input, packed_app)

    def wait_until_ready(self) -> None:
        if self._output.readline() != READY:
            self.request_stop()
            raise FlowlogError(self.wait() or f"{self.name} ended", code="WORKER_FAILED")

    def request_stop(self) -> None:
        with suppress(BrokenPipeError):
            self._input.close()

    def wait(self) -> str:
        """Wait for the child to exit; return the failure reason, or "" on success."""
        try:
            exit_code = self._process.wait(STOP_WAIT_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            exit_code = self._process.wait()
        self._printer.join(STOP_WAIT_S)
        self._output.close()
        if exit_code == 0:
            return ""
        last = self._last_lines[-1] if self._last_lines else "no output"
        return f"{self.name} ended with exit code {exit_code}: {last}"

    def _print(self, errors: IO[bytes]) -> None:
        with errors:
            for line in errors:
                text = line.decode(errors="replace").rstrip()
                self._last_lines.append(text_lines(text)[0])
                relay(self.name, text)


def work() -> None:
    """In the child: run the app until standard input ends; 1 is the exit code of a failure."""
    configure_logging(logging.INFO, form="%(levelname)s %(message)s")
    order = msgspec.msgpack.decode(_read_part(), type=ChildSettings)
    stop, ready = threading.Event(), os.fdopen(os.dup(1), "wb", buffering=0)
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
        ready.write(READY)


def _write_part(stream: IO[bytes], part: bytes) -> None:
    stream.write(len(part).to_bytes(8, "big") + part)
    stream.flush()


def _read_part() -> bytes:
    stream = sys.stdin.buffer
    return stream.read(int.from_bytes(stream.read(8), "big"))
