"""SaslHandshake (API key 17): the client names its mechanism, to log in or to log in again.

Versions 0-1. After v0 the mechanism's messages follow bare, after v1 in SaslAuthenticate requests.
A listener without SASL refuses it, but lists it: librdkafka's share consumer can fail for good when
its coordinator moves from a broker that lists this API, as every Kafka does, to one that does not.
Source: SaslHandshakeRequest.json in apache/kafka; KIP-43, KIP-152, KIP-368.
"""

from __future__ import annotations

from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.handlers.common.context import RequestContext
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 17
VERSIONS: Final = (0, 1)


async def handle(request: Any, context: RequestContext) -> Any:
    m = messages.sasl_handshake
    login = context.client.login
    if login is None or not login.policy.exchanges:
        return m.SaslHandshakeResponse(error_code=ErrorCode.illegal_sasl_state)
    response = m.SaslHandshakeResponse(mechanisms=tuple(login.policy.exchanges))
    try:
        await login.begin(request.mechanism, takes_bare_messages=context.version == 0)
    except KafkaError as error:
        response.error_code = error.error_code
    return response
