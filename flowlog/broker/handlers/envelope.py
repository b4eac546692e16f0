"""Envelope (API key 58): a client request forwarded by another broker.

Version 0. The active controller handles the request as if the client had sent it directly,
so its rules apply to the principal and host that the Envelope names.
Source: EnvelopeRequest.json in apache/kafka; KIP-590.
"""

from __future__ import annotations

from collections.abc import Awaitable
from dataclasses import replace
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.cluster.principals import decode_host, decode_principal
from flowlog.broker.handlers.common import throttling
from flowlog.broker.handlers.common.context import Client, RequestContext
from flowlog.errors import KafkaError
from flowlog.wire import messages
from flowlog.wire.framing import SIZE_BYTES, read_request_header, response_start
from flowlog.wire.primitives import ProtocolError

API_KEY: Final = 58
VERSIONS: Final = (0, 0)
IS_FOR_NODES: Final = True


async def handle(request: Any, context: RequestContext) -> Any:
    m = messages.envelope
    cluster = context.services.cluster
    if cluster is None or not cluster.quorum.is_active:
        return m.EnvelopeResponse(error_code=ErrorCode.not_controller)
    try:
        answer = await _handle_embedded(request.request_data, _sender(request, context), context)
        return m.EnvelopeResponse(response_data=answer)
    except KafkaError, ProtocolError:
        return m.EnvelopeResponse(error_code=ErrorCode.invalid_request)


def _sender(request: Any, context: RequestContext) -> Client:
    """The client on whose behalf the request was forwarded. Raises ProtocolError."""
    broker = context.client
    return Client(
        decode_host(request.client_host_address),
        broker.port,
        broker.local_host,
        broker.local_port,
        listener=broker.listener,
        principal=decode_principal(request.request_principal),
    )


async def _handle_embedded(data: bytes, sender: Client, context: RequestContext) -> bytes:
    """The response to the embedded request, with its header but no size prefix."""
    header, start = read_request_header(data)
    api = context.services.apis.get(header.api_key)
    if api is None or not api.min_served_version <= header.api_version <= api.max_version:
        raise KafkaError(ErrorCode.unsupported_version)
    inner = replace(context, client=sender, version=header.api_version, client_id=header.client_id)
    api = throttling.metered(api, inner, len(data))
    response = api.handle(api.read(header.api_version, memoryview(data)[start:]), inner)
    if isinstance(response, Awaitable):
        response = await response
    body = b"".join(api.write(header.api_version, response) or ())  # type: ignore[arg-type]
    head = response_start(header.api_key, header.api_version, header.correlation_id, len(body))
    return head[SIZE_BYTES:] + body
