"""One connection to an MQTT server, driven by the source's thread.

It never reconnects by itself: a paused worker would take the session back from its successor.
"""

from __future__ import annotations

import logging
import re
import ssl
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from paho.mqtt import client as paho
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.subscribeoptions import SubscribeOptions

from flowlog.streams.connectors.protocols import BadRow, Chunk, ConnectorError, SourceRun
from flowlog.streams.records import Rec, rec
from flowlog.streams.runtime.connectors.bad_rows import NOT_THE_ROW

from .decimals import finite_decoder

if TYPE_CHECKING:
    from .mqtt_source import Mqtt

log: Final = logging.getLogger("flowlog.streams.connectors")

IN_FLIGHT_MAX: Final = 5_000
"""Messages that the server may send before an acknowledgement. With MQTT 3.1.1 it chooses."""
CHUNK_BYTES: Final = 8 << 20
KEEP_ALIVE_S: Final = 30
ANSWER_WAIT_S: Final = 10.0
_POLL_S: Final = 0.1
_NEVER_EXPIRES: Final = 0xFFFF_FFFF
_SHARED: Final = re.compile(r"^\$share/[^/]+/")
_LASTING_REFUSALS: Final = {
    "Bad user name or password",
    "Banned",
    "Client identifier not valid",
    "Not authorized",
    "Unsupported protocol version",
}


class Session:
    """A lost connection raises ConnectionError. The server then sends again what is not acknowledged."""

    def __init__(self, source: Mqtt, run: SourceRun) -> None:
        self._source = source
        self._run = run
        self._decode = finite_decoder(run.serde)
        self._client_id = source.client_id or f"flowlog-{run.app}-{run.name}"
        self._filters = [_SHARED.sub("", one) for one in source.filters]
        self._messages: list[paho.MQTTMessage] = []
        self._answers: list[Any] = []
        client = self._client = paho.Client(
            CallbackAPIVersion.VERSION2,
            self._client_id,
            clean_session=None if source.is_version_5 else False,
            protocol=paho.MQTTv5 if source.is_version_5 else paho.MQTTv311,
            reconnect_on_failure=False,
            manual_ack=True,
        )
        client.on_message = lambda _client, _data, message: self._messages.append(message)
        client.on_connect = lambda _client, _data, *answer: self._answers.append(answer)
        client.on_subscribe = lambda _client, _data, *answer: self._answers.append(answer)

    def begin(self) -> Chunk[str, Any]:
        """Connect and subscribe. The chunk records that the server has this session."""
        self._connect()
        flags, reason, _ = self._answer()
        if reason.is_failure:
            kind = ConnectorError if str(reason) in _LASTING_REFUSALS else ConnectionError
            raise kind(f"the MQTT server refuses the connection: {reason}")
        if not flags.session_present and self._run.positions.get("session") == self._client_id:
            log.error(
                "the MQTT server has lost the session %s, and with it the messages that source %s"
                " had not read. Turn on its persistence",
                self._client_id,
                self._run.name,
            )
        self._subscribe()
        return Chunk(positions={"session": self._client_id})

    def take(self) -> Chunk[str, Any]:
        """The messages that have arrived, after a short wait."""
        self._poll(0 if self._messages else _POLL_S)
        count = size_bytes = 0
        while count < len(self._messages) < IN_FLIGHT_MAX and size_bytes < CHUNK_BYTES:
            size_bytes += sum(len(one.payload) for one in self._messages[count:])
            count = len(self._messages)
            self._poll(0)
        messages, self._messages = self._messages, []
        found = [self._record_of(one) for one in messages if self._is_wanted(one.topic)]
        return Chunk(
            [one for one in found if not isinstance(one, BadRow)],
            bad_rows=[one for one in found if isinstance(one, BadRow)],
            on_commit=partial(self._acknowledge, messages),
        )

    def close(self) -> None:
        """Disconnect. The session stays at the server."""
        self._client.disconnect()
        if (connection := self._client.socket()) is not None:
            connection.close()
        # No cycle is left, so the client closes its other sockets at once.
        self._client.on_message = self._client.on_connect = self._client.on_subscribe = None

    def _connect(self) -> None:
        source, server = self._source, self._source.server
        if server.has_tls:
            try:
                self._client.tls_set(source.ca, source.certificate)
            except OSError as error:
                raise ConnectorError(f"cannot use ca= or certificate=: {error}") from None
        if server.user is not None:
            self._client.username_pw_set(server.user, server.password)
        connect: Callable[..., object] = self._client.connect
        if source.is_version_5:
            properties = Properties(PacketTypes.CONNECT)  # type: ignore[no-untyped-call]  # paho has no types here
            properties.SessionExpiryInterval = _NEVER_EXPIRES
            properties.ReceiveMaximum = IN_FLIGHT_MAX
            connect = partial(connect, clean_start=False, properties=properties)
        try:
            connect(server.host, server.port, KEEP_ALIVE_S)
        except ssl.SSLCertVerificationError as error:
            raise ConnectorError(str(error), hint="give its authority as ca=") from None

    def _subscribe(self) -> None:
        filters = self._source.filters
        once = SubscribeOptions(qos=1, retainHandling=SubscribeOptions.RETAIN_SEND_IF_NEW_SUB)
        options: Any = once if self._source.is_version_5 else 1
        self._client.subscribe([(one, options) for one in filters])
        for one, reason in zip(filters, self._answer()[1], strict=True):
            if reason.is_failure or reason.value < 1:
                raise ConnectorError(f"the MQTT server refuses {one} with QoS 1: {reason}")

    def _answer(self) -> Any:
        end_s = time.monotonic() + ANSWER_WAIT_S
        while not self._answers:
            if time.monotonic() > end_s:
                raise TimeoutError("the MQTT server does not answer")
            self._poll(_POLL_S)
        return self._answers.pop()

    def _poll(self, timeout_s: float) -> None:
        """Read one packet, if there is one."""
        if (code := self._client.loop(timeout_s)) and not self._answers:
            raise ConnectionError(f"MQTT: {paho.error_string(code)}")

    def _is_wanted(self, topic: str) -> bool:
        """The session still has the filters of earlier versions of the app."""
        return any(paho.topic_matches_sub(one, topic) for one in self._filters)

    def _record_of(self, message: paho.MQTTMessage) -> Rec[str, Any] | BadRow:
        serde, topic, payload = self._run.serde, message.topic, bytes(message.payload)
        if not payload and serde.type not in (str, bytes):  # MQTT's way to clear a topic
            return rec(None, key=topic)
        try:
            return rec(self._decode(payload), key=topic)
        except NOT_THE_ROW:
            raise
        except Exception as error:  # A serde may raise anything on invalid input.
            return BadRow(error, f"MQTT topic {topic}", payload, topic.encode())

    def _acknowledge(self, messages: list[paho.MQTTMessage]) -> None:
        for message in messages:
            self._client.ack(message.mid, message.qos)
