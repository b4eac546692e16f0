"""Create, find and delete the ACL entries in the metadata.

Source: `AclControlManager` and `AclApis` in apache/kafka.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import IntEnum
from typing import Final
from uuid import UUID, uuid4

from kio.schema.errors import ErrorCode

from flowlog.acls import (
    ANY,
    CLUSTER_NAME,
    MATCH,
    Acl,
    AclFilter,
    Operation,
    Pattern,
    Permission,
    Resource,
    acl_of,
)
from flowlog.broker.controller.controller import Controller
from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.controller.records import (
    AccessControlEntryRecord,
    MetadataRecord,
    RemoveAccessControlEntryRecord,
)
from flowlog.errors import KafkaError

DELETED_MAX: Final = 10_000
"""Entries that one request may delete: they are written as one batch."""
TEXT_BYTES_MAX: Final = 2**15 - 1
"""Longer text does not fit in the responses of older versions."""


def find(image: MetadataImage, wanted: AclFilter) -> dict[UUID, Acl]:
    """The matching entries by id. Raises KafkaError for an invalid filter."""
    _check_numbers(wanted, also=(ANY,), also_pattern=(ANY, MATCH))
    records: Iterable[AccessControlEntryRecord] = image.access_control.values()
    if wanted.resource_name is not None and wanted.pattern_type != MATCH:
        # A request may have hundreds of such filters, so they skip the others cheaply.
        records = [record for record in records if record.resource_name == wanted.resource_name]
    return {record.id: acl for record in records if wanted.matches(acl := acl_of(record))}


async def create(controller: Controller, acls: Sequence[Acl]) -> list[KafkaError | None]:
    """Store the valid entries that do not exist yet; return each one's error, or None."""
    errors = list(map(_creation_error, acls))

    def decide(image: MetadataImage) -> list[MetadataRecord]:
        existing = image.acl_index
        valid = dict.fromkeys(acl for acl, error in zip(acls, errors, strict=True) if error is None)
        return [AccessControlEntryRecord(uuid4(), *acl) for acl in valid if acl not in existing]

    try:
        await controller.change_for_client(decide)
    except KafkaError as failure:
        return [error or failure for error in errors]
    return errors


async def delete(
    controller: Controller, filters: Sequence[AclFilter]
) -> Sequence[Iterable[Acl] | KafkaError]:
    """Delete what the filters match; return each filter's entries, or its error."""
    outcomes: list[Iterable[Acl] | KafkaError] = []

    def decide(image: MetadataImage) -> list[MetadataRecord]:
        deleted: dict[UUID, Acl] = {}
        for wanted in filters:
            try:
                found = find(image, wanted)
                if len(deleted) + sum(acl_key not in deleted for acl_key in found) > DELETED_MAX:
                    raise _invalid(f"one request can delete at most {DELETED_MAX} ACLs")
            except KafkaError as error:
                outcomes.append(error)
            else:
                deleted.update(found)
                outcomes.append(found.values())
        return list(map(RemoveAccessControlEntryRecord, deleted))

    try:
        await controller.change_for_client(decide)
    except KafkaError as failure:
        return [failure] * len(filters)
    return outcomes


def _creation_error(acl: Acl) -> KafkaError | None:
    try:
        _check_numbers(acl)
    except KafkaError as error:
        return error
    if not acl.resource_name:
        return _invalid("the resource name is empty")
    if acl.resource_type == Resource.CLUSTER and acl.resource_name != CLUSTER_NAME:
        return _invalid(f"the name of the cluster resource must be {CLUSTER_NAME}")
    if ":" not in acl.principal:
        return _invalid("a principal has a type and a name, such as User:alice")
    texts = acl.resource_name, acl.principal, acl.host
    if any(len(text.encode()) > TEXT_BYTES_MAX for text in texts):
        return _invalid(f"a name, principal or host has more than {TEXT_BYTES_MAX} bytes")
    return None


def _check_numbers(
    given: Acl | AclFilter, *, also: Sequence[int] = (), also_pattern: Sequence[int] = ()
) -> None:
    fields: tuple[tuple[str, int, type[IntEnum], Sequence[int]], ...] = (
        ("resource type", given.resource_type, Resource, also),
        ("pattern type", given.pattern_type, Pattern, also_pattern),
        ("operation", given.operation, Operation, also),
        ("permission type", given.permission_type, Permission, also),
    )
    for what, number, kind, others in fields:
        if number not in (*kind, *others):
            raise _invalid(f"invalid {what} {number}")


def _invalid(message: str) -> KafkaError:
    return KafkaError(ErrorCode.invalid_request, message)
