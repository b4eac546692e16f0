"""Rules that write administrative changes to the audit log, with their results.

They come last among an API's rules, so they see only what was allowed. The values of settings and
credentials are never logged: they may be secrets.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, NamedTuple

from kio.schema.errors import ErrorCode

from flowlog.acls import CLUSTER_NAME, Operation, Resource, acl_of
from flowlog.broker.handlers.create_acls import requested_acl
from flowlog.broker.handlers.metadata import topics_to_create
from flowlog.security.audit import Audit

from .administration import config_resource
from .rules import Call, Rule, name_of, rows_at

_MARKER_SENDER: Final = re.compile(r"broker-\d+-txn-marker(s|-sender)")
"""The client id of a transaction coordinator, in flowlog and in Apache Kafka."""


class Change(NamedTuple):
    """One line of the audit log."""

    outcome: Any
    """The part of the response that has its error codes."""
    detail: str = ""
    resource: Resource = Resource.CLUSTER
    name: str = CLUSTER_NAME


Changes = Callable[[Any, Any], Iterable[Change]]
"""Finds the changes in a request and its response."""


def audited(operation: Operation, changes: Changes) -> Rule:
    """Log each change once its result is known."""

    def rule(call: Call) -> Any:
        if getattr(call.request, "validate_only", False):
            return call.proceed()
        return call.proceed(lambda response: _log(call, operation, changes(call.request, response)))

    return rule


def auto_created(call: Call) -> Any:
    """Log the topics that a Metadata request creates."""
    names = set(topics_to_create(call.request, call.context))

    def amend(response: Any) -> None:
        created = (row for row in response.topics if row.name in names)
        _log(call, Operation.CREATE, (Change(row, "", Resource.TOPIC, row.name) for row in created))

    return call.proceed(amend if names else None)


def markers(call: Call) -> Any:
    """Log the transactions that a client ends. Those of coordinators are no administration."""
    if (
        call.context.client.listener.is_for_brokers
        and _MARKER_SENDER.fullmatch(call.context.client_id or "")
        and call.may_on_cluster(Operation.CLUSTER_ACTION)
    ):
        return call.proceed()
    return audited(Operation.ALTER, _ended_transactions)(call)


def _ended_transactions(request: Any, response: Any) -> Iterator[Change]:
    for asked, marker in zip(request.markers, response.markers, strict=True):
        verb = "commit" if asked.transaction_result else "abort"
        for topic in marker.topics:
            for row in topic.partitions:
                detail = f"{verb} producer {asked.producer_id} in partition {row.partition_index}"
                yield Change(row, detail, Resource.TOPIC, topic.name)


def deleted_records(call: Call) -> Any:
    """Log each deletion, but only now and then that of a repartition topic: workers do it all day."""

    def changes(_: Any, response: Any) -> Iterator[Change]:
        for row in response.topics:
            if not row.name.endswith("-repartition") or any(_errors(row)):
                yield Change(row, "", Resource.TOPIC, row.name)
            elif _audit(call).is_routine_due(row.name, principal=call.rights.principal):
                yield Change(row, "logged once an hour", Resource.TOPIC, row.name)

    return audited(Operation.DELETE, changes)(call)


def _audit(call: Call) -> Audit:
    authorizer = call.context.services.authorizer
    assert authorizer is not None
    return authorizer.audit


def _log(call: Call, operation: Operation, changes: Iterable[Change]) -> None:
    for outcome, detail, resource, name in changes:
        _audit(call).changed(
            operation,
            resource,
            name,
            principal=call.rights.principal,
            host=call.rights.host,
            api=call.api.title().replace("_", ""),
            detail=detail,
            result=next((ErrorCode(code).name.upper() for code in _errors(outcome)), "OK"),
        )


def _errors(outcome: Any) -> Iterator[int]:
    """The error codes in a part of a response, at any depth."""
    if code := getattr(outcome, "error_code", 0):
        yield code
    for field in getattr(outcome, "__slots__", ()):
        if isinstance(rows := getattr(outcome, field), tuple | list):
            for row in rows:
                yield from _errors(row)


def rows(resource: Resource, path: str) -> Changes:
    """Each row of the response is a change of the resource that it names."""
    return lambda _, response: (
        Change(row, "", resource, name_of(row) or str(getattr(row, "topic_id", "")))
        for row in rows_at(response, path)
    )


def of_cluster(detail: Callable[[Any], object]) -> Changes:
    """The request is one change of the cluster, described by `detail`."""
    return lambda request, response: (Change(response, str(detail(request))),)


def names_at(path: str, field: str) -> Callable[[Any], str]:
    """A `detail`: one field of the request's rows."""
    return lambda request: ", ".join(str(getattr(row, field)) for row in rows_at(request, path))


def of_group(request: Any, response: Any) -> Iterator[Change]:
    """The request changes a group's offsets in some topics."""
    topics = ", ".join(map(name_of, request.topics))
    yield Change(response, topics, Resource.GROUP, request.group_id)


def settings(request: Any, response: Any) -> Iterator[Change]:
    for asked, row in zip(request.resources, response.responses, strict=True):
        resource, name = config_resource(asked)
        keys = ", ".join(config.name for config in asked.configs)
        owner = f"{asked.resource_name or 'default'}: " if resource is Resource.CLUSTER else ""
        yield Change(row, owner + keys, resource, name)


def quotas(_: Any, response: Any) -> Iterator[Change]:
    for row in response.entries:
        parts = (f"{part.entity_type}={part.entity_name or '<default>'}" for part in row.entity)
        yield Change(row, ", ".join(parts))


def users(request: Any, response: Any) -> Iterator[Change]:
    deleted = {row.name for row in request.deletions}
    for row in response.results:
        yield Change(row, f"{'delete' if row.user in deleted else 'set'} credential of {row.user}")


def created_acls(request: Any, response: Any) -> Iterator[Change]:
    for asked, row in zip(request.creations, response.results, strict=True):
        yield Change(row, str(requested_acl(asked)))


def deleted_acls(_: Any, response: Any) -> Iterator[Change]:
    for result in response.filter_results:
        if result.error_code:
            yield Change(result)
        yield from (Change(row, str(acl_of(row))) for row in result.matching_acls)
