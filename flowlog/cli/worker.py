"""`flowlog worker`: an app's worker in this process, or several in processes of their own."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Final

import click

from flowlog.cli.processes import children
from flowlog.cli.processes.children import Child, Events, stop_signals
from flowlog.cli.processes.supervisor import Supervisor
from flowlog.errors import FlowlogError
from flowlog.web.server import ALLOW_HOSTS, parse_http

from . import options
from .apps import load_app, parse_target
from .commands import ProcessCommand
from .exits import ExitCode

DEFAULT_HTTP: Final = "127.0.0.1:6066+"


def _allow_hosts(_context: click.Context, _option: click.Parameter, names: Sequence[str]) -> None:
    if names:  # Through the environment, it also reaches workers in child processes.
        os.environ[ALLOW_HOSTS] = ",".join(names)


allow_host_option = click.option(
    "--http-allow-host",
    metavar="NAME",
    multiple=True,
    envvar=ALLOW_HOSTS,
    expose_value=False,
    callback=_allow_hosts,
    help="Also answer queries for this host name, as behind a proxy; * allows any.",
)


class WorkerCommand(ProcessCommand):
    """Connects, but prints no table."""

    connects = True


@click.command("worker", cls=WorkerCommand)
@click.argument("app")
@click.option(
    "--processes",
    type=click.IntRange(min=1),
    default=1,
    show_default=True,
    help="Number of worker processes; they share the partitions.",
)
@click.option(
    "--state-dir",
    metavar="DIR",
    help="Where the tables are kept between runs (default flowlog-state).",
)
@click.option(
    "--state-memory",
    metavar="SIZE",
    envvar="FLOWLOG_STATE_MEMORY",
    help="How much memory the tables of one process may take, as 2GB (default 512MB).",
)
@click.option(
    "--http",
    metavar="HOST:PORT",
    default=DEFAULT_HTTP,
    show_default=True,
    help="Where to answer queries; PORT+ is that port or the next free one.",
)
@allow_host_option
@click.option(
    "--standbys",
    is_flag=True,
    help="Keep standby replicas of the tables that this worker would take over.",
)
def command(
    app: str,
    processes: int,
    state_dir: str | None,
    state_memory: str | None,
    http: str,
    standbys: bool,
) -> int:
    """Run APP (module:attr or file.py[:attr]) until SIGTERM or Ctrl-C."""
    children.end_with_parent()
    parse_http(http)
    if processes > 1:
        more = ["--standbys"] * standbys
        if state_memory is not None:
            from flowlog.streams.state.budget import StateMemory

            StateMemory(state_memory)  # report an invalid size once, not in every process
            more += ["--state-memory", state_memory]
        return _run_many(app, processes, state_dir, http, more)
    return _run_one(app, state_dir, http, standbys=standbys, state_memory=state_memory)


def _run_one(
    app: str, state_dir: str | None, http: str, *, standbys: bool, state_memory: str | None
) -> int:
    chosen = options.current()
    settings = chosen.cluster().settings
    loaded = load_app(app)
    from flowlog.broker.descriptors import raise_limit
    from flowlog.streams.runtime.process import stop_event
    from flowlog.streams.runtime.worker import Worker

    raise_limit()  # each table's partition needs some files
    worker = Worker(
        loaded,
        bootstrap=settings.bootstrap,
        state_dir=None if state_dir is None else Path(state_dir),
        http=http,
        client_config=dict(settings.properties),
        standbys=standbys,
        state_memory=state_memory,
    )
    try:
        with stop_event() as stop:
            worker.run(stop)
    except FlowlogError as error:  # only the CLI knows the app's path
        error.try_command = error.try_command.replace(" APP", f" {app}")
        raise
    return ExitCode.OK


def _run_many(
    app: str, processes: int, state_dir: str | None, http: str, more: Sequence[str]
) -> int:
    parse_target(app)  # a file that is not there should fail once, not in every process
    events: Events = SimpleQueue()

    def start(number: int) -> Child:
        arguments = [*child_arguments(app, number, state_dir, http), *more]
        return Child(f"worker-{number}", arguments, events)

    with stop_signals(events):
        return Supervisor(start, processes, events, say=_say).run()


def child_arguments(app: str, number: int, state_dir: str | None, http: str) -> list[str]:
    """The command line of one of several workers: a state folder and a query port of its own."""
    host, port, takes_next = parse_http(http)
    chosen = options.current()
    if port and not takes_next:
        http = f"{host}:{port + number}"
    arguments = ["worker", app, "--http", http]
    arguments += ["--state-dir", str(Path(state_dir or "flowlog-state") / f"worker-{number}")]
    arguments += _common_arguments(chosen)
    return arguments


def _common_arguments(chosen: options.Options) -> list[str]:
    arguments = ["-v"] * chosen.verbosity
    single: Mapping[str, Any] = {
        "-b": chosen.bootstrap,
        "--timeout": chosen.timeout_s,
        "--log-level": chosen.log_level,
    }
    for flag, value in single.items():
        if value:
            arguments += [flag, str(value)]
    for text in chosen.properties:
        arguments += ["-X", text]
    return arguments


def _say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)
