"""`flowlog quotas`: list, set and remove the rate limits of users, client ids and IP addresses."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import wraps
from typing import TYPE_CHECKING, Any, Final

import click

from flowlog.base.text_values import parse_size
from flowlog.cli.common import options
from flowlog.cli.common.commands import Group
from flowlog.cli.common.output import Column, emit
from flowlog.errors import ConfigError, FlowlogError

if TYPE_CHECKING:
    from flowlog.client.admin.quotas import Entity, QuotaAdmin

KINDS: Final = {"user": "user", "client-id": "client id", "ip": "IP address"}
"""Kafka's entity types, which are also the flags, and their words."""
BYTE_RATES: Final = ("producer_byte_rate", "consumer_byte_rate")
IP_QUOTA: Final = "connection_creation_rate"
QUOTAS: Final = (*BYTE_RATES, "request_percentage", "controller_mutation_rate", IP_QUOTA)
DEFAULT: Final = "<default>"
COLUMNS: Final = tuple(map(Column, ("user", "client_id", "ip", "quota", "value")))


def _entity_options(function: Callable[..., None]) -> Callable[..., None]:
    """Adds the flags that name an entity, and passes it as `entity`."""

    @wraps(function)
    def with_entity(**given: Any) -> None:
        entity: dict[str, str | None] = {}
        for kind in KINDS:
            field = kind.replace("-", "_")
            name = given.pop(field)
            is_default = given.pop(f"default_{field}")
            if name is not None and is_default:
                raise click.UsageError(f"give --{kind} or --default-{kind}, not both")
            if name in ("", "*", DEFAULT):
                raise click.UsageError(f"--{kind} takes one name; --default-{kind} is for all")
            if name is not None or is_default:
                entity[kind] = name
        if (user := entity.get("user")) and user.startswith("User:"):
            entity["user"] = user.removeprefix("User:")
        if "ip" in entity and len(entity) > 1:
            raise click.UsageError("an IP address cannot be combined with a user or client id")
        function(entity=entity, **given)

    decorated: Callable[..., None] = with_entity
    for kind, words in reversed(KINDS.items()):
        text = f"Each {words} that has no quota of its own."
        decorated = click.option(f"--default-{kind}", is_flag=True, help=text)(decorated)
        decorated = click.option(f"--{kind}", help=f"This {words}.")(decorated)
    return decorated


@click.group("quotas", cls=Group)
def command() -> None:
    """List, set and remove the rate limits of clients."""


@command.command("list")
@_entity_options
def list_command(entity: Entity) -> None:
    """List the quotas: all, or those that are set for a user, client id or address."""
    with _admin() as admin:
        entity_quotas = [entry for entry in admin.quotas() if entity.items() <= entry[0].items()]
    rows = [
        {
            **{kind.replace("-", "_"): _shown(owner, kind) for kind in KINDS},
            "quota": quota,
            "value": int(value) if value.is_integer() else value,
        }
        for owner, values in sorted(entity_quotas, key=lambda entry: _describe(entry[0]))
        for quota, value in sorted(values.items())
    ]
    if options.current().output not in ("json", "jsonl"):  # A table would round 0.04 to 0.0.
        rows = [{**row, "value": str(row["value"])} for row in rows]
    emit(options.current(), COLUMNS, rows)


@command.command("set")
@_entity_options
@click.argument("pairs", metavar="QUOTA=VALUE...", nargs=-1, required=True)
def set_command(entity: Entity, pairs: tuple[str, ...]) -> None:
    """Set quotas. Each broker allows that much, and they hold at once.

    For users and client ids: producer_byte_rate and consumer_byte_rate (bytes a second, as in 5MB),
    request_percentage (of one core) and controller_mutation_rate (partitions a second).
    For addresses: connection_creation_rate (connections a second).
    """
    values: dict[str, float] = {}
    for quota, _, text in (pair.partition("=") for pair in pairs):
        _check(entity, quota)
        if quota in values:
            raise click.UsageError(f"{quota} is given twice")
        values[quota] = _parse(quota, text)
    with _admin() as admin:
        admin.change(entity, values)
    options.current().note(f"set {', '.join(values)} for {_describe(entity)}")


@command.command("remove")
@_entity_options
@click.argument("quotas", metavar="[QUOTA]...", nargs=-1)
def remove_command(entity: Entity, quotas: tuple[str, ...]) -> None:
    """Remove the named quotas of a user, client id or address, or all of them."""
    _check(entity, *quotas)
    with _admin() as admin:
        present = next((values for owner, values in admin.quotas() if owner == entity), {})
        if (missing := [quota for quota in quotas if quota not in present]) or not present:
            raise FlowlogError(
                f"no {' or '.join(missing) or 'quota'} is set for {_describe(entity)}",
                code="QUOTA_NOT_FOUND",
                try_command="flowlog quotas list",
            )
        removed = dict.fromkeys(quotas or sorted(present))
        admin.change(entity, removed)
    options.current().note(f"removed {', '.join(removed)} for {_describe(entity)}")


def _check(entity: Entity, *quotas: str) -> None:
    if not entity:
        raise click.UsageError("give --user, --client-id or --ip, or one of their defaults")
    allowed = [quota for quota in QUOTAS if (quota == IP_QUOTA) == ("ip" in entity)]
    for quota in quotas:
        if quota not in allowed:
            raise click.UsageError(
                f"{quota!r} is no quota for {_describe(entity)}; there is {', '.join(allowed)}"
            )


def _parse(quota: str, text: str) -> float:
    try:
        value = parse_size(text) if quota in BYTE_RATES else float(text)
    except ValueError:
        raise ConfigError(f"{quota}: {text!r} is not a number") from None
    if not 0 < value < math.inf:
        raise ConfigError(
            f"{quota} must be a number above 0, not {text}",
            hint="`flowlog quotas remove` lifts a limit",
        )
    return value


def _shown(entity: Entity, kind: str) -> str | None:
    return (entity[kind] or DEFAULT) if kind in entity else None


def _describe(entity: Entity) -> str:
    return " with ".join(
        f"the default {words}" if entity[kind] is None else f"{words} {entity[kind]!r}"
        for kind, words in KINDS.items()
        if kind in entity
    )


@contextmanager
def _admin() -> Iterator[QuotaAdmin]:
    from flowlog.client.admin.quotas import QuotaAdmin

    with closing(QuotaAdmin(options.current().settings())) as admin:
        yield admin
