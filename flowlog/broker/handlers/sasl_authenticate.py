"""SaslAuthenticate (API key 36): refused, as by a PLAINTEXT listener of Apache Kafka.

Versions 0-2, in clusters only; `sasl_handshake` says why.
Source: SaslAuthenticateRequest.json in apache/kafka.
"""

from __future__ import annotations

from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.handlers.common.context import RequestContext
from flowlog.wire import messages

API_KEY: Final = 36
VERSIONS: Final = (0, 2)


def handle(request: Any, context: RequestContext) -> Any:
    return messages.sasl_authenticate.SaslAuthenticateResponse(
        error_code=ErrorCode.illegal_sasl_state, error_message="this listener does not use SASL"
    )
