"""`flowlog monitoring`: files for Prometheus and Grafana."""

from __future__ import annotations

import json

import click

from flowlog.cli.common.commands import Group

from .alerts import rules_file
from .dashboard import dashboard


@click.group("monitoring", cls=Group)
def command() -> None:
    """Print alert rules for Prometheus, or a dashboard for Grafana."""


@command.command("alerts", cls=click.Command)
def alerts_command() -> None:
    """Print alert rules for brokers and workers, as a Prometheus rule file."""
    click.echo(rules_file(), nl=False)


@command.command("dashboard", cls=click.Command)
def dashboard_command() -> None:
    """Print a dashboard for brokers and workers, as JSON for Grafana's import."""
    click.echo(json.dumps(dashboard(), indent=2))
