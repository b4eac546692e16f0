"""The id, the limits and the errors of the transactions that convert or move an app's state."""

from __future__ import annotations

from typing import Final

from flowlog.client.errors import ClientError
from flowlog.streams.ports import INTERRUPTED

CALL_S: Final = 30.0
TIMEOUT_MS: Final = 900_000
"""The most that brokers allow by default. If the worker dies, the next one aborts it sooner."""
RECORD_BYTES_MAX: Final = 100 << 20
FENCED: Final = "_FENCED", "_FATAL", "PRODUCER_FENCED", "INVALID_PRODUCER_EPOCH"


def transactional_id(app: str) -> str:
    return f"{app}-upgrade"


def interrupted(app: str, reason: str) -> ClientError:
    return ClientError(
        f"the conversion of the state of {app} was interrupted: {reason}",
        code=INTERRUPTED,
        hint="start one worker alone, and the others when it runs",
        retriable=True,
    )
