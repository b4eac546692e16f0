"""Decides what a principal may do, from the ACLs in the metadata, as Kafka's StandardAuthorizer.

What each request needs is in `gate`; the model is in `flowlog.acls`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.acls import Operation, Resource, canonical_host
from flowlog.base.clock import Clock
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.controller.image import MetadataImage
from flowlog.errors import KafkaError
from flowlog.security.audit import Audit

CACHED_MAX: Final = 1024
CACHED_NAME_MAX: Final = 249
"""A client chooses the names, so both the number and the size of cached decisions are bounded."""


class Authorizer:
    """The access control settings and the ACLs, which all connections share."""

    def __init__(
        self,
        config: BrokerConfig,
        image: MetadataImage,
        clock: Clock,
        is_loaded: Callable[[], bool],
    ) -> None:
        """`is_loaded` tells whether this broker has caught up on the metadata since its start."""
        self.image = image
        self.audit = Audit(clock)
        self.is_loaded = is_loaded
        self.super_users = frozenset(map(str.strip, config.string("super.users").split(";"))) - {""}
        self.allows_if_no_entries = config.boolean("allow.everyone.if.no.acl.found")

    @classmethod
    def if_configured(
        cls, config: BrokerConfig, image: MetadataImage, clock: Clock, is_loaded: Callable[[], bool]
    ) -> Authorizer | None:
        is_configured = config.string("authorizer.class.name")
        return cls(config, image, clock, is_loaded) if is_configured else None

    def locks_out(self, *, subject: str, user: str, host: str) -> bool:
        """Whether a certificate is denied that a mapping rule has made a super user.

        Nodes share that user, so only the subject tells a removed node from the others.
        """
        is_mapped = subject != user and f"User:{user}" in self.super_users
        return is_mapped and self.image.acl_index.names_in_denial(f"User:{subject}", host)


class Rights:
    """The rights of one principal from one host. Decisions are cached until the ACLs change."""

    __slots__ = ("_authorizer", "_cached", "_image", "_is_super", "_version", "host", "principal")

    def __init__(self, authorizer: Authorizer, *, principal: str, host: str) -> None:
        """Raises KafkaError before the metadata is loaded, except for a super user."""
        self.principal = principal
        self.host = canonical_host(host)
        self._authorizer = authorizer
        self._image = authorizer.image
        self._is_super = principal in authorizer.super_users
        self._cached: dict[tuple[Operation, Resource, str], bool] = {}
        self._version = -1
        if not (self._is_super or authorizer.is_loaded()):
            raise KafkaError(
                ErrorCode.broker_not_available,
                f"{principal} is not served until this broker has loaded the ACLs. "
                "If that is a broker, add it to super.users",
            )

    def may(self, operation: Operation, resource: Resource, name: str) -> bool:
        """Whether it is allowed. For listings and alternatives: nothing is logged."""
        if self._is_super:
            return True
        cached = self._cached
        if self._version != self._image.access_control_version:
            self._version = self._image.access_control_version
            cached.clear()
        is_allowed = cached.get((operation, resource, name))
        if is_allowed is None:
            is_allowed = self._decide(operation, resource, name)
            if len(cached) < CACHED_MAX and len(name) <= CACHED_NAME_MAX:
                cached[operation, resource, name] = is_allowed
        return is_allowed

    def check(self, operation: Operation, resource: Resource, name: str) -> bool:
        """As `may`, for what the client has asked for: a denial goes to the audit log."""
        if self.may(operation, resource, name):
            return True
        self._authorizer.audit.denied(
            operation, resource, name, principal=self.principal, host=self.host
        )
        return False

    def may_any(self, operation: Operation, resource: Resource) -> bool:
        """Whether it is allowed on at least one resource of the type, existing or not."""
        names = self._image.acl_index.sample_names(resource, self.principal)
        return any(self.may(operation, resource, name) for name in names)

    def may_describe_topic(self, name: str) -> bool:
        return self.may(Operation.DESCRIBE, Resource.TOPIC, name)

    def topic_error(
        self, operation: Operation, name: str | None, topic_id: UUID | None
    ) -> ErrorCode | None:
        """Why the operation is refused on a topic; None if it is allowed. An id wins over a name.

        An unknown id is refused here, because the topic may exist by the time a handler looks.
        """
        if topic_id is not None or name is None:
            name = None if topic_id is None else self._image.topic_name(topic_id)
            if name is None:
                return ErrorCode.unknown_topic_id
        if self.check(operation, Resource.TOPIC, name):
            return None
        return ErrorCode.topic_authorization_failed

    def require_read(self, name: str | None, topic_id: UUID | None) -> None:
        """Raises KafkaError unless the topic's records may be read."""
        if (error := self.topic_error(Operation.READ, name, topic_id)) is not None:
            raise KafkaError(error)

    def _decide(self, operation: Operation, resource: Resource, name: str) -> bool:
        verdict = self._image.acl_index.decide(
            operation, resource, name, principal=self.principal, host=self.host
        )
        return verdict.allows(if_no_entries=self._authorizer.allows_if_no_entries)
