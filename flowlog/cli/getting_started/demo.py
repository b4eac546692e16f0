"""`flowlog demo`: a month of real flights, counted live in the terminal."""

from __future__ import annotations

import _thread
import signal
import sys
import tempfile
import threading
import time
from typing import IO

import click

from flowlog.base.logs import text_lines
from flowlog.cli.common import options
from flowlog.cli.common.commands import ProcessCommand
from flowlog.cli.processes.children import ChildExited
from flowlog.cli.processes.session import DevSession, wait_event
from flowlog.console.mount import chosen_mode
from flowlog.errors import FlowlogError

APP = "flowlog.demo.flights:app"


@click.command("demo", cls=ProcessCommand)
@click.option(
    "--for",
    "seconds",
    type=options.Seconds(min=0, min_open=True),
    metavar="SECONDS",
    help="Stop after this time; else at the end of the data or Ctrl-C.",
)
@click.option(
    "--speed",
    type=click.FloatRange(min=0, min_open=True),
    metavar="N",
    help="Replay speed, as a multiple of real time.",
)
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    default=0,
    help="The broker's port (default: a free one).",
)
@click.option("--stay", is_flag=True, help="Keep the console open afterwards, until Ctrl-C.")
def command(seconds: float | None, speed: float | None, port: int, stay: bool) -> int:
    """Watch a month of real flights being counted by a Python function.

    Starts a broker and a worker with temporary data, replays departures from New York and shows
    the results live, in the terminal and in the web console. Ctrl-C stops it. In a terminal and
    without --for, it stays until no browser has shown the console for a minute.
    """
    from flowlog.demo import view

    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with (
        tempfile.TemporaryFile() as log,
        DevSession(port=port, data_dir=None, output=log) as session,
        _Guard(session) as guard,
    ):
        session.start_worker(APP)
        note = options.current().note
        access = options.current().http()
        url = f"{access.scheme}://{session.http}"
        queries = view.Queries(url, access)
        exit_code = 0
        try:
            view.wait_for(queries.is_serving, "the worker to start", note)
            note(f"broker on {session.bootstrap}, queries on {url}/v1/tables")
            if chosen_mode() != "off":
                note(f"console at {url}/#/apps/flights{'' if stay else '  (--stay keeps it open)'}")
            exit_code = view.run(session.bootstrap, queries, seconds=seconds, speed=speed)
            waits_for_console = sys.stdout.isatty() and seconds is None

            def is_wanted() -> bool:
                return stay or (waits_for_console and queries.is_console_open())

            if is_wanted():
                note(f"still serving {url}; Ctrl-C ends the demo")
            while is_wanted():
                time.sleep(0.5)  # The guard's interrupt does not end a wait.
        except KeyboardInterrupt:
            if guard.ended is not None:
                raise _child_failed(guard.ended, log) from None
        return exit_code


class _Guard:
    """A context manager that interrupts the main thread (busy drawing) when a child exits."""

    def __init__(self, session: DevSession) -> None:
        self.ended: ChildExited | None = None
        self._session = session
        self._leaving = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="guard", daemon=True)

    def __enter__(self) -> _Guard:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._leaving.set()
        self._thread.join()

    def _watch(self) -> None:
        while not self._leaving.is_set():
            event = wait_event(self._session.events, 0.1)
            if isinstance(event, ChildExited) and not self._leaving.is_set():
                self.ended = event
                _thread.interrupt_main()
                return


def _child_failed(event: ChildExited, log: IO[bytes]) -> FlowlogError:
    """The error to raise, with the child's error line or last line as the hint."""
    log.seek(0)
    written = log.read().decode("utf-8", "replace").strip().splitlines()
    lines = [line for log_line in written for line in text_lines(log_line)]
    error_line = next(
        (line for line in lines if line.startswith("error[")), lines[-1] if lines else ""
    )
    return FlowlogError(
        f"the {event.name} exited with {event.exit_code}", code="DEMO_FAILED", hint=error_line
    )
