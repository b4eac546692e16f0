"""Tells a stream's sink which records of its topic are the old results of erased keys.

Tasks write no such results after an erasure, but the topic keeps the earlier ones.

Trimming the topic would take the results of other keys too, which a restored target needs.

An *erasure* is the removal of one key's data by `flowlog app forget`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from flowlog.client.topics import ids_differ
from flowlog.registry.errors import RegistryError
from flowlog.streams.ports import Admin
from flowlog.streams.serdes.serde import Converted
from flowlog.streams.stored.erased_keys import key_in_sink
from flowlog.streams.stored.erasures import ErasureCut
from flowlog.streams.topology.graph.connectors import DeclaredSink

from .erasure_log import ErasureLog


class ErasedResults:
    """A filter that leaves out erased keys' old results, for one run of a sink.

    It looks at no record unless an erasure covers the sink.
    """

    def __init__(self, admin: Admin, sink: DeclaredSink, topic_id: str) -> None:
        self._sink = sink
        self._topic_id = topic_id
        self._log = ErasureLog(admin, sink.app)
        self._cuts: dict[bytes, ErasureCut] = {}
        self._cut_count = 0
        self._key_end = -sink.window_bytes or None
        serde = sink.topic.key_serde
        self._to_plain = serde.to_plain if isinstance(serde, Converted) else None

    def refresh(self) -> None:
        """Read the erasures that have ended since the last call.

        Call it whenever the sink has read messages.
        """
        if self._sink.is_table:
            return
        log = self._log.read()
        for index in range(self._cut_count, len(log.cuts)):
            if (key := key_in_sink(self._sink, log.requests[index])) is not None:
                self._cuts[key] = log.cuts[index]
        self._cut_count = len(log.cuts)

    def without_old(self, messages: Sequence[Any]) -> Sequence[Any]:
        """The messages that the sink may write. Deletes are among them."""
        return (
            [message for message in messages if not self._is_old(message)]
            if self._cuts
            else messages
        )

    def _is_old(self, message: Any) -> bool:
        cut = self._cuts.get(self._plain_key(message.key())[: self._key_end])
        if cut is None or message.value() is None:
            return False
        topic_id, ends = cut.ends.get(self._sink.topic.name, ("", ()))
        if not ends or ids_differ(topic_id, self._topic_id):  # The sink or its topic is newer.
            return not self._sink.owns_topic and message.timestamp()[1] <= cut.at_ms
        partition = message.partition()
        return bool(partition < len(ends) and message.offset() < ends[partition])

    def _plain_key(self, key: bytes | None) -> bytes:
        try:
            return (self._to_plain(key) if key and self._to_plain else key) or b""
        except RegistryError:
            raise
        except Exception:  # The sink applies its `on_error` to an invalid key.
            return b""
