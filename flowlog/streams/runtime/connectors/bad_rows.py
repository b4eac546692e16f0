"""Applies a connector's `on_error` to a row that it cannot read or write.

The worker stops, skips the row, or sends it to a dead-letter topic.
"""

from __future__ import annotations

import logging
from typing import Any, Final

from flowlog.base.logs import shortened
from flowlog.client.errors import ClientError
from flowlog.registry.errors import RegistryError
from flowlog.streams.connectors.protocols import BadRow, ConnectorError
from flowlog.streams.errors import ProcessingError
from flowlog.streams.on_error import STOP, Dlq
from flowlog.streams.ports import Output
from flowlog.streams.runtime.results.failures import dead_letter
from flowlog.streams.runtime.results.small_letters import smaller_letter
from flowlog.streams.stored.dead_letters import SinkRecord, StepInput
from flowlog.streams.topology.graph.connectors import DeclaredConnector
from flowlog.streams.topology.graph.names import dlq_topic

log: Final = logging.getLogger("flowlog.streams.connectors")

NOT_THE_ROW: Final = RegistryError, ClientError
"""What a serde raises when the schema registry or the cluster is to blame."""
_MESSAGE_CHARACTERS: Final = 2_000
_OBSTACLE: Final = "it failed in a connector, not in a step"


def set_aside(
    connector: DeclaredConnector,
    bad: BadRow,
    output: Output,
    message: Any = None,
    record: SinkRecord | None = None,
) -> None:
    """Skip the row, or send its dead letter to `output`. `message` and `record` are a sink's.

    Raises:
        ProcessingError: the policy is to stop.
        ConnectorError: the topic refuses even the smallest letter.
    """
    reason = reason_of(bad.error)
    text = f"{connector.app}/{connector.name} at {bad.place}: {reason}"
    policy = connector.on_error
    if policy == STOP:
        if isinstance(bad.error, ConnectorError):  # It has its own hint.
            raise bad.error
        raise ProcessingError(text) from bad.error
    if not isinstance(policy, Dlq):
        log.warning("skipped: %s", text)
        return
    kept = StepInput(
        connector.app,
        connector.topic.name,
        -1,
        obstacle=_OBSTACLE,
        outlives_reset=True,
        sink=record,
    )
    row = bad.key, bad.raw, -1
    letter = dead_letter(bad.error, connector.name, message, row, None, kept, place=bad.place)
    while refused := output.send(policy.topic or dlq_topic(connector.app), [letter]):
        if (smaller := smaller_letter(refused[0])) is None:
            raise ConnectorError(
                f"{bad.place}: {reason}; its dead letter is refused: {refused[0][0]}",
                hint="check the settings of the dead-letter topic",
            ) from bad.error
        letter = smaller
    log.warning("dead letter: %s", text)


def reason_of(error: Exception) -> str:
    """Why a row is bad. The error may quote a huge value, or half a character."""
    text = shortened(f"{type(error).__name__}: {error}", _MESSAGE_CHARACTERS)
    return text.encode(errors="backslashreplace").decode()
