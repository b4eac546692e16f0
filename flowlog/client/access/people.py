"""Checks the ACL rights of a person who has logged in to one of flowlog's HTTP servers.

The cluster is asked on a connection with that person's own login.

The answers are the authorized operations of Metadata, DescribeGroups and DescribeCluster (KIP-430).
Brokers report none for a resource that the person may not describe. A topic need not exist.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from math import inf
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.acls import CLUSTER_NAME, Operation, Resource, title
from flowlog.client.direct.brokers import ANY, GROUP, CoordinatorOf
from flowlog.client.errors import AUTH_FAILED, CANNOT_CONNECT, NOT_ALLOWED, ClientError
from flowlog.client.permissions import Permission, for_user
from flowlog.client.pin import ClusterPin
from flowlog.client.settings import ClientSettings
from flowlog.client.wire_client import WireClient
from flowlog.wire import messages

RECHECK_S: Final = 5.0
"""How long a login and its rights are trusted."""
RETRY_S: Final = 1.0
"""How long a failure is repeated, so that queued requests do not each wait for a silent cluster."""
NAME_MAX: Final = 1000
_ACTION: Final = "ask for the user's rights"


@dataclass(frozen=True, slots=True)
class NeededRight:
    """A right that a request needs: an operation on a topic, a group or the cluster.

    alternatives: other names on which the same operation is enough.
    command: grants the right, if there is a better command than `flowlog acl add`.
    """

    operation: Operation
    resource: Resource
    name: str = CLUSTER_NAME
    alternatives: tuple[str, ...] = ()
    command: str = ""


class DeniedError(ClientError):
    """The error raised when a person lacks a right."""

    def __init__(self, user: str, needed: NeededRight) -> None:
        kind: Any = needed.resource.name.lower()
        name = "" if needed.resource is Resource.CLUSTER else needed.name
        permission = Permission(title(Operation, needed.operation), kind, name)
        command = for_user(needed.command or permission.command, user)
        super().__init__(
            f"the ACLs do not allow {user or 'this login'} {permission}",
            code=NOT_ALLOWED,
            hint=f"an administrator can allow it: {command}",
        )
        self.needed = needed


class Actor:
    """The user on whose behalf a request is served. This base class has every right: see `UNRESTRICTED`."""

    name = ""

    def allowed(self, operation: Operation, resource: Resource, names: Collection[str]) -> set[str]:
        """The names on which the operation is allowed."""
        return set(names)

    def may(self, operation: Operation, resource: Resource, name: str = CLUSTER_NAME) -> bool:
        return bool(self.allowed(operation, resource, [name]))

    def has(self, needed: NeededRight) -> bool:
        names = needed.name, *needed.alternatives
        return any(self.may(needed.operation, needed.resource, name) for name in names)

    def require(self, needed: NeededRight) -> None:
        """Raises `DeniedError`."""
        if not self.has(needed):
            raise DeniedError(self.name, needed)


UNRESTRICTED: Final = Actor()


class Person(Actor):
    """A user of the cluster, whose rights are asked for with that user's own login.

    Thread-safe. Its methods block, and raise `ClientError` unless the cluster vouches for the
    login.

    The code is AUTH_FAILED if the cluster refuses the login, and CANNOT_CONNECT if it cannot be asked.
    """

    def __init__(
        self, settings: ClientSettings, name: str = "", known: ClusterPin | None = None
    ) -> None:
        """`known` has the id and the brokers of the cluster that must answer."""
        self.settings = settings
        """For clients that work as this person."""
        self.name = name or settings.user
        self.used_s = time.monotonic()
        self.on_close: dict[object, Callable[[], None]] = {}
        """By their owners, functions that release what is kept for this person. They must not block."""
        self._known = known or ClusterPin()
        self._lock = threading.Lock()
        self._wire: WireClient | None = None
        self._due_s = -inf
        self._failure: tuple[str, bool] | None = None
        self._operations: dict[tuple[Resource, str], int] = {}

    def confirm(self) -> None:
        """Check that the login is still valid."""
        with self._connection():
            pass

    def allowed(self, operation: Operation, resource: Resource, names: Collection[str]) -> set[str]:
        with self._connection() as wire:
            known = self._operations
            names = {name for name in names if 0 < len(name) <= NAME_MAX and name.isprintable()}
            if new := [name for name in names if (resource, name) not in known]:
                found = authorized_operations(wire, resource, new)
                known.update({(resource, name): max(0, found.get(name, 0)) for name in new})
            return {name for name in names if known[resource, name] >> operation & 1}

    def disconnect(self) -> None:
        """Close the connection, unless it is in use. The next question opens another."""
        if wire := self._wire:
            wire.close()

    def close(self) -> None:
        self.disconnect()
        for release in list(self.on_close.values()):
            release()

    @contextmanager
    def _connection(self) -> Iterator[WireClient]:
        with self._lock:
            self.used_s = time.monotonic()
            try:
                if self.used_s >= self._due_s:
                    self._log_in()
                if self._failure is None:
                    assert self._wire is not None
                    yield self._wire
                    return
            except ClientError as error:
                self._failure = str(error), error.code == AUTH_FAILED
                self._due_s = time.monotonic() + RETRY_S
                self.disconnect()
            reason, is_refused = self._failure
            raise ClientError(reason, code=AUTH_FAILED if is_refused else CANNOT_CONNECT)

    def _log_in(self) -> None:
        """Log in on a new connection: Apache Kafka keeps those of a removed user open."""
        self.disconnect()
        pin = ClusterPin(self._known.cluster_id)  # A shared pin would share its login too.
        pin.brokers = self._known.brokers
        self._wire = WireClient(replace(self.settings, pin=pin))
        self._wire.metadata(())
        self._known = pin
        self._failure = None
        self._operations = {}
        self._due_s = time.monotonic() + RECHECK_S


def authorized_operations(wire: WireClient, resource: Resource, names: list[str]) -> dict[str, int]:
    """By name, a bit for each operation. The number is negative if the broker does not tell."""
    if resource is Resource.GROUP:
        return {name: _group_operations(wire, name) for name in names}
    if resource is Resource.CLUSTER:
        describe = messages.describe_cluster.DescribeClusterRequest(
            include_cluster_authorized_operations=True
        )
        return {
            CLUSTER_NAME: wire.ask(ANY, describe, (0, 1), _ACTION).cluster_authorized_operations
        }
    assert resource is Resource.TOPIC, f"no request tells the operations of {resource.name}"
    request = messages.metadata.MetadataRequest(
        topics=[messages.metadata.MetadataRequestTopic(name=name) for name in names],
        allow_auto_topic_creation=False,
        include_topic_authorized_operations=True,
    )
    response = wire.ask(ANY, request, (8, 12), _ACTION, tolerated=set(ErrorCode))
    return {row.name: row.topic_authorized_operations for row in response.topics}


def _group_operations(wire: WireClient, group: str) -> int:
    """Up to version 5, brokers also answer for a group that is missing or of another type."""
    request = messages.describe_groups.DescribeGroupsRequest(
        groups=[group], include_authorized_operations=True
    )
    try:
        response = wire.ask(CoordinatorOf(GROUP, group), request, (3, 5), _ACTION)
    except ClientError as error:
        if error.code != NOT_ALLOWED:
            raise
        return 0
    return int(response.groups[0].authorized_operations)
