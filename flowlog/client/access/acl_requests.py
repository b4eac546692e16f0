"""Builds ACL entries from user input, and explains why a principal is allowed or denied.

Pure; the command line and the console share it.
"""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import ip_address
from itertools import product
from typing import TYPE_CHECKING, NamedTuple

from flowlog.acls import (
    EVERY_USER,
    OPERATIONS,
    WILDCARD,
    Acl,
    AclIndex,
    Operation,
    Pattern,
    Permission,
    Resource,
    Verdict,
    canonical_host,
    title,
)
from flowlog.errors import ConfigError

if TYPE_CHECKING:
    from flowlog.client.acls import AuthorizerSettings

Resources = Sequence[tuple[Resource, str]]


class AccessAnswer(NamedTuple):
    """Whether a user may do one operation on one resource, and why."""

    allowed: bool
    operation: str
    resource: str
    name: str
    reason: str


def parse_principal(text: str) -> str:
    """The principal that a person has typed.

    `alice` stands for `User:alice`. Raises `ConfigError`.
    """
    if not text.removeprefix("User:"):
        raise ConfigError("the name is empty")
    return text if text.startswith(("User:", "Group:")) else f"User:{text}"


def parse_host(text: str) -> str:
    """The host of an ACL.

    Brokers compare addresses as text, so an IPv6 address is written as Apache Kafka does.
    """
    if text == WILDCARD:
        return text
    try:
        address = ip_address(canonical_host(text))
    except ValueError:
        raise ConfigError(f"{text!r} is not an IP address; names and ranges never match") from None
    if address.version == 4:
        return str(address)
    return ":".join(part.lstrip("0") or "0" for part in address.exploded.split(":"))


def pattern_for(resource: Resource, is_prefix: bool) -> Pattern:
    return Pattern.PREFIXED if is_prefix and resource is not Resource.CLUSTER else Pattern.LITERAL


def check_operations(resources: Resources, operations: Sequence[Operation]) -> None:
    """Raise `ConfigError` for an operation that its resource lacks: it would never apply."""
    for (resource, _), operation in product(resources, operations):
        if operation not in (*OPERATIONS[resource], Operation.ALL):
            valid = ", ".join(title(Operation, known) for known in OPERATIONS[resource])
            raise ConfigError(
                f"{title(Resource, resource)} has no operation {title(Operation, operation)}; "
                f"it has {valid}"
            )


def new_acls(
    principals: Sequence[str],
    operations: Sequence[Operation],
    resources: Resources,
    *,
    hosts: Sequence[str],
    is_prefix: bool,
    denies: bool,
) -> list[Acl]:
    """An entry for each combination. Raises `ConfigError` if an entry would never apply."""
    check_operations(resources, operations)
    for _, name in resources:
        if name.endswith(WILDCARD) and (is_prefix or name != WILDCARD):
            raise ConfigError(
                f"{name!r}: '*' is a wildcard only as the whole name. For a prefix, leave it out "
                "and add --prefix, or choose Prefix in the console"
            )
    permission = Permission.DENY if denies else Permission.ALLOW
    return [
        Acl(resource, name, pattern_for(resource, is_prefix), user, host, operation, permission)
        for (resource, name), user, host, operation in product(
            resources, principals, hosts or [WILDCARD], operations
        )
    ]


def acl_row(acl: Acl) -> dict[str, str]:
    """The entry in the words of Kafka's tools."""
    return {
        "permission": title(Permission, acl.permission_type),
        "principal": acl.principal,
        "host": acl.host,
        "operation": title(Operation, acl.operation),
        "resource": title(Resource, acl.resource_type),
        "pattern": title(Pattern, acl.pattern_type),
        "name": acl.resource_name,
    }


def applying_to(acls: Sequence[Acl], principals: Sequence[str], resources: Resources) -> list[Acl]:
    """The entries that apply, also through a prefix or a wildcard. An empty filter matches all."""
    return [
        acl
        for acl in acls
        if (not principals or acl.principal in (*principals, EVERY_USER))
        and (not resources or any(acl.resource_type == r and acl.covers(n) for r, n in resources))
    ]


def explain_access(
    acls: Sequence[Acl],
    settings: AuthorizerSettings,
    operations: Sequence[Operation],
    resources: Resources,
    *,
    principal: str,
    host: str,
) -> list[AccessAnswer]:
    """An answer for each resource and operation. `Operation.ALL` stands for each operation."""
    index = AclIndex(acls)
    answers = []
    for resource, name in resources:
        for operation in OPERATIONS[resource] if Operation.ALL in operations else operations:
            verdict = index.decide(
                operation, resource, name, principal=principal, host=canonical_host(host)
            )
            is_allowed, reason = _explained(verdict, principal, settings)
            titles = title(Operation, operation), title(Resource, resource)
            answers.append(AccessAnswer(is_allowed, *titles, name, reason))
    return answers


def access_notes(
    acls: Sequence[Acl], settings: AuthorizerSettings, *, principal: str, host: str, host_field: str
) -> list[str]:
    """What `explain_access` could not consider. `host_field` says where a person gives the host."""
    notes = []
    if settings.super_users is None:
        notes.append(
            "the broker does not tell super.users and allow.everyone.if.no.acl.found; "
            "this assumes that neither is set"
        )
    if host == WILDCARD and any(acl.host != host for acl in applying_to(acls, [principal], ())):
        notes.append(
            f"entries for single addresses were left out; give {host_field} to include them"
        )
    return notes


def _explained(verdict: Verdict, user: str, settings: AuthorizerSettings) -> tuple[bool, str]:
    if user in (settings.super_users or ()):
        return True, "a super user"
    is_allowed = verdict.allows(if_no_entries=bool(settings.allows_if_no_entries))
    if verdict.acl is not None:
        return is_allowed, str(verdict.acl)
    return (
        is_allowed,
        "the resource has no ACL, so it is open" if is_allowed else "no ACL allows it",
    )
