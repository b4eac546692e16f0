"""Kafka's model of access control lists: entries, filters, and the decision they lead to.

The broker decides with it, and `flowlog acl check` explains the same decision for any cluster.
Numbers are those of Kafka's protocol. Source: `StandardAuthorizerData` and `AclBindingFilter` in
apache/kafka; KIP-290 for prefixes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from enum import IntEnum
from ipaddress import IPv6Address, ip_address
from operator import attrgetter
from typing import Any, Final, NamedTuple

ANY: Final = 1
"""In a filter, it matches every resource type, pattern type, operation or permission."""
WILDCARD: Final = "*"
EVERY_USER: Final = "User:*"
CLUSTER_NAME: Final = "kafka-cluster"


class Resource(IntEnum):
    """A type of resource."""

    TOPIC = 2
    GROUP = 3
    CLUSTER = 4
    TRANSACTIONAL_ID = 5
    DELEGATION_TOKEN = 6
    USER = 7


class Pattern(IntEnum):
    """How an entry's name is compared with a resource's name."""

    LITERAL = 3
    PREFIXED = 4


MATCH: Final = 2
"""A filter's pattern type: every entry that applies to the resource of that name."""


class Operation(IntEnum):
    """What can be done to a resource."""

    ALL = 2
    READ = 3
    WRITE = 4
    CREATE = 5
    DELETE = 6
    ALTER = 7
    DESCRIBE = 8
    CLUSTER_ACTION = 9
    DESCRIBE_CONFIGS = 10
    ALTER_CONFIGS = 11
    IDEMPOTENT_WRITE = 12
    CREATE_TOKENS = 13
    DESCRIBE_TOKENS = 14
    TWO_PHASE_COMMIT = 15


class Permission(IntEnum):
    """Whether an entry denies or allows."""

    DENY = 2
    ALLOW = 3


_COMMON: Final = Operation.DESCRIBE, Operation.DESCRIBE_CONFIGS, Operation.ALTER_CONFIGS
OPERATIONS: Final = {
    Resource.TOPIC: (
        Operation.READ,
        Operation.WRITE,
        Operation.CREATE,
        Operation.DELETE,
        Operation.ALTER,
        *_COMMON,
    ),
    Resource.GROUP: (Operation.READ, Operation.DELETE, *_COMMON),
    Resource.CLUSTER: (
        Operation.CREATE,
        Operation.ALTER,
        Operation.CLUSTER_ACTION,
        Operation.IDEMPOTENT_WRITE,
        *_COMMON,
    ),
    Resource.TRANSACTIONAL_ID: (Operation.WRITE, Operation.DESCRIBE, Operation.TWO_PHASE_COMMIT),
}
"""What each type of resource has, besides `ALL`."""

_IMPLIED_BY: Final[dict[int, tuple[int, ...]]] = {
    Operation.DESCRIBE: (Operation.READ, Operation.WRITE, Operation.DELETE, Operation.ALTER),
    Operation.DESCRIBE_CONFIGS: (Operation.ALTER_CONFIGS,),
}
"""Allowing one of the values allows the key too. Denying implies nothing."""


def title(kind: type[IntEnum], number: int) -> str:
    """A value's name as Kafka's tools write it, such as `DescribeConfigs`; else its number."""
    try:
        return kind(number).name.title().replace("_", "")
    except ValueError:  # A newer Kafka has stored it.
        return str(number)


def canonical_host(host: str) -> str:
    """One spelling for each address, so that `::1` equals Java's `0:0:0:0:0:0:0:1`."""
    if ":" not in host:
        return host
    try:
        address = ip_address(host.partition("%")[0])
    except ValueError:
        return host
    return str((isinstance(address, IPv6Address) and address.ipv4_mapped) or address)


class Acl(NamedTuple):
    """One entry: a principal, from a host, may or may not do something to some resources."""

    resource_type: int
    resource_name: str
    pattern_type: int
    principal: str
    host: str
    operation: int
    permission_type: int

    def covers(self, name: str) -> bool:
        """Whether it applies to the resource of that name."""
        if self.pattern_type == Pattern.PREFIXED:
            return name.startswith(self.resource_name)
        return self.resource_name in (name, WILDCARD)

    def __str__(self) -> str:
        return (
            f"{title(Permission, self.permission_type)} {self.principal} from {self.host} to "
            f"{title(Operation, self.operation)} {title(Resource, self.resource_type)}:"
            f"{title(Pattern, self.pattern_type).upper()}:{self.resource_name}"
        )


class AclFilter(NamedTuple):
    """A filter that selects ACL entries.

    None and `ANY` match everything; `*` matches only an entry's own `*`.
    """

    resource_type: int = ANY
    resource_name: str | None = None
    pattern_type: int = ANY
    principal: str | None = None
    host: str | None = None
    operation: int = ANY
    permission_type: int = ANY

    def matches(self, acl: Acl) -> bool:
        if self.pattern_type == MATCH:
            has_name = self.resource_name is None or acl.covers(self.resource_name)
        else:
            is_same_pattern = self.pattern_type in (ANY, acl.pattern_type)
            has_name = is_same_pattern and self.resource_name in (None, acl.resource_name)
        return (
            has_name
            and self.resource_type in (ANY, acl.resource_type)
            and self.principal in (None, acl.principal)
            and self.host in (None, acl.host)
            and self.operation in (ANY, acl.operation)
            and self.permission_type in (ANY, acl.permission_type)
        )


class Verdict(NamedTuple):
    """The ACLs' decision on one access."""

    acl: Acl | None
    """The entry that decides; None if none is about this principal, host and operation."""
    has_entries: bool
    """Whether the resource has any entry, for whomever."""

    def allows(self, *, if_no_entries: bool) -> bool:
        """`if_no_entries` is the broker's `allow.everyone.if.no.acl.found`."""
        if self.acl is None:
            return if_no_entries and not self.has_entries
        return self.acl.permission_type == Permission.ALLOW


_FIELDS: Final = attrgetter(*Acl._fields)


def acl_of(row: Any) -> Acl:
    """The entry in a metadata record or in a row of a DeleteAcls response."""
    return Acl._make(_FIELDS(row))


_ByPrincipal = dict[str, list[tuple[str, Acl]]]
"""The entries of one pattern, each with its canonical host."""


def _pattern_of(acl: Acl) -> tuple[int, int, str]:
    return acl.resource_type, acl.pattern_type, acl.resource_name


class AclIndex:
    """An index of ACL entries by pattern and principal, which decides on accesses.

    A decision takes one lookup for each length that a prefix has.
    """

    def __init__(self, acls: Iterable[Acl] = ()) -> None:
        self._patterns: dict[tuple[int, int, str], _ByPrincipal] = {}
        self._prefix_lengths: Counter[int] = Counter()
        for acl in acls:
            self.add(acl)

    def __contains__(self, acl: Acl) -> bool:
        entries = self._patterns.get(_pattern_of(acl), {}).get(acl.principal, ())
        return (canonical_host(acl.host), acl) in entries

    def names_in_denial(self, principal: str, host: str) -> bool:
        """Whether an entry for this very principal denies it anything from that host."""
        hosts = WILDCARD, canonical_host(host)
        return any(
            acl.permission_type == Permission.DENY and entry_host in hosts
            for by_principal in self._patterns.values()
            for entry_host, acl in by_principal.get(principal, ())
        )

    def add(self, acl: Acl) -> None:
        """An entry that is added twice stays until it is removed twice."""
        entries = self._patterns.setdefault(_pattern_of(acl), {}).setdefault(acl.principal, [])
        entries.append((canonical_host(acl.host), acl))
        if acl.pattern_type == Pattern.PREFIXED:
            self._prefix_lengths[len(acl.resource_name)] += 1

    def remove(self, acl: Acl) -> None:
        """Remove an entry that was added. A pattern without entries must not count as covering."""
        by_principal = self._patterns[_pattern_of(acl)]
        by_principal[acl.principal].remove((canonical_host(acl.host), acl))
        if not by_principal[acl.principal]:
            del by_principal[acl.principal]
        if not by_principal:
            del self._patterns[_pattern_of(acl)]
        if acl.pattern_type == Pattern.PREFIXED:
            self._prefix_lengths -= Counter([len(acl.resource_name)])

    def decide(
        self, operation: Operation, resource: Resource, name: str, *, principal: str, host: str
    ) -> Verdict:
        """A denying entry wins over any allowing one. `host` must be canonical."""
        allowing = None
        has_entries = False
        for entries in self._covering(resource, name):
            has_entries = True
            for acl_host, acl in (*entries.get(principal, ()), *entries.get(EVERY_USER, ())):
                if acl_host not in (host, WILDCARD):
                    continue
                is_named = acl.operation in (operation, Operation.ALL)
                if acl.permission_type != Permission.ALLOW:
                    if is_named:
                        return Verdict(acl, True)
                elif is_named or acl.operation in _IMPLIED_BY.get(operation, ()):
                    allowing = acl
        return Verdict(allowing, has_entries)

    def sample_names(self, resource: Resource, principal: str) -> Iterator[str]:
        """Names such that a principal who may use any resource of the type may use one of them."""
        yield "\0"
        for (resource_type, pattern_type, name), entries in self._patterns.items():
            if resource_type == resource and (principal in entries or EVERY_USER in entries):
                yield name + "\0" if pattern_type == Pattern.PREFIXED else name

    def _covering(self, resource: Resource, name: str) -> Iterator[_ByPrincipal]:
        keys = [(resource, Pattern.LITERAL, name), (resource, Pattern.LITERAL, WILDCARD)]
        keys += ((resource, Pattern.PREFIXED, name[:length]) for length in self._prefix_lengths)
        return filter(None, map(self._patterns.get, keys))
