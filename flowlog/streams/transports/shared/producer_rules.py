"""The defaults of a worker's producer, its transactional id, and the errors that it survives."""

from __future__ import annotations

import re
from typing import Final
from uuid import uuid4

from flowlog.client.errors import TOPIC_NOT_FOUND
from flowlog.client.remedies import has_remedy
from flowlog.client.settings import ClientSettings

SILENT_BROKER_MS: Final = 10_000
"""After this a request goes to the new leader; by default a dead machine stalls it for a minute."""
RECORD_BYTES_MAX: Final = 64 << 20
"""The client's limit is high, so that the topic's limit decides; see `topic_limits`."""
LINGER_MS: Final = 5
STICKY_MS: Final = 10
TRANSACTION_TIMEOUT_MS: Final = 60_000
"""A dead worker's transaction is ended sooner, by the worker that takes over its tasks."""
TRANSACTION_LINGER_MS: Final = 500
"""Nobody reads a record before the commit, which sends what is left. With a short linger,
librdkafka's thread spins whenever a batch is due while the previous one is in flight."""
PRODUCER_SUFFIX: Final = "-[0-9a-f]{12}"
"""What follows the app's id in a worker's transactional id."""
START_WAIT_S: Final = 30.0
"""How long a producer waits, per attempt, for the cluster to be ready for transactions."""
LOST: Final = {
    "ILLEGAL_GENERATION",
    "UNKNOWN_MEMBER_ID",
    "REBALANCE_IN_PROGRESS",
    "FENCED_INSTANCE_ID",
    "_ILLEGAL_GENERATION",
    "_FENCED",
    "_ASSIGNMENT_LOST",
}
_NEW_PRODUCER_HELPS: Final = {
    *("STATE", "FATAL", "FENCED"),  # librdkafka's own
    "PARTITION_NOT_FOUND",  # A partitioner chose a partition that is newer than the producer.
    *("INVALID_PRODUCER_EPOCH", "PRODUCER_FENCED", "INVALID_PRODUCER_ID_MAPPING"),
    *("INVALID_TXN_STATE", "TRANSACTION_ABORTABLE", "TRANSACTION_COORDINATOR_FENCED"),
    *("UNKNOWN_PRODUCER_ID", "OUT_OF_ORDER_SEQUENCE_NUMBER"),
}


def is_redone(code: str) -> bool:
    """Whether the work is worth doing again after this error has ended a transaction or a producer."""
    return code in _NEW_PRODUCER_HELPS or (has_remedy(code) and code != TOPIC_NOT_FOUND)


def new_transactional_id(app: str) -> str:
    """A unique transactional id for a worker of the app. It ends with `PRODUCER_SUFFIX`."""
    return f"{app}-{uuid4().hex[:12]}"


def owner_of(transactional_id: str) -> str:
    """The app for which a transactional id was made. A fixed id is its own owner."""
    return re.sub(r"-[0-9a-f]{12}$", "", transactional_id)


def transaction_timeout_ms(settings: ClientSettings) -> int:
    return settings.number("transaction.timeout.ms", TRANSACTION_TIMEOUT_MS)
