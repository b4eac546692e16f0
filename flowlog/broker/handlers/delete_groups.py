"""DeleteGroups (API key 42): remove groups without members, with all their offsets.

Versions 0-2. v2 is flexible. Each group has its own outcome.
A group's settings stay, as in Kafka, except `consumer.topics.held`: a deleted group holds nothing.
Source: DeleteGroupsRequest.json in apache/kafka; KIP-229.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.admin.config_kinds import Alteration, Operation
from flowlog.broker.config.group_keys import HELD_TOPICS
from flowlog.broker.controller.image import ResourceType
from flowlog.broker.handlers.common.context import RequestContext, Services
from flowlog.broker.shard_runtime.runtime import result_of
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 42
VERSIONS: Final = (0, 2)


def handle(request: Any, context: RequestContext) -> Any | Awaitable[Any]:
    names: tuple[str, ...] = request.groups_names
    outcomes = [_delete(name, context.services) for name in names]
    if any(isinstance(outcome, Awaitable) for outcome in outcomes):
        return _wait_for_all(names, outcomes)
    return _response(names, outcomes)


def _delete(name: str, services: Services) -> ErrorCode | Awaitable[ErrorCode]:
    outcome = services.groups.delete_group(name)
    if HELD_TOPICS in services.metadata.overrides(ResourceType.GROUP, name):
        return _release_after(outcome, name, services)
    return outcome


async def _release_after(
    deletion: ErrorCode | Awaitable[ErrorCode], name: str, services: Services
) -> ErrorCode:
    """Release the group's holds once it is gone, also if an earlier request got only that far."""
    outcome = await result_of(deletion)
    if outcome not in (ErrorCode.none, ErrorCode.group_id_not_found):
        return outcome
    try:
        if services.cluster is None or services.cluster.quorum.is_active:
            change = Alteration(HELD_TOPICS, Operation.DELETE, None)
            await services.configs.alter(ResourceType.GROUP, name, [change])
        else:
            from flowlog.broker.cluster.controller_requests import delete_group_setting

            await delete_group_setting(services.cluster, name, HELD_TOPICS)
    except KafkaError:
        return ErrorCode.coordinator_not_available  # Clients try again.
    return ErrorCode.none


async def _wait_for_all(names: tuple[str, ...], outcomes: list[Any]) -> Any:
    return _response(names, [await result_of(outcome) for outcome in outcomes])


def _response(names: tuple[str, ...], outcomes: list[ErrorCode | Any]) -> Any:
    m = messages.delete_groups
    return m.DeleteGroupsResponse(
        results=tuple(
            m.DeletableGroupResult(group_id=name, error_code=outcome)
            for name, outcome in zip(names, outcomes, strict=True)
        )
    )
