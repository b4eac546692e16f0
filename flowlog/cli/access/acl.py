"""`flowlog acl`: the access control lists of a flowlog or Apache Kafka cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import product
from typing import TYPE_CHECKING, Any, Final

import click

from flowlog.acls import (
    CLUSTER_NAME,
    WILDCARD,
    Acl,
    Operation,
    Pattern,
    Permission,
    Resource,
    canonical_host,
    title,
)
from flowlog.base.logs import escaped
from flowlog.cli.common import options
from flowlog.cli.common.commands import Group, confirm
from flowlog.cli.common.exits import ExitCode
from flowlog.cli.common.loading import is_code, load_app
from flowlog.cli.common.output import Column, emit
from flowlog.cli.common.text import plural
from flowlog.client.access.acl_requests import (
    Resources,
    access_notes,
    acl_row,
    applying_to,
    check_operations,
    explain_access,
    new_acls,
    parse_host,
    parse_principal,
    pattern_for,
)
from flowlog.errors import ConfigError, FlowlogError

if TYPE_CHECKING:
    from flowlog.client.acls import AclAdmin

COLUMNS: Final = tuple(
    map(Column, ("permission", "principal", "host", "operation", "resource", "pattern", "name"))
)
CHECK_COLUMNS: Final = tuple(map(Column, ("allowed", "operation", "resource", "name", "reason")))
_OPERATIONS: Final = {title(Operation, operation): operation for operation in Operation}

Decorator = Callable[[Callable[..., None]], Callable[..., None]]


class ParsedText(click.types.StringParamType):
    """A click type that parses an option's text with a function of `acl_requests`."""

    def __init__(self, name: str, parse: Callable[[str], str]) -> None:
        self.name = name
        self._parse = parse

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        try:
            return self._parse(value)
        except ConfigError as error:
            self.fail(str(error), param, ctx)


_PRINCIPAL: Final = ParsedText("name", parse_principal)
_HOST: Final = ParsedText("address", parse_host)


def _resource_options(function: Callable[..., None]) -> Callable[..., None]:
    for option in (
        click.option("--cluster", is_flag=True, help="The cluster itself."),
        click.option("--transactional-id", multiple=True, metavar="ID", help="A transactional id."),
        click.option("-g", "--group", multiple=True, metavar="NAME", help="A group."),
        click.option("-t", "--topic", multiple=True, metavar="NAME", help="A topic; '*' is all."),
    ):
        function = option(function)
    return function


def _users(*, required: bool) -> Decorator:
    text = "A user; '*' is everyone."
    return click.option(
        "-u", "--user", "users", type=_PRINCIPAL, multiple=True, required=required, help=text
    )


def _operations(*, required: bool) -> Decorator:
    return click.option(
        "--operation",
        "operations",
        type=click.Choice(list(_OPERATIONS), case_sensitive=False),
        multiple=True,
        required=required,
        metavar="NAME",
        callback=lambda _, __, names: [_OPERATIONS[name] for name in names],
        help="Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs, "
        "ClusterAction, IdempotentWrite or All.",
    )


_hosts: Final = click.option(
    "--host", "hosts", type=_HOST, multiple=True, help="Only from this IP address."
)
_prefix: Final = click.option("--prefix", is_flag=True, help="The names are prefixes.")


@click.group("acl", cls=Group)
def command() -> None:
    """List, add, remove and check ACLs, also for apps and tables."""


@command.command("list")
@_users(required=False)
@_resource_options
def list_command(users: Sequence[str], **named: Any) -> None:
    """List the ACLs: all, or those that apply to the given users and resources.

    Entries apply through a prefix or a wildcard too.
    """
    resources = _resources(**named)
    with _admin() as admin:
        acls = admin.acls()
    _show(applying_to(acls, users, resources))


@command.command("add")
@_users(required=True)
@_operations(required=True)
@_resource_options
@_prefix
@_hosts
@click.option("--deny", is_flag=True, help="Deny, which wins over every entry that allows.")
def add_command(
    users: Sequence[str],
    operations: Sequence[Operation],
    prefix: bool,
    hosts: Sequence[str],
    deny: bool,
    **named: Any,
) -> None:
    """Allow or deny each operation to each user on each resource."""
    resources = _resources(**named)
    with _checking_usage(resources):
        acls = new_acls(users, operations, resources, hosts=hosts, is_prefix=prefix, denies=deny)
    with _admin() as admin:
        admin.add(acls)
    _show(acls)


@command.command("remove")
@_users(required=False)
@_operations(required=False)
@_resource_options
@_prefix
@click.option("--host", "hosts", multiple=True, metavar="ADDRESS", help="Only entries for it.")
@click.option("--deny", is_flag=True, help="Remove entries that deny, not those that allow.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask.")
def remove_command(
    users: Sequence[str],
    operations: Sequence[Operation],
    prefix: bool,
    hosts: Sequence[str],
    deny: bool,
    yes: bool,
    **named: Any,
) -> None:
    """Remove the ACLs that have the given values; an option that is left out matches all."""
    patterns = {(kind, name, pattern_for(kind, prefix)) for kind, name in _resources(**named)}
    if not (users or patterns):
        raise click.UsageError("give --user, or --topic, --group, --transactional-id or --cluster")
    with _admin() as admin:
        acls = [
            acl
            for acl in admin.acls()
            if acl.permission_type == (Permission.DENY if deny else Permission.ALLOW)
            and (not users or acl.principal in users)
            and (not operations or acl.operation in operations)
            and (not hosts or canonical_host(acl.host) in map(canonical_host, hosts))
            and (not patterns or acl[:3] in patterns)
            and (patterns or not prefix or acl.pattern_type == Pattern.PREFIXED)
        ]
        if not acls:
            raise FlowlogError(
                "no ACL matches", code="ACL_NOT_FOUND", try_command="flowlog acl list"
            )
        if not yes:
            click.echo("\n".join(escaped(str(acl)) for acl in acls), err=True)
            confirm("remove", f"this removes {plural(len(acls), 'ACL')}")
        admin.remove(acls)
    _show(acls)


@command.command("check")
@click.option("-u", "--user", type=_PRINCIPAL, required=True, help="The user.")
@_operations(required=True)
@_resource_options
@click.option("--host", type=_HOST, default=WILDCARD, help="The user's IP address.")
def check_command(user: str, operations: Sequence[Operation], host: str, **named: Any) -> None:
    """Tell whether a user may do something, and which entry decides. Exits with 1 if not."""
    chosen = options.current()
    resources = _resources(**named)
    with _checking_usage(resources):
        check_operations(resources, operations)
    with _admin() as admin:
        acls = admin.acls()
        settings = admin.authorizer_settings()
    answers = explain_access(acls, settings, operations, resources, principal=user, host=host)
    emit(chosen, CHECK_COLUMNS, [answer._asdict() for answer in answers])
    for note in access_notes(acls, settings, principal=user, host=host, host_field="--host"):
        chosen.note(note)
    if not all(answer.allowed for answer in answers):
        click.get_current_context().exit(ExitCode.FAILED)


@command.command("grant-app")
@click.argument("app")
@_users(required=True)
@click.option(
    "-t", "--topic", "topics", multiple=True, metavar="NAME", help="Another topic that it uses."
)
@_hosts
@click.option("--dry-run", is_flag=True, help="Only show the ACLs.")
def grant_app_command(
    app: str, users: Sequence[str], topics: Sequence[str], hosts: Sequence[str], dry_run: bool
) -> None:
    """Allow a user what APP's workers need, in all versions of the app.

    APP is the app's code (module:attr or file.py[:attr]), or its name with --topic for each topic
    that it names. Run it again when the app names another topic.
    """
    from flowlog.streams.control.resources.app_acls import app_acls
    from flowlog.streams.topology.graph.names import checked_name

    chosen = options.current()
    name, named, prefixes, rewritten = _needs_of(app, chosen)
    named |= {checked_name(topic, "topic") for topic in topics}
    if not named and not is_code(app):
        chosen.note(f"only the own topics of {name} are covered: give its code, or --topic")
    existing = chosen.cluster().topic_names()
    acls = [
        acl
        for user, host in product(users, hosts or [WILDCARD])
        for acl in app_acls(
            name,
            principal=user,
            host=host,
            topics=named,
            read_prefixes=prefixes,
            existing_topics=existing,
            rewritten=rewritten,
        )
    ]
    _grant(acls, dry_run=dry_run)


@command.command("grant-table")
@click.argument("app")
@click.argument("tables", metavar="TABLE...", nargs=-1, required=True)
@_users(required=True)
@click.option("--dry-run", is_flag=True, help="Only show the ACLs.")
def grant_table_command(
    app: str, tables: Sequence[str], users: Sequence[str], dry_run: bool
) -> None:
    """Allow a user to read tables of APP, in all versions of the app.

    APP is the app's name, or its code. The user may also see the app's steps and lag, and the names
    of its topics, but not their records.
    """
    from flowlog.streams.control.resources.app_acls import table_acls
    from flowlog.streams.topology.graph.names import changelog_topic, checked_name

    chosen = options.current()
    name, named, _, _ = _needs_of(app, chosen)
    versions, inputs = _versions_and_inputs(name, named, chosen)
    existing = chosen.cluster().topic_names()
    for table in tables:
        checked_name(table, "table")
        if not any(changelog_topic(version, table) in existing for version in versions):
            chosen.note(f"{name} has no table {table} so far")
    acls = [
        acl for user in users for acl in table_acls(name, tables, principal=user, inputs=inputs)
    ]
    _grant(acls, dry_run=dry_run)


@command.command("grant-dlq")
@click.argument("app")
@_users(required=True)
@click.option("--replay", is_flag=True, help="Also allow replaying and dropping them.")
@click.option(
    "-t", "--topic", "topics", multiple=True, metavar="NAME", help="Another dead-letter topic."
)
@click.option("--dry-run", is_flag=True, help="Only show the ACLs.")
def grant_dlq_command(
    app: str, users: Sequence[str], replay: bool, topics: Sequence[str], dry_run: bool
) -> None:
    """Allow a user to read the dead letters of APP, in all versions of the app.

    APP is the app's name, or its code. Dead letters contain the records that failed. The user may
    also see the app's steps and lag, and the names of its topics.
    """
    from flowlog.streams.control.resources.app_acls import letter_acls, named_topics
    from flowlog.streams.topology.graph.names import checked_name, name_and_version

    named = {checked_name(topic, "topic") for topic in topics}
    inputs: set[str] = set()
    if is_code(app):
        topology = load_app(app).topology()
        app = topology.app
        inputs = named_topics(topology)
        named |= topology.dead_letter_topics
    name = name_and_version(checked_name(app, "app")).name
    _, inputs = _versions_and_inputs(name, inputs, options.current())
    acls = [
        acl
        for user in users
        for acl in letter_acls(name, named, principal=user, inputs=inputs, may_replay=replay)
    ]
    _grant(acls, dry_run=dry_run)


def _grant(acls: Sequence[Acl], *, dry_run: bool) -> None:
    if not dry_run:
        with _admin() as admin:
            admin.add(acls)
    _show(acls)


def _versions_and_inputs(
    name: str, named: set[str], chosen: options.Options
) -> tuple[set[str], set[str]]:
    """The application ids of the app's versions, and `named` with the topics that they have read."""
    from flowlog.client.committed import committed_entries
    from flowlog.client.groups import list_groups
    from flowlog.streams.topology.graph.names import name_and_version

    cluster = chosen.cluster()
    inputs = set(named)
    groups = [group.group_id for group in list_groups(cluster)]
    versions = {name, *(group for group in groups if name_and_version(group).name == name)}
    inputs |= {entry.topic for version in versions for entry in committed_entries(cluster, version)}
    if not inputs:
        chosen.note(
            f"the inputs of {name} are not known: give its code, or repeat this once it runs"
        )
    return versions, inputs


def _needs_of(app: str, chosen: options.Options) -> tuple[str, set[str], list[str], set[str]]:
    """The app's name, the topics that it names, the prefixes that it matches, and what it rewrites."""
    from flowlog.streams.control.resources.app_acls import (
        covering_prefix,
        named_topics,
        rewritten_topics,
    )
    from flowlog.streams.topology.graph.names import checked_name, name_and_version

    if not is_code(app):
        return name_and_version(checked_name(app, "app")).name, set(), [], set()
    topology = load_app(app).topology()
    prefixes = []
    for pattern in topology.patterns:
        if prefix := covering_prefix(pattern.regex):
            prefixes.append(prefix)
        else:
            chosen.note(
                f"no ACL can express the pattern {pattern.name}: the app sees only the topics that "
                "you allow with: flowlog acl add --operation Read --operation DescribeConfigs"
            )
    return (
        name_and_version(topology.app).name,
        named_topics(topology),
        prefixes,
        rewritten_topics(topology),
    )


def _admin() -> closing[AclAdmin]:
    from flowlog.client.acls import AclAdmin

    return closing(AclAdmin(options.current().settings()))


def _resources(
    topic: Sequence[str], group: Sequence[str], transactional_id: Sequence[str], cluster: bool
) -> Resources:
    return [
        *((Resource.TOPIC, name) for name in topic),
        *((Resource.GROUP, name) for name in group),
        *((Resource.TRANSACTIONAL_ID, name) for name in transactional_id),
        *([(Resource.CLUSTER, CLUSTER_NAME)] if cluster else ()),
    ]


@contextmanager
def _checking_usage(resources: Resources) -> Iterator[None]:
    """Raise a usage error if no resource is given, or the block raises `ConfigError`."""
    if not resources:
        raise click.UsageError("give --topic, --group, --transactional-id or --cluster")
    try:
        yield
    except ConfigError as error:
        raise click.UsageError(str(error)) from None


def _show(acls: Iterable[Acl]) -> None:
    emit(options.current(), COLUMNS, map(acl_row, acls))
