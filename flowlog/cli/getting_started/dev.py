"""`flowlog dev`: runs a local broker, a schema registry and an app's worker, for development.

When the app's code is saved, it restarts the worker and computes the app's results again.
"""

from __future__ import annotations

import logging
import os
import signal
import sys
from contextlib import ExitStack, closing, nullcontext
from pathlib import Path
from typing import Final

import click

import flowlog
from flowlog.base.logs import relay, say
from flowlog.cli.common import options
from flowlog.cli.common.commands import ProcessCommand
from flowlog.cli.common.exits import ExitCode
from flowlog.cli.common.http_options import allow_host_option, console_option, insecure_option
from flowlog.cli.common.loading import AppTarget, parse_target
from flowlog.cli.processes.children import (
    ChildExited,
    ChildLine,
    ChildRequest,
    Event,
    FilesChanged,
    StopRequested,
    Typed,
    stop_signals,
)
from flowlog.cli.processes.dev_link import REPLACED
from flowlog.cli.processes.reloading import Reloader, TerminalKeyboard
from flowlog.cli.processes.session import STORE_URL, DevSession, wait_event
from flowlog.cli.processes.watching import Watcher, forget_bytecode
from flowlog.client.settings import parse_property
from flowlog.config.sections import DEFAULT_HTTP
from flowlog.console.mount import chosen_mode
from flowlog.errors import FlowlogError
from flowlog.web.server import WebServer, claimed_address, refuse_open_port

REGISTRY_PORT: Final = 8081


@click.command("dev", cls=ProcessCommand)
@click.argument("app", required=False)
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    default=9092,
    show_default=True,
    help="The first broker's port; 0 takes a free one.",
)
@click.option(
    "--data", "data_dir", metavar="DIR", help="Keep the data here; a temporary folder if not given."
)
@click.option(
    "--brokers",
    type=click.IntRange(min=1),
    default=1,
    show_default=True,
    help="Number of brokers in the cluster; 3 tolerate one failure.",
)
@click.option(
    "--remote-storage",
    metavar="URL",
    help="Where tiered topics keep old segments; a folder beside the data if not given.",
)
@options.broker_settings("A broker setting, by its Kafka name.")
@click.option(
    "--http",
    metavar="HOST:PORT",
    help=f"Where the app, or without APP the broker, serves HTTP; PORT+ is that port or the next free one (default {DEFAULT_HTTP}).",
)
@click.option(
    "--broker-http",
    metavar="HOST:PORT",
    help="Where the broker serves its metrics beside an app; more brokers take the following ports.",
)
@allow_host_option
@insecure_option
@console_option
@click.option("--no-reload", is_flag=True, help="Do not restart the app when its files change.")
@click.option(
    "--keep-state",
    is_flag=True,
    help="Never recompute: as on a cluster, new code applies to new records.",
)
def command(
    app: str | None,
    port: int,
    data_dir: str | None,
    brokers: int,
    remote_storage: str | None,
    properties: tuple[str, ...],
    http: str | None,
    broker_http: str | None,
    no_reload: bool,
    keep_state: bool,
) -> int:
    """Run a broker, a schema registry, and a worker for APP (module:attr or file.py), until Ctrl-C.

    When you save a change, or a file is corrected or comes late, the app's tables and the outputs that
    it reaches are computed again. If that would lose or repeat something, you are asked first.

    Ctrl-C shuts down cleanly; press it twice to stop immediately.
    """
    if app is None:
        if http is not None and broker_http is not None:
            raise click.UsageError("without APP, --http and --broker-http are the same port")
        broker_http = broker_http or http or DEFAULT_HTTP
        http = None
    target = None if app is None else parse_target(app)
    settings = dict(map(parse_property, properties))
    for name, flag in ("listeners", "--port"), ("log.dirs", "--data"), ("log.dir", "--data"):
        if name in settings:
            raise click.UsageError(f"use {flag} in place of -X {name}")
    if remote_storage is not None:
        settings[STORE_URL] = remote_storage
    if data_dir is not None and (keep_state or app is None):
        _check_last_recompute(Path(data_dir), keep_state=keep_state)
    for served in filter(None, (http, broker_http)):  # Its processes would fail again and again.
        refuse_open_port(served, options.current().http())
    session = DevSession(
        port=port,
        data_dir=None if data_dir is None else Path(data_dir),
        broker_count=brokers,
        settings=settings,
        broker_http=broker_http,
    )
    address = nullcontext("") if http is None else claimed_address(http)
    with address as session.http, stop_signals(session.events):
        return _run(session, app, target, reload=not no_reload, recomputes=not keep_state)


def _check_last_recompute(data_dir: Path, *, keep_state: bool) -> None:
    """Check for an unfinished recompute, in a session that would not finish it.

    With --keep-state that is an error. Otherwise it is a warning, as the data can still be read.
    """
    from flowlog.streams.control.commands.recompute.code_record import unsafe_for_workers
    from flowlog.streams.errors import StateError

    for app in unsafe_for_workers(data_dir / "code"):
        problem = f"the last recompute of {app} has not ended"
        if keep_state:
            raise StateError(
                f"{problem}, so its state cannot be kept",
                code="CONFIRMATION_NEEDED",
                hint="start it once without --keep-state",
            )
        _say(
            f"warning: {problem}, so flowlog worker cannot go on with this data."
            " First run this command once with the app"
        )


def _run(
    session: DevSession,
    app: str | None,
    target: AppTarget | None,
    *,
    reload: bool,
    recomputes: bool,
) -> int:
    with ExitStack() as stack:
        try:
            stack.enter_context(session)
        except KeyboardInterrupt:
            return ExitCode.INTERRUPTED
        session.registry = _serve_registry(session.bootstrap, stack)
        source = target.source() if target is not None and reload else None
        reloader = None
        if app is not None:
            keyboard = TerminalKeyboard(session.events)
            reloader = Reloader(session, app, keyboard, recomputes=recomputes, say=_say, ask=_ask)
            reloader.load("start")
        _say(start_box(session, app=app, watched=source, scheme=options.current().http().scheme))
        if source is not None:
            stack.enter_context(Watcher(source, session.events))
        try:
            exit_code = DevLoop(session, reloader, reloads=source is not None).run()
        finally:
            _second_stop_kills(session)
        _say("stopping")
        if reloader is not None:
            _warn_of_unfinished_recompute(session, reloader)
    return exit_code


def _warn_of_unfinished_recompute(session: DevSession, reloader: Reloader) -> None:
    from flowlog.streams.control.commands.recompute.code_record import has_unfinished

    if reloader.is_recomputing or has_unfinished(session.data_dir / "code"):
        _say(
            "warning: the recompute has not ended, so the outputs may be out of date or incomplete."
            " To complete them, run this command again"
        )


def _serve_registry(bootstrap: str, stack: ExitStack) -> str:
    """Serve the schema registry from this process. Returns its URL."""
    from flowlog.client.cluster import Cluster
    from flowlog.client.settings import ClientSettings
    from flowlog.config.sections import HttpSettings
    from flowlog.registry.server.routes import RegistryApp
    from flowlog.registry.server.store import Store

    store = stack.enter_context(closing(Store(Cluster(ClientSettings(bootstrap=bootstrap)))))
    # It has no login, like the broker that it stores its schemas in.
    server = WebServer(f"127.0.0.1:{REGISTRY_PORT}+", access=HttpSettings())
    stack.callback(server.stop)
    server.start(RegistryApp(store))
    return server.url


class DevLoop:
    """The main loop of `flowlog dev`: handles saved files, child processes, typed answers and Ctrl-C."""

    def __init__(self, session: DevSession, reloader: Reloader | None, *, reloads: bool) -> None:
        self._session = session
        self._reloader = reloader
        self._reloads = reloads
        self._has_switched = False

    def run(self) -> int:
        """Serve; return the exit code."""
        while True:
            event = wait_event(self._session.events, 0.5)
            if self._reloads and self._reloader and (saved := self._reloader.files.take_saved()):
                self._session.events.put(FilesChanged(saved))
            exit_code = None if event is None else self._handle(event)
            if exit_code is not None:
                return exit_code

    def _handle(self, event: Event) -> int | None:
        """React to one event; an exit code ends the loop."""
        match event:
            case StopRequested():
                return ExitCode.OK
            case ChildLine(name=name, text=text):
                relay(name, text)
            case ChildExited(name="broker", exit_code=code):
                raise FlowlogError(f"the broker exited with {code}", code="BROKER_FAILED")
            case ChildExited(name=name, exit_code=code) if name.startswith("broker-"):
                _say(f"{name} exited with {code}; restarting it")
                self._session.start_broker(name)
            case _ if self._reloader is not None:
                return self._handle_for_app(self._reloader, event)
        return None

    def _handle_for_app(self, reloader: Reloader, event: Event) -> int | None:
        match event:
            case FilesChanged(paths=paths):
                names = ", ".join(sorted({os.path.basename(path) for path in paths}))
                _say(f"{names} changed, restarting the app")
                forget_bytecode(paths)
                reloader.load("save")
            case ChildRequest():
                reloader.on_request(event)
            case Typed(line=line):
                reloader.on_typed(line)
            case ChildExited(child=child, exit_code=code) if reloader.on_exit(child, code):
                return self._app_ended(reloader, code)
        return None

    def _app_ended(self, reloader: Reloader, code: int) -> int | None:
        if code == REPLACED:
            _say("another version of the app is live now, restarting the app")
            self._has_switched = True
            reloader.load("switch")
        elif self._reloads:
            _say(f"the app exited with {code}; it restarts when a file is saved")
        elif self._has_switched and code:  # The live version's workers may have other files.
            _say(f"the app exited with {code}; the broker keeps running for its live version")
        else:
            _say(f"the app exited with {code}")
            return ExitCode.FAILED if code else ExitCode.OK
        return None


def start_box(
    session: DevSession, *, app: str | None, watched: Path | None, scheme: str = "http"
) -> str:
    """What runs where, and three commands to try."""
    kept = "temporary, deleted at the end" if session.is_temporary else "kept"
    rows = [("kafka", session.bootstrap), ("data", f"{session.data_dir} ({kept})")]
    if session.registry:
        rows.append(("registry", session.registry))
    rows += [("http", url) for url in sorted(session.broker_urls)]
    urls = sorted(session.broker_urls) if app is None else [f"{scheme}://{session.http}"]
    if urls and chosen_mode() != "off":
        rows.insert(0, ("console", urls[0]))
    if app is not None:
        folder = watched if watched is None or watched.is_dir() else watched.parent
        rows.append(("app", app))
        rows.append(("queries", f"{scheme}://{session.http}/v1/tables"))
        rows.append(("reload", f"on, watching {folder}" if folder is not None else "off"))
    else:
        rows.append(("app", "none; flowlog dev APP runs one beside the broker"))
    suffix = "" if session.bootstrap == "127.0.0.1:9092" else f" -b {session.bootstrap}"
    tries = [f"flowlog topics list{suffix}", f"echo hello | flowlog produce TOPIC{suffix}"]
    tries.append(
        f"flowlog state stores{_http_suffix(session)}"
        if app is not None
        else f"flowlog consume TOPIC --from start{suffix}"
    )
    rows += [("try" if number == 0 else "", text) for number, text in enumerate(tries)]
    rows.append(("stop", "Ctrl-C; twice to stop immediately"))
    lines = [f"flowlog {flowlog.__version__} dev", ""]
    lines += [f"  {label:<8} {text}" for label, text in rows]
    return "\n".join([*lines, ""])


def _http_suffix(session: DevSession) -> str:
    return "" if session.http == "127.0.0.1:6066" else f" --http {session.http}"


def _second_stop_kills(session: DevSession) -> None:
    """During a graceful shutdown, a second Ctrl-C or SIGTERM kills everything immediately."""

    def kill(_number: int, _frame: object) -> None:
        session.kill()
        os._exit(ExitCode.INTERRUPTED)

    for name in ("SIGINT", "SIGTERM"):
        signal.signal(getattr(signal, name), kill)


def _say(text: str) -> None:
    if not options.current().quiet:
        say(text, to=sys.stdout)


def _ask(question: str) -> None:
    """Print a question, even with --quiet, as a whole line: a worker may log meanwhile."""
    say(question, level=logging.WARNING)
