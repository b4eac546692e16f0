"""DescribeUserScramCredentials (API key 50): which users have passwords, never the passwords.

Version 0. A request that names no user asks for all.
Source: DescribeUserScramCredentialsRequest.json in apache/kafka; KIP-554.
"""

from __future__ import annotations

from collections import Counter
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.handlers.common.context import RequestContext
from flowlog.wire import messages

API_KEY: Final = 50
VERSIONS: Final = (0, 0)


def handle(request: Any, context: RequestContext) -> Any:
    m = messages.describe_user_scram_credentials
    infos: dict[str, list[Any]] = {}
    for (user, mechanism), record in sorted(context.services.metadata.scram_credentials.items()):
        info = m.CredentialInfo(mechanism=mechanism, iterations=record.iterations)
        infos.setdefault(user, []).append(info)
    rows = []
    for user, times in Counter([row.name for row in request.users or ()] or list(infos)).items():
        row = m.DescribeUserScramCredentialsResult(user=user)
        if times > 1:
            row.error_code = ErrorCode.duplicate_resource
            row.error_message = f"user {user!r} appears twice"
        elif user not in infos:
            row.error_code = ErrorCode.resource_not_found
            row.error_message = f"user {user!r} has no SCRAM credentials"
        else:
            row.credential_infos = tuple(infos[user])
        rows.append(row)
    return m.DescribeUserScramCredentialsResponse(results=tuple(rows))
