"""The options that all commands with an HTTP port share."""

from __future__ import annotations

import os
from collections.abc import Sequence

import click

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
