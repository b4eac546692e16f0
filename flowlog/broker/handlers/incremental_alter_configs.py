"""IncrementalAlterConfigs (API key 44): set, delete, append to or subtract from single settings.

Versions 0-1; the versions differ in encoding only.
Source: IncrementalAlterConfigsRequest.json in apache/kafka; KIP-339.
"""

from __future__ import annotations

from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.admin.config_kinds import Alteration, Operation
from flowlog.broker.controller.image import ResourceType
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.errors import KafkaError
from flowlog.wire import codec, messages
from flowlog.wire.framing import read_request_header
from flowlog.wire.primitives import Buffer

API_KEY: Final = 44
VERSIONS: Final = (0, 1)
LOGGERS_BYTES_MAX: Final = 16 * 1024
"""Room for all loggers. A longer request would take too long to read on the event loop."""


def is_only_for_loggers(frame: Buffer) -> bool:
    """Such a request is not forwarded: each broker has its own loggers. Raises ProtocolError."""
    header, start = read_request_header(frame)
    if header.api_key != API_KEY or len(frame) > LOGGERS_BYTES_MAX:
        return False
    request: Any = codec.read_request(API_KEY, header.api_version, frame[start:])
    return {row.resource_type for row in request.resources} == {ResourceType.BROKER_LOGGER}


async def handle(request: Any, context: RequestContext) -> Any:
    m = messages.incremental_alter_configs
    rows = []
    for resource in request.resources:
        row = m.AlterConfigsResourceResponse(
            resource_type=resource.resource_type, resource_name=resource.resource_name
        )
        try:
            await context.services.configs.alter(
                resource.resource_type,
                resource.resource_name,
                [_alteration(config) for config in resource.configs],
                validate_only=request.validate_only,
            )
        except KafkaError as error:
            row.error_code = error.error_code
            row.error_message = error.message
        rows.append(row)
    return m.IncrementalAlterConfigsResponse(responses=tuple(rows))


def _alteration(config: Any) -> Alteration:
    try:
        operation = Operation(config.config_operation)
    except ValueError:
        raise KafkaError(
            ErrorCode.invalid_request, f"{config.name}: unknown operation {config.config_operation}"
        ) from None
    return Alteration(config.name, operation, config.value)
