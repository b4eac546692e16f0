"""The source's session at an MQTT server: its subscriptions, its messages, and its removal.

MQTT cannot list a session's subscriptions, so the positions record them. A stored format:

    session: the client id.
    filters: all that the source may have subscribed to.
    has_unknown_filters: the server had the session before that list was stored.
    former_sessions: the client ids before `client_id=` was changed.

After a change of filters the session is corrected, because a clean session would lose the queue.

A source's *positions* are named values that say how far it has read the other system.
"""

from __future__ import annotations

import logging
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Any, Final
from uuid import uuid4

from paho.mqtt import client as paho

from flowlog.io.reading.decimals import finite_decoder
from flowlog.streams.connectors.protocols import (
    BadRow,
    Chunk,
    ConnectorError,
    Diagnosis,
    OutsideResource,
    SourceRun,
)
from flowlog.streams.losses import note_loss
from flowlog.streams.records import Rec, rec
from flowlog.streams.runtime.connectors.bad_rows import NOT_THE_ROW

from .filters import CopyCounter, FilterSet, covering_filters, is_shared
from .link import MqttLink

if TYPE_CHECKING:
    from . import Mqtt

log: Final = logging.getLogger("flowlog.streams.connectors")

_SWEPT_TOPICS_MAX: Final = 10_000
_TAKEOVERS_MAX: Final = 3
"""In `_TAKEOVER_PERIOD_S`. A worker loses its session once when its task moves to another worker."""
_TAKEOVER_PERIOD_S: Final = 300.0

_takeovers: Final = defaultdict[str, list[float]](list)
"""By client id, when this process has lost the session to another connection."""


def resources(source: Mqtt, run: SourceRun) -> list[OutsideResource]:
    """The sessions in the positions. Asking the server whether one exists would take it over."""
    names = [run.positions.get("session"), *run.positions.get("former_sessions", ())]
    return [
        OutsideResource(
            f'the MQTT session "{name}", with its subscriptions and unread messages',
            partial(_remove, source, name),
        )
        for name in names
        if name
    ]


def diagnose(source: Mqtt, run: SourceRun) -> Iterator[Diagnosis]:
    """Log in and subscribe under another client id, in a session that ends with the connection."""
    client_id = f"{_client_id(source, run)}-{uuid4().hex[:6]}"
    filters = FilterSet(source.filters)
    # A server may name sessions after their user. A clean start would then erase the source's.
    with closing(MqttLink(source, client_id)) as link:
        is_taken_over = link.connect()
    yield Diagnosis("ok", f"{source.server.host}:{source.server.port} accepts the login")
    if is_taken_over:
        yield Diagnosis("warning", "the server ignores client ids, so the filters were not checked")
        return
    with closing(MqttLink(source, client_id, is_clean=True)) as link:
        link.connect()
        for topic_filter in filters.subscriptions:
            # A member of the group would take messages from the others.
            if not is_shared(topic_filter):
                link.subscribe(topic_filter)
                yield Diagnosis("ok", f"the server grants {topic_filter} with QoS 1")
        yield from _warnings(link, filters, _former_sessions(source, run))


def _client_id(source: Mqtt, run: SourceRun) -> str:
    return source.client_id or f"flowlog-{run.app}-{run.name}"


def _former_sessions(source: Mqtt, run: SourceRun) -> list[str]:
    names = {run.positions.get("session", ""), *run.positions.get("former_sessions", ())}
    return sorted(names - {"", _client_id(source, run)})


def _remove(source: Mqtt, client_id: str) -> None:
    with closing(MqttLink(source, client_id, is_clean=True)) as link:
        link.connect()
    log.info("removed the MQTT session %s", client_id)


def _warnings(link: MqttLink, filters: FilterSet, former: Sequence[str]) -> Iterator[Diagnosis]:
    if filters.identifiers and not link.has_identifiers:
        yield Diagnosis(
            "warning",
            f"the filters {', '.join(filters.identifiers)} overlap, so a message may arrive twice",
            "use filters that do not overlap, or MQTT 5 with subscription identifiers",
        )
    if link.expiry_s is not None:
        yield Diagnosis(
            "warning",
            f"the MQTT server ends the session {link.expiry_s} s after the source stops",
            "raise the server's limit if the workers may be stopped for longer",
        )
    for name in former:
        yield Diagnosis(
            "warning",
            f"the source's former MQTT session {name} may still collect messages",
            "unless another deployment uses it, connect once with that id and a clean session",
        )


class Session:
    """The source's persistent session at the MQTT server, from which it reads messages.

    A lost connection raises ConnectionError. The server then sends again what is not acknowledged.
    """

    def __init__(self, source: Mqtt, run: SourceRun) -> None:
        self._source = source
        self._run = run
        self._decode = finite_decoder(run.serde)
        self._client_id = _client_id(source, run)
        self._link = MqttLink(source, self._client_id)
        self._filters = FilterSet(source.filters)
        self._copies = CopyCounter(self._filters)
        self._has_unknown_filters = self._has_seen_qos_0 = False
        self._swept_topics: set[str] = set()
        self._last_message = "", b""

    def begin(self) -> Iterator[Chunk[str, Any]]:
        """Connect, and make the subscriptions match the filters."""
        positions = self._run.positions
        wanted = self._filters.subscriptions
        is_present = self._link.connect()
        is_known = positions.get("session") == self._client_id
        if is_known and not is_present:
            # Stopping would bring nothing back, and would lose the messages that follow too.
            note_loss("source")
            log.error(
                "the MQTT server has lost the session %s, and with it the messages that source %s"
                " had not read. Turn on its persistence",
                self._client_id,
                self._run.name,
            )
        before = positions.get("filters", []) if is_present and is_known else []
        self._has_unknown_filters = is_present and (
            not before or "has_unknown_filters" in positions
        )
        former = _former_sessions(self._source, self._run)
        stored = {
            "session": self._client_id,
            "has_unknown_filters": self._has_unknown_filters or None,
            "former_sessions": former or None,
        }
        added = [text for text in wanted if text not in before]
        if is_present and added:  # After a kill, the next start must know what to unsubscribe from.
            yield Chunk(positions=stored | {"filters": before + added})
        try:
            self._subscribe(added)
        except ConnectorError:  # A refused start leaves the server as it was.
            if not is_present:
                self._link.close()
                _remove(self._source, self._client_id)
            elif added and self._link.is_open:
                if before:  # Otherwise the session may have had these filters already.
                    self._link.unsubscribe(added, is_guess=True)
                yield Chunk(positions={"filters": before})
            raise
        if outdated := [text for text in before if text not in wanted]:
            self._link.unsubscribe(outdated)
            log.info("MQTT session %s: unsubscribed from %s", self._client_id, ", ".join(outdated))
        if is_present and not before:
            for topic_filter in wanted:
                self._sweep(topic_filter)
        for warning in _warnings(self._link, self._filters, former):
            log.warning("%s; %s", warning.message, warning.hint)
        yield Chunk(positions=stored | {"filters": wanted})

    def take(self) -> Chunk[str, Any]:
        """The messages that have arrived, after a short wait."""
        messages = self._link.receive()
        # The queue may have messages for the filters of earlier versions of the app.
        wanted = [message for message in messages if self._filters.matches(message.topic)]
        if self._filters.identifiers:
            wanted = [message for message in wanted if not self._is_copy(message)]
        if not self._has_seen_qos_0 and (
            unsafe := [message for message in wanted if not message.qos]
        ):
            self._has_seen_qos_0 = True
            log.warning(
                "MQTT topic %r is published with QoS 0, so its messages are lost while no worker reads",
                unsafe[0].topic,
            )
        rows = [self._record_of(message) for message in wanted]
        return Chunk(
            [row for row in rows if not isinstance(row, BadRow)],
            bad_rows=[row for row in rows if isinstance(row, BadRow)],
            on_commit=partial(self._acknowledge, messages),
        )

    def close(self) -> None:
        """Disconnect. The session stays at the server."""
        self._link.close()
        if self._link.is_taken_over:
            self._note_takeover()

    def _note_takeover(self) -> None:
        times = _takeovers[self._client_id]
        now_s = time.monotonic()
        times[:] = [time_s for time_s in times if now_s - time_s < _TAKEOVER_PERIOD_S] + [now_s]
        if len(times) >= _TAKEOVERS_MAX:
            times.clear()
            note_loss("source")
            log.error(
                "another client keeps taking over the MQTT session %s, so source %s gets only a part"
                " of the messages; give each deployment its own client_id=",
                self._client_id,
                self._run.name,
            )

    def _subscribe(self, added: Sequence[str]) -> None:
        for topic_filter in self._filters.subscriptions:
            self._link.subscribe(topic_filter, self._filters.identifiers.get(topic_filter))
        if added:
            log.info("MQTT session %s: subscribed to %s", self._client_id, ", ".join(added))

    def _is_copy(self, message: paho.MQTTMessage) -> bool:
        identifiers = getattr(message.properties, "SubscriptionIdentifier", ())
        return self._copies.is_copy(
            message.topic, bytes(message.payload), message.retain, identifiers
        )

    def _record_of(self, message: paho.MQTTMessage) -> Rec[str, Any] | BadRow:
        serde = self._run.serde
        topic = message.topic
        payload = bytes(message.payload)
        if not payload and serde.type not in (str, bytes):  # MQTT's way to clear a topic
            return rec(None, key=topic)
        try:
            return rec(self._decode(payload), key=topic)
        except NOT_THE_ROW:
            raise
        except Exception as error:  # A serde may raise anything on invalid input.
            return BadRow(error, f"MQTT topic {topic}", payload, topic.encode())

    def _acknowledge(self, messages: list[paho.MQTTMessage]) -> None:
        self._link.acknowledge(messages)
        if self._has_unknown_filters and len(self._swept_topics) < _SWEPT_TOPICS_MAX:
            self._find_unknown_filter(messages)

    def _find_unknown_filter(self, messages: list[paho.MQTTMessage]) -> None:
        """A message that no filter matches, or that arrives twice, hints at an old subscription."""
        for message in messages:
            topic = message.topic
            last = self._last_message
            self._last_message = (topic, bytes(message.payload))
            is_suspect = last == self._last_message or not self._filters.matches(topic)
            if is_suspect and topic not in self._swept_topics:
                self._sweep(topic)
                return

    def _sweep(self, topic: str) -> None:
        """Unsubscribe from each other filter that covers a topic. A new session would lose messages."""
        self._swept_topics.add(topic)
        others = [
            text for text in covering_filters(topic) if text not in self._filters.subscriptions
        ]
        self._link.unsubscribe(others, is_guess=True)
        log.info("MQTT session %s: unsubscribed from any old filter for %r", self._client_id, topic)
