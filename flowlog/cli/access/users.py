"""`flowlog users`: manage a cluster's SCRAM users and their passwords.

Its commands are list, add, password, remove and initial. A password is never an argument.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING

import click

from flowlog.cli.common import options
from flowlog.cli.common.commands import Group, confirm
from flowlog.cli.common.output import Column, emit
from flowlog.errors import ConfigError
from flowlog.security.scram import (
    ITERATIONS,
    ITERATIONS_MAX,
    ITERATIONS_MIN,
    SCRAMS,
    initial_user_line,
)

if TYPE_CHECKING:
    from flowlog.client.admin.users import UserAdmin

COLUMNS = (Column("user"), Column("mechanism"), Column("iterations", "number"))

_password_file = click.option(
    "--password-file",
    metavar="FILE",
    help="Read the password from this file (default: ask, or read a line of standard input).",
)
_mechanisms = click.option(
    "--mechanism",
    "mechanisms",
    multiple=True,
    type=click.Choice(tuple(SCRAMS)),
    help="Only for this mechanism (default: both).",
)


@click.group("users", cls=Group)
def command() -> None:
    """List, add and remove SCRAM users, and change their passwords."""


@command.command("list")
def list_command() -> None:
    """List the users and their mechanisms."""
    with _admin() as admin:
        rows = [
            {"user": user, "mechanism": mechanism, "iterations": iterations}
            for user, credentials in sorted(admin.users().items())
            for mechanism, iterations in sorted(credentials.items())
        ]
    emit(options.current(), COLUMNS, rows)


@command.command("add")
@click.argument("user")
@_password_file
@_mechanisms
@click.option(
    "--iterations",
    type=click.IntRange(ITERATIONS_MIN, ITERATIONS_MAX),
    default=ITERATIONS,
    show_default=True,
    help="How often the password is hashed.",
)
def add_command(
    user: str, password_file: str | None, mechanisms: tuple[str, ...], iterations: int
) -> None:
    """Add a user, or add a mechanism to one."""
    with _admin() as admin:
        credentials = admin.new_credentials(user, mechanisms, iterations)
        admin.set_passwords(user, _read_password(user, password_file), credentials)
    options.current().note(f"added user {user!r}")


@command.command("password")
@click.argument("user")
@_password_file
def password_command(user: str, password_file: str | None) -> None:
    """Change a user's password, for all its mechanisms.

    Open connections stay logged in, until connections.max.reauth.ms makes them log in again.
    """
    with _admin() as admin:
        credentials = admin.credentials(user)
        admin.set_passwords(user, _read_password(user, password_file), credentials)
    options.current().note(f"changed the password of {user!r}")


@command.command("remove")
@click.argument("user")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
def remove_command(user: str, yes: bool) -> None:
    """Remove a user, and close its open connections. Its ACLs stay.

    Apache Kafka's brokers keep those connections open until connections.max.reauth.ms has passed.
    """
    with _admin() as admin:
        credentials = admin.credentials(user)
        if not yes:
            confirm(user, f"user {user!r} will not be able to log in")
        admin.remove_all(user, credentials)
    options.current().note(f"removed user {user!r}")


@command.command("initial")
@click.argument("user")
@_password_file
@_mechanisms
def initial_command(user: str, password_file: str | None, mechanisms: tuple[str, ...]) -> None:
    """Print the lines for a new cluster's sasl.scram.initial.users.file. Needs no broker."""
    password = _read_password(user, password_file)
    for mechanism in mechanisms or SCRAMS:
        click.echo(initial_user_line(user, password, mechanism))


@contextmanager
def _admin() -> Iterator[UserAdmin]:
    from flowlog.client.admin.users import UserAdmin

    with closing(UserAdmin(options.current().settings())) as admin:
        yield admin


def _read_password(user: str, file: str | None) -> str:
    from flowlog.config.secrets import read_secret

    if file is not None:
        return read_secret("--password-file", file)
    if sys.stdin.isatty():
        question = f"New password for {user!r}"
        return str(click.prompt(question, hide_input=True, confirmation_prompt=True, err=True))
    try:
        password = sys.stdin.buffer.readline().decode("utf-8-sig").rstrip("\r\n")
    except UnicodeError:
        raise ConfigError("the password on standard input is not UTF-8") from None
    if not password:
        raise ConfigError("no password on standard input", hint="or give --password-file")
    return password
