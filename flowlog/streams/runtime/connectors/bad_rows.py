"""What becomes of a row that a connector cannot read or write: its `on_error`."""

from __future__ import annotations

import logging
from typing import Any, Final

from flowlog.base.logs import shortened
from flowlog.client.errors import ClientError
from flowlog.registry.errors import RegistryError
from flowlog.streams.connectors.protocols import BadRow
from flowlog.streams.dead_letters import StepInput
from flowlog.streams.errors import ProcessingError
from flowlog.streams.on_error import STOP, Dlq
from flowlog.streams.ports import Output
from flowlog.streams.runtime.results.failures import dead_letter
from flowlog.streams.topology.connectors import DeclaredConnector
from flowlog.streams.topology.names import dlq_topic

log: Final = logging.getLogger("flowlog.streams.connectors")

NOT_THE_ROW: Final = RegistryError, ClientError
"""What a serde raises when the schema registry or the cluster is to blame."""
_MESSAGE_CHARACTERS: Final = 2_000
_OBSTACLE: Final = "it failed in a connector, not in a step"


def set_aside(
    connector: DeclaredConnector, bad: BadRow, output: Output, message: Any = None
) -> None:
    """Skip the row, or send its dead letter to `output`. `message`: a sink's record.

    Raises:
        ProcessingError: the policy is to stop, or the dead letter is refused too.
    """
    reason = shortened(f"{type(bad.error).__name__}: {bad.error}", _MESSAGE_CHARACTERS)
    text, policy = f"{connector.app}/{connector.name} at {bad.place}: {reason}", connector.on_error
    if policy == STOP:
        raise ProcessingError(text) from bad.error
    if not isinstance(policy, Dlq):
        log.warning("skipped: %s", text)
        return
    kept = StepInput(connector.app, connector.topic.name, -1, obstacle=_OBSTACLE)
    row = bad.key, bad.raw, -1
    letter = dead_letter(bad.error, connector.name, message, row, None, kept, place=bad.place)
    for refusal, _ in output.send(policy.topic or dlq_topic(connector.app), [letter]):
        raise ProcessingError(f"{text}; its dead letter is refused: {refusal}") from bad.error
    log.warning("dead letter: %s", text)
