"""SaslAuthenticate (API key 36): one message of the mechanism that SaslHandshake has chosen.

Versions 0-2. v1 adds the session's lifetime. The connection is closed after a failure.
Source: SaslAuthenticateRequest.json in apache/kafka; KIP-152, KIP-368.
"""

from __future__ import annotations

from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.handlers.common.context import RequestContext
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 36
VERSIONS: Final = (0, 2)


async def handle(request: Any, context: RequestContext) -> Any:
    m = messages.sasl_authenticate
    login = context.client.login
    try:
        if login is None or not login.policy.exchanges:
            raise KafkaError(ErrorCode.illegal_sasl_state, "this listener does not use SASL")
        reply, session_ms = await login.authenticate(bytes(request.auth_bytes))
    except KafkaError as error:
        return m.SaslAuthenticateResponse(error_code=error.error_code, error_message=error.message)
    return m.SaslAuthenticateResponse(auth_bytes=reply, session_lifetime_ms=session_ms)
