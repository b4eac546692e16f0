"""`flowlog console`: serves the web console for any Kafka cluster."""

from __future__ import annotations

import sys
from typing import Final

import click

from flowlog.base.logs import say
from flowlog.cli.common import options
from flowlog.cli.common.exits import ExitCode
from flowlog.cli.common.http_options import allow_host_option, insecure_option

from .worker import WorkerCommand

DEFAULT_HTTP: Final = "127.0.0.1:6060+"


@click.command("console", cls=WorkerCommand)
@click.option(
    "--http",
    metavar="HOST:PORT",
    default=DEFAULT_HTTP,
    show_default=True,
    help="Where to serve it; PORT+ is that port or the next free one.",
)
@allow_host_option
@insecure_option
@click.option(
    "--allow-changes/--read-only",
    default=None,
    help="By default, changes are allowed only on a loopback address.",
)
def command(http: str, allow_changes: bool | None) -> int:
    """Serve the web console for a cluster until SIGTERM or Ctrl-C.

    It shows topics, groups, brokers and transactions of any Kafka cluster, and the flowlog apps that
    run on it.
    """
    from flowlog.base.own_process import stop_event
    from flowlog.client.cluster import Cluster
    from flowlog.console.mount import serving

    chosen = options.current()
    cluster = Cluster(chosen.settings(serves_people=True), on_wait=chosen.note)
    if not cluster.settings.lacks_user:
        cluster.connect()  # A wrong address or login fails here, not in the browser
    mode = {None: "auto", True: "read-write", False: "read-only"}[allow_changes]
    with stop_event() as stop, serving(cluster.settings, http, mode=mode) as url:
        say(f"console at {url}", to=sys.stdout)
        stop.wait()
    return ExitCode.OK
