"""Warns of keys that a producer spells differently from the app, such as a UUID in capitals.

Keys are compared as bytes, so a join or a query that computes such a key does not find it.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from itertools import islice
from typing import Any, Final

from flowlog.streams.serdes.serde import BYTES, STR
from flowlog.streams.topology.topics import Topic

log: Final = logging.getLogger("flowlog.streams.tasks")

SAMPLE: Final = 20


class SpellingCheck:
    """Checks the first keys of a topic."""

    def __init__(self, topic: Topic[Any, Any]) -> None:
        self._topic = topic.name
        self._serde = topic.key_serde or STR
        self._left = 0 if self._serde in (STR, BYTES) else SAMPLE

    def sample(self, keys: Iterable[bytes]) -> None:
        """Warn at most once."""
        for key in islice(keys, self._left):
            self._left -= 1
            if problem := self._problem(key):
                self._left = 0
                log.warning(
                    "%s has the key %.80r, %s. Joins and queries compare bytes, so they may miss it",
                    self._topic,
                    key,
                    problem,
                )
                return

    def _problem(self, key: bytes) -> str | None:
        try:
            own = self._serde.encode(self._serde.decode(key))
        except Exception:  # a serde may raise anything on invalid input
            return f"which is not of its key type ({self._serde.name})"
        return None if own == key else f"which the app writes as {own!r:.80}"
