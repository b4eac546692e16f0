"""Web console API. ACLs: the list, adding and removing entries, and why a user may do something or not."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from typing import Annotated, Any, Final, Literal

from msgspec import Meta

from flowlog.acls import (
    CLUSTER_NAME,
    OPERATIONS,
    WILDCARD,
    Acl,
    Operation,
    Pattern,
    Permission,
    Resource,
    title,
)
from flowlog.base.text_values import plural
from flowlog.client.access.acl_requests import (
    Resources,
    access_notes,
    acl_row,
    applying_to,
    explain_access,
    new_acls,
    parse_host,
    parse_principal,
)
from flowlog.client.acls import AclAdmin
from flowlog.errors import ConfigError, FlowlogError

from ..context import Context
from ..endpoints import Change, Count, Limit, Name, paged

ResourceTitle = Literal["Topic", "Group", "Cluster", "TransactionalId"]

_RESOURCES: Final = {title(Resource, resource): resource for resource in OPERATIONS}
_OPERATIONS: Final = {title(Operation, operation): operation for operation in Operation}
_FLAGS: Final[dict[int, str]] = {
    Resource.TOPIC: "--topic",
    Resource.GROUP: "--group",
    Resource.TRANSACTIONAL_ID: "--transactional-id",
}


def list_acls(
    context: Context, search: str = "", user: str = "", offset: Count = 0, limit: Limit = 50
) -> dict[str, Any]:
    """A page of ACLs.

    `user` keeps the entries that apply to this user. `operations` are by type of resource.
    """
    try:
        with _admin(context) as admin:
            acls = applying_to(admin.acls(), [parse_principal(user)] if user else (), ())
    except FlowlogError as error:
        if error.code != "NO_AUTHORIZER":
            raise
        return {"has_authorizer": False, "hint": error.hint}
    matching = [acl for acl in acls if search.casefold() in str(acl).casefold()]
    shown, page = paged(matching, offset, limit)
    operations = {
        name: [title(Operation, operation) for operation in (*OPERATIONS[resource], Operation.ALL)]
        for name, resource in _RESOURCES.items()
    }
    rows = [acl_row(acl) for acl in shown]
    return {"has_authorizer": True, "acls": rows, "operations": operations, **page}


def check(
    context: Context, user: Name, resource: ResourceTitle, name: str = "", host: Name = WILDCARD
) -> dict[str, Any]:
    """What `flowlog acl check --operation All` says."""
    asker = {"principal": parse_principal(user), "host": parse_host(host)}
    with _admin(context) as admin:
        acls = admin.acls()
        settings = admin.authorizer_settings()
    answers = explain_access(acls, settings, [Operation.ALL], _resources(resource, name), **asker)
    return {
        "answers": [answer._asdict() for answer in answers],
        "notes": access_notes(acls, settings, host_field="an address", **asker),
    }


def add(
    context: Context,
    user: Name,
    operations: Annotated[tuple[str, ...], Meta(max_length=len(Operation))],
    resource: ResourceTitle,
    name: Name | None = None,
    host: Name = WILDCARD,
    prefix: bool = False,
    deny: bool = False,
) -> Change:
    if not operations:
        raise ConfigError("choose at least one operation")
    if unknown := set(operations) - _OPERATIONS.keys():
        raise ConfigError(f"there is no operation {min(unknown)!r}")
    acls = new_acls(
        [parse_principal(user)],
        [_OPERATIONS[operation] for operation in dict.fromkeys(operations)],
        _resources(resource, name),
        hosts=[parse_host(host)],
        is_prefix=prefix,
        denies=deny,
    )

    def apply() -> str:
        with _admin(context) as admin:
            admin.add(acls)
        return f"Added {plural(len(acls), 'ACL')}."

    warning = " A denial wins over every entry that allows." if deny else ""
    summary = f"This adds {plural(len(acls), 'ACL')}: {'; '.join(map(str, acls))}.{warning}"
    command = context.command("acl add", options=_options(acls))
    return Change(summary, command, apply, [acl_row(acl) for acl in acls])


def remove(context: Context, entry: dict[str, str]) -> Change:
    """Remove one ACL. `entry` is a row of the list."""
    with _admin(context) as admin:
        acls = [acl for acl in admin.acls() if acl_row(acl) == entry]
    if not acls:
        raise FlowlogError("no ACL matches", code="ACL_NOT_FOUND")

    def apply() -> str:
        with _admin(context) as admin:
            admin.remove(acls)
        return "Removed 1 ACL."

    command = context.command("acl remove", options=_options(acls))
    return Change(f"This removes 1 ACL: {acls[0]}.", command, apply, [entry])


def _admin(context: Context) -> closing[AclAdmin]:
    return closing(AclAdmin(context.settings))


def _resources(resource: ResourceTitle, name: str | None) -> Resources:
    if resource == "Cluster":
        return [(Resource.CLUSTER, CLUSTER_NAME)]
    if not name:
        raise ConfigError("the resource needs a name", hint="* stands for all names")
    return [(_RESOURCES[resource], name)]


def _options(acls: Sequence[Acl]) -> list[str]:
    """The flags that name exactly these entries, which differ only in their operation."""
    acl = acls[0]
    is_cluster = acl[:3] == (Resource.CLUSTER, CLUSTER_NAME, Pattern.LITERAL)
    has_flag = is_cluster or acl.resource_type in _FLAGS
    if not has_flag or parse_principal(acl.principal) != acl.principal:
        raise ConfigError(
            f"flowlog cannot name the ACL '{acl}'", hint="use Apache Kafka's kafka-acls.sh"
        )
    words = ["--user", acl.principal]
    words += [word for entry in acls for word in ("--operation", title(Operation, entry.operation))]
    words += ["--cluster"] if is_cluster else [_FLAGS[acl.resource_type], acl.resource_name]
    words += ["--prefix"] if acl.pattern_type == Pattern.PREFIXED else []
    words += ["--deny"] if acl.permission_type == Permission.DENY else []
    return [*words, "--host", acl.host]
