"""Quotas for users, clients and IP addresses, stored in the metadata and queried by filter.

`rate_limits` enforces them. Everything except `QuotaAdmin` is pure.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from kio.schema.errors import ErrorCode

from flowlog.broker.controller.controller import Controller
from flowlog.broker.controller.image import Entity, MetadataImage
from flowlog.broker.controller.records import ClientQuotaRecord, MetadataRecord
from flowlog.errors import KafkaError

USER: Final = "user"
CLIENT: Final = "client-id"
IP: Final = "ip"

PRODUCED_BYTES: Final = "producer_byte_rate"
FETCHED_BYTES: Final = "consumer_byte_rate"
REQUEST_TIME: Final = "request_percentage"
MUTATIONS: Final = "controller_mutation_rate"
CONNECTIONS: Final = "connection_creation_rate"

_USER_KEYS: Final[Mapping[str, type]] = {
    PRODUCED_BYTES: int,
    FETCHED_BYTES: int,
    REQUEST_TIME: float,
    MUTATIONS: float,
}
_IP_KEYS: Final[Mapping[str, type]] = {CONNECTIONS: int}
QUOTAS: Final = (*_USER_KEYS, *_IP_KEYS)
_FRACTION: Final = 1e-6


class MatchType(IntEnum):
    """How a filter matches one entity type, numbered as in the protocol."""

    EXACT = 0
    DEFAULT = 1
    ANY = 2


@dataclass(frozen=True, slots=True)
class QuotaFilter:
    """A describe filter: `exact` names by entity type, and types that must be `present`."""

    exact: Mapping[str, str | None]
    present: frozenset[str]
    strict: bool

    def matches(self, entity: Entity) -> bool:
        names = dict(entity)
        if self.strict and len(names) != len(self.exact) + len(self.present):
            return False
        if not self.present <= names.keys():
            return False
        return all(kind in names and names[kind] == name for kind, name in self.exact.items())


def quota_filter(components: Sequence[tuple[str, int, str | None]], *, strict: bool) -> QuotaFilter:
    """The filter out of (kind, match type, name) rows.

    Raises:
        KafkaError: INVALID_REQUEST, or UNSUPPORTED_VERSION for an unknown kind.
    """
    exact: dict[str, str | None] = {}
    present: set[str] = set()
    for kind, how, name in components:
        if not kind or kind in exact or kind in present:
            raise _invalid(f"kind {kind!r} is empty or appears twice in the filter")
        if kind not in (USER, CLIENT, IP):
            raise KafkaError(ErrorCode.unsupported_version, f"unknown quota entity type {kind!r}")
        if (name is not None) != (how == MatchType.EXACT) or how not in tuple(MatchType):
            raise _invalid(f"match type {how} of {kind!r} is invalid with the name {name!r}")
        if how == MatchType.ANY:
            present.add(kind)
        else:
            exact[kind] = name
    _check_kinds([*exact, *present])
    return QuotaFilter(exact, frozenset(present), strict)


@dataclass(frozen=True, slots=True)
class QuotaChange:
    """New limits of one entity; None takes a limit away. `limits` may name a key twice."""

    entity: Entity
    limits: tuple[tuple[str, float | None], ...]


def decide_quotas(image: MetadataImage, change: QuotaChange) -> list[MetadataRecord]:
    """The records for the quotas whose value changes.

    Raises:
        KafkaError: INVALID_REQUEST.
    """
    allowed = _allowed_keys(change.entity)
    now = image.quotas.get(change.entity, {})
    records: list[MetadataRecord] = []
    seen: set[str] = set()
    for key, value in change.limits:
        if key in seen:
            raise _invalid(f"quota {key!r} appears twice")
        seen.add(key)
        if value is not None:
            _check_value(allowed, key, value)
        if now.get(key) != value:
            records.append(
                ClientQuotaRecord(change.entity, key, value or 0.0, remove=value is None)
            )
    return records


def _allowed_keys(entity: Entity) -> Mapping[str, type]:
    kinds = [kind for kind, _ in entity]
    if not kinds or len(set(kinds)) != len(kinds):
        raise _invalid("an entity needs at least one type, without duplicates")
    unknown = [kind for kind in kinds if kind not in (USER, CLIENT, IP)]
    if unknown:
        raise _invalid(f"unknown quota entity type {unknown[0]!r}")
    if any(name == "" for _, name in entity):
        raise _invalid("an entity's name is empty; null names the default")
    _check_kinds(kinds)
    if IP not in kinds:
        return _USER_KEYS
    _check_address(dict(entity)[IP])
    return _IP_KEYS


def _check_kinds(kinds: Sequence[str]) -> None:
    if IP in kinds and len(kinds) > 1:
        raise _invalid("an IP address cannot be combined with a user or client id")


def _check_address(text: str | None) -> None:
    """Require an IP address. Unlike Kafka, do not resolve host names: that would block."""
    try:
        ipaddress.ip_address(text or "127.0.0.1")
    except ValueError:
        raise _invalid(f"{text!r} is not an IP address") from None


def _check_value(allowed: Mapping[str, type], key: str, value: float) -> None:
    if key not in allowed:
        raise _invalid(f"quota {key!r} is not one of {', '.join(allowed)}")
    if not value > 0:
        raise _invalid(f"quota {key} must be above 0, not {value:g}")
    if allowed[key] is int and abs(value % 1.0) > _FRACTION:
        raise _invalid(f"quota {key} must be a whole number, not {value:g}")


def _invalid(message: str) -> KafkaError:
    return KafkaError(ErrorCode.invalid_request, message)


def shown_order(limits: Mapping[str, float]) -> list[str]:
    """The keys in the order of Kafka's Java hash map, which ignores insertion order.

    They sort by name, except that the producer rate is last, or first when all four are set.
    """
    is_all = len(limits) == len(_USER_KEYS)
    return sorted(limits, key=lambda key: ((key == PRODUCED_BYTES) != is_all, key))


class QuotaAdmin:
    """The broker's service that reads and changes the quotas in the cluster's metadata."""

    def __init__(self, controller: Controller) -> None:
        self._controller = controller

    def find(self, wanted: QuotaFilter) -> Iterator[tuple[Entity, Mapping[str, float]]]:
        """The entities that the filter matches, with their limits in Kafka's order."""
        for entity, limits in self._controller.image.quotas.items():
            if wanted.matches(entity):
                yield entity, {key: limits[key] for key in shown_order(limits)}

    async def change(
        self, changes: Sequence[QuotaChange], *, validate_only: bool = False
    ) -> list[KafkaError | None]:
        """Return one outcome per change, in order. Changes fail independently."""
        outcomes: list[KafkaError | None] = []

        def decide(image: MetadataImage) -> list[MetadataRecord]:
            records: list[MetadataRecord] = []
            entities = [change.entity for change in changes]
            for change in changes:
                try:
                    if entities.count(change.entity) > 1:
                        raise _invalid("the entity appears twice in the request")
                    records += decide_quotas(image, change)
                except KafkaError as error:
                    outcomes.append(error)
                else:
                    outcomes.append(None)
            return [] if validate_only else records

        try:
            await self._controller.change_for_client(decide)
        except KafkaError as error:
            return [outcome or error for outcome in outcomes] or [error] * len(changes)
        return outcomes
