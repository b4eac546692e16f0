"""The options that all commands with an HTTP port share."""

from __future__ import annotations

import os
from collections.abc import Sequence

import click

from flowlog.console.mount import MODE_VARIABLE, MODES
from flowlog.web.server import ALLOW_HOSTS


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
    help="Also answer HTTP requests for this host name, as behind a proxy; * allows any.",
)


def _set_console(_context: click.Context, _option: click.Parameter, mode: str | None) -> None:
    if mode:
        os.environ[MODE_VARIABLE] = mode


console_option = click.option(
    "--console",
    type=click.Choice(MODES),
    envvar=MODE_VARIABLE,
    expose_value=False,
    callback=_set_console,
    help="The web console. With auto, the default, it is read-only except on a loopback address.",
)
