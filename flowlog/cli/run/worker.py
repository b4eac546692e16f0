"""`flowlog worker`: an app's worker in this process, or several in processes of their own."""

from __future__ import annotations

import logging
import os
from collections.abc import Mapping
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import click

from flowlog.base.debugger import DEBUGGER
from flowlog.base.logs import say
from flowlog.cli.common import options
from flowlog.cli.common.commands import ProcessCommand
from flowlog.cli.common.exits import ExitCode
from flowlog.cli.common.http_options import allow_host_option, console_option, insecure_option
from flowlog.cli.common.loading import load_app, parse_target
from flowlog.cli.processes import children
from flowlog.cli.processes.children import Child, Events, stop_signals
from flowlog.cli.processes.dev_link import REPLACED, UNDER_DEV, DevLink
from flowlog.cli.processes.supervisor import Supervisor
from flowlog.config.sections import (
    DEFAULT_HTTP,
    TRANSPORTS,
    WORKER_VARIABLES,
    WorkerSettings,
    worker_settings,
)
from flowlog.errors import FlowlogError
from flowlog.web.server import parse_http, refuse_open_port


class WorkerCommand(ProcessCommand):
    """A long-running command that connects to a cluster."""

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
    envvar=WORKER_VARIABLES["state_dir"],
    help="Where the tables are kept between runs (default flowlog-state).",
)
@click.option(
    "--state-memory",
    metavar="SIZE",
    envvar=WORKER_VARIABLES["state_memory"],
    help="How much memory the tables of one process may take, as 2GB (default 512MB).",
)
@click.option(
    "--http",
    metavar="HOST:PORT",
    envvar=WORKER_VARIABLES["http"],
    help=f"Where to answer queries (default {DEFAULT_HTTP}); PORT+ is that port or the next free one.",
)
@allow_host_option
@console_option
@insecure_option
@click.option(
    "--standbys",
    is_flag=True,
    envvar=WORKER_VARIABLES["standbys"],
    help="Keep standby replicas of the tables that this worker would take over.",
)
@click.option(
    "--transport",
    type=click.Choice(TRANSPORTS),
    envvar=WORKER_VARIABLES["transport"],
    help="The client that reads and writes records (default auto: direct, where it can be used).",
)
def command(
    app: str,
    processes: int,
    state_dir: str | None,
    state_memory: str | None,
    http: str | None,
    standbys: bool,
    transport: str | None,
) -> int:
    """Run APP (module:attr or file.py[:attr]) until SIGTERM or Ctrl-C."""
    children.end_with_parent()
    given = WorkerSettings(
        state_dir, DEFAULT_HTTP if http is None else http, state_memory, standbys, transport
    )
    own = worker_settings(options.current().config(), given)
    assert own.http is not None
    parse_http(own.http)
    refuse_open_port(own.http, options.current().http())
    return _run_many(app, processes, own) if processes > 1 else _run_one(app, own)


def _run_one(app: str, own: WorkerSettings) -> int:
    settings = options.current().settings()
    is_under_dev = bool(os.environ.pop(UNDER_DEV, ""))
    if is_under_dev:
        DEBUGGER.install(children.take_terminal())
    if (link := DevLink.from_environment()) is None:
        loaded = load_app(app, is_deployed=not is_under_dev)
        following = None
    else:
        from flowlog.cli.getting_started.dev_worker import prepare_worker

        if (prepared := prepare_worker(link, app, own)) is None:
            return ExitCode.OK
        loaded, following = prepared
    from flowlog.base.own_process import stop_event
    from flowlog.running.workers import new_worker

    backlog = following.backlog if following else None
    worker = new_worker(loaded, settings, own, backlog=backlog)
    try:
        with stop_event() as stop, following.beside(worker) if following else nullcontext():
            worker.run(stop)
    except FlowlogError as error:
        if is_under_dev and worker.has_started and error.code == "APP_REPLACED":
            return REPLACED
        raise
    return ExitCode.OK


def _run_many(app: str, processes: int, own: WorkerSettings) -> int:
    from flowlog.streams.state.budget import StateMemory

    # A mistake is reported once, and a password is asked for once, not in every process.
    chosen = options.current()
    parse_target(app)
    chosen.settings()
    if own.state_memory is not None:
        StateMemory(own.state_memory)
    secrets = options.split_secrets(chosen.properties)[1] | chosen.secrets
    events: Events = SimpleQueue()

    def start(number: int) -> Child:
        arguments = child_arguments(app, number, own)
        return Child(f"worker-{number}", arguments, events, secrets=secrets)

    with stop_signals(events):
        return Supervisor(start, processes, events, say=partial(say, level=logging.WARNING)).run()


def child_arguments(app: str, number: int, own: WorkerSettings) -> list[str]:
    """The command line of one of several workers: a state folder and a query port of its own."""
    http = own.http or DEFAULT_HTTP
    host, port, takes_next = parse_http(http)
    if port and not takes_next:
        http = f"{host}:{port + number}"
    arguments = ["worker", app, "--http", http]
    if own.standbys:
        arguments.append("--standbys")
    arguments += ["--state-dir", str(Path(own.state_dir or "flowlog-state") / f"worker-{number}")]
    if own.state_memory is not None:
        arguments += ["--state-memory", own.state_memory]
    if own.transport is not None:
        arguments += ["--transport", own.transport]
    return arguments + _common_arguments(options.current())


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
    for name, value in options.split_secrets(chosen.properties)[0].items():
        arguments += ["-X", f"{name}={value}"]
    return arguments
