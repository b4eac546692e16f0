"""Counts the records that steps leave out for lack of a key or a value, and warns once of each kind."""

from __future__ import annotations

import logging
from typing import Any, Final

from flowlog.streams.operators.steps.timers import source_message
from flowlog.streams.topology.graph.nodes import OperatorNode

from .counters import Tally

log: Final = logging.getLogger("flowlog.streams.tasks")

_NO_VALUE: Final = (
    "steps skip the records of %s that have no value; a function gets these deletes"
    " if its value may be None and it reads the topic directly, without by= or window="
)
_NO_KEY: Final = "%s skips records whose key is None"
_NO_KEY_IN_TOPIC: Final = "%s skips records of %s that have no key: %s"


class Drops:
    """A counter of the records that one task's steps drop."""

    def __init__(self, tally: Tally) -> None:
        self._steps = tally.steps
        self._warned: set[tuple[str, str]] = set()

    def without_value(self, message: Any) -> None:
        """Count a record without a value, which steps skip."""
        topic = message.topic()
        self._steps[topic]["dropped"] += 1
        if (_NO_VALUE, topic) not in self._warned:
            self._warned.add((_NO_VALUE, topic))
            log.warning(_NO_VALUE, topic)

    def without_key(self, step: str) -> None:
        """Count a record that a rekeying step or a join drops because its key is None."""
        self._steps[step]["dropped"] += 1
        if (_NO_KEY, step) not in self._warned:
            self._warned.add((_NO_KEY, step))
            log.warning(_NO_KEY, step)

    def in_operator(self, node: OperatorNode, count: int, keyless: Any) -> None:
        """Count the rows that an operator has left out; `keyless` is the message of one, or None."""
        self._steps[node.name]["dropped"] += count
        if (
            source_message(keyless) is not None
            and (_NO_KEY_IN_TOPIC, keyless.topic()) not in self._warned
        ):
            self._warned.add((_NO_KEY_IN_TOPIC, keyless.topic()))
            log.warning(_NO_KEY_IN_TOPIC, node.name, keyless.topic(), node.keyless_advice)
