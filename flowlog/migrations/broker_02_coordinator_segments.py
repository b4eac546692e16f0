"""Gives the topics of groups and transactions the segment size of the broker's settings.

Releases up to 0.2.0 created them with Kafka's default of 100 MiB. The size matters because a coordinator
loads its whole newest segment.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

FORMER_SIZE: Final = str(100 * 2**20)
BROKER_KEYS: Final = {
    "__consumer_offsets": "offsets.topic.segment.bytes",
    "__transaction_state": "transaction.state.log.segment.bytes",
}
"""By topic, the broker's setting for its `segment.bytes`."""


def new_sizes(
    settings_of: Callable[[str], Mapping[str, str]], default_of: Callable[[str], int | None]
) -> dict[str, str]:
    """By topic, the `segment.bytes` to set.

    Args:
        settings_of: gives a topic's own settings.
        default_of: gives the default of a broker's setting; None if the operator has set it.
    """
    return {
        topic: str(size)
        for topic, key in BROKER_KEYS.items()
        if settings_of(topic).get("segment.bytes") == FORMER_SIZE
        and (size := default_of(key)) is not None
    }
