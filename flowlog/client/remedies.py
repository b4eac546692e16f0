"""Says which Kafka errors are retriable, and what a client must look up again before it retries.

The keys are the codes of `ClientError`. Source: the subclasses of `RetriableException` and
`InvalidMetadataException` in apache/kafka, clients.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final


class Remedy(Enum):
    """A client's reaction to a failed request. `Brokers.recover` applies it."""

    RETRY = auto()
    REFRESH = auto()
    """The broker may be the wrong one, or gone: look up the request's target again."""
    FIND_COORDINATOR = auto()
    FIND_CONTROLLER = auto()
    FATAL = auto()
    """The same request would fail again."""


_TABLE: Final = {
    Remedy.RETRY: (
        *("COORDINATOR_LOAD_IN_PROGRESS", "CONCURRENT_TRANSACTIONS", "UNSTABLE_OFFSET_COMMIT"),
        "THROTTLING_QUOTA_EXCEEDED",
        "OPERATION_NOT_ATTEMPTED",  # Another row of the response has the reason.
    ),
    Remedy.REFRESH: (
        *("CANNOT_CONNECT", "TIMED_OUT", "NETWORK_EXCEPTION", "LISTENER_NOT_FOUND"),
        *("NOT_LEADER_OR_FOLLOWER", "LEADER_NOT_AVAILABLE", "REPLICA_NOT_AVAILABLE"),
        *("FENCED_LEADER_EPOCH", "UNKNOWN_LEADER_EPOCH", "OFFSET_NOT_AVAILABLE"),
        *("NOT_ENOUGH_REPLICAS", "NOT_ENOUGH_REPLICAS_AFTER_APPEND", "KAFKA_STORAGE_ERROR"),
        *("TOPIC_NOT_FOUND", "INCONSISTENT_TOPIC_ID"),
        *("NOT_LEADER_FOR_PARTITION", "DESTROY_BROKER"),  # librdkafka's names
    ),
    Remedy.FIND_COORDINATOR: ("NOT_COORDINATOR", "COORDINATOR_NOT_AVAILABLE"),
    Remedy.FIND_CONTROLLER: ("NOT_CONTROLLER",),
}
"""Java also retries CORRUPT_MESSAGE, but brokers say that of batches that they will never take."""
_REMEDIES: Final = {code: remedy for remedy, codes in _TABLE.items() for code in codes}


def remedy_for(code: str) -> Remedy:
    return _REMEDIES.get(code, Remedy.FATAL)


def has_remedy(code: str) -> bool:
    return code in _REMEDIES
