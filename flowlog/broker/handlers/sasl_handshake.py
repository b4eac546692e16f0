"""SaslHandshake (API key 17): refused, as by a PLAINTEXT listener of Apache Kafka.

Versions 0-1, in clusters only. librdkafka's share consumer can fail for good when its coordinator moves
from a broker that lists this API or SaslAuthenticate, as every Kafka does, to one that does not.
Source: SaslHandshakeRequest.json in apache/kafka.
"""

from __future__ import annotations

from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.handlers.common.context import RequestContext
from flowlog.wire import messages

API_KEY: Final = 17
VERSIONS: Final = (0, 1)


def handle(request: Any, context: RequestContext) -> Any:
    return messages.sasl_handshake.SaslHandshakeResponse(error_code=ErrorCode.illegal_sasl_state)
