"""DeleteAcls (API key 31): delete access control entries.

Versions 1-3. This broker has no authorizer: each row is refused as Kafka does without one.
Source: DeleteAclsRequest.json in apache/kafka; KIP-140.
"""

from __future__ import annotations

from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.handlers.common.context import RequestContext
from flowlog.wire import messages

from .describe_acls import NO_AUTHORIZER

API_KEY: Final = 31
VERSIONS: Final = (1, 3)


def handle(request: Any, context: RequestContext) -> Any:
    m = messages.delete_acls
    refused = m.DeleteAclsFilterResult(
        error_code=ErrorCode.security_disabled, error_message=NO_AUTHORIZER
    )
    return m.DeleteAclsResponse(filter_results=(refused,) * len(request.filters))
