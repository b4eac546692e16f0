"""The options that all commands with an HTTP port share."""

from __future__ import annotations

import os
from collections.abc import Sequence

import click

from flowlog.config.sections import HTTP_VARIABLES
from flowlog.console.mount import MODE_VARIABLE, MODES
from flowlog.web.server import ALLOW_HOSTS, join_address, parse_http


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


def allow_open_ports() -> None:
    """Let HTTP ports without a token ask for no login, also those of child processes."""
    os.environ[HTTP_VARIABLES["insecure"]] = "true"


def _set_insecure(_context: click.Context, _option: click.Parameter, is_given: bool) -> None:
    if is_given:
        allow_open_ports()


insecure_option = click.option(
    "--insecure",
    is_flag=True,
    expose_value=False,
    callback=_set_insecure,
    help="Without a token in [http], let anyone who reaches the port use it.",
)


def http_arguments(first: str | None, number: int) -> list[str]:
    """The `--http` of the broker with this number, counted from 0."""
    if not first:
        return ["--http", ""]  # Overrides the environment.
    host, port, takes_next = parse_http(first)
    return ["--http", join_address(host, port and port + number) + "+" * takes_next]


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
