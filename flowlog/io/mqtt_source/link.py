"""MQTT source: a connection to the server, and the rules for which of its errors are retried.

The caller's thread drives the connection. It never reconnects by itself, because a worker that was
paused would then take the MQTT session back from the worker that has replaced it.
"""

from __future__ import annotations

import select
import socket
import ssl
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from paho.mqtt import client as paho
from paho.mqtt.enums import CallbackAPIVersion, MQTTErrorCode
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.reasoncodes import ReasonCode
from paho.mqtt.subscribeoptions import SubscribeOptions

from flowlog.base.keepalive import close_when_silent
from flowlog.io.error_classes import ErrorClass
from flowlog.streams.connectors.protocols import ConnectorError

if TYPE_CHECKING:
    from . import Mqtt

IN_FLIGHT_MAX: Final = 5_000
"""Messages that the server may send before an acknowledgement. With MQTT 3.1.1 it chooses."""
CHUNK_BYTES: Final = 8 << 20
KEEP_ALIVE_S: Final = 30
ANSWER_WAIT_S: Final = 10.0
_POLL_S: Final = 0.1
_NEVER_EXPIRES: Final = 0xFFFF_FFFF
_FILTERS_PER_PACKET: Final = 8
"""Some servers limit the size of a request."""
_TAKEN_OVER: Final = 0x8E
_NOT_AUTHORIZED: Final = 0x87
_CLASSES: Final[Mapping[int, ErrorClass]] = {
    0x80: "retry",  # The server gives no reason.
    0x83: "retry",  # An error of this server's implementation.
    0x88: "retry",  # The server is unavailable.
    0x89: "retry",  # The server is busy.
    0x8B: "retry",  # The server is shutting down.
    0x8D: "retry",  # The keep-alive was late.
    _TAKEN_OVER: "retry",
    0x91: "retry",  # The packet's identifier is in use.
    0x93: "retry",  # Too many messages are in flight.
    0x96: "retry",  # Too many messages in a second.
    0x97: "retry",  # A quota is used up.
    0x98: "retry",  # An administrator has closed the connection.
    0x9C: "retry",  # Another server is to be used for a time.
    0x9F: "retry",  # Too many connections in a second.
    0xA0: "retry",  # The connection has reached its greatest age.
}
"""From the MQTT 5.0 specification, 2.4 "Reason Code". Any other failure, such as a refused login or
a feature that the server lacks, lasts until somebody acts. paho maps the codes of 3.1.1 to these."""


def error_of(what: str, reason: ReasonCode) -> Exception:
    """The exception that makes the worker retry or stop."""
    text = f"the MQTT server {what}: {reason}"
    if reason.value == _TAKEN_OVER:
        text += ". If another deployment has the same client id, give each its own client_id="
    return ConnectionError(text) if _CLASSES.get(reason.value) == "retry" else ConnectorError(text)


class MqttLink:
    """One connection to an MQTT server.

    With `is_clean`, the client's stored session is replaced by one that ends with the connection.

    has_identifiers: the server says which subscription has brought a message.
    is_taken_over: the server says that it has given the session to another connection.
    expiry_s: the server's limit on how long the session outlasts the connection.
    """

    def __init__(self, source: Mqtt, client_id: str, *, is_clean: bool = False) -> None:
        self.has_identifiers = False
        self.expiry_s: int | None = None
        self._source = source
        self._name = f"the MQTT server {source.server.host}:{source.server.port}"
        self._is_clean = is_clean
        self._messages: list[paho.MQTTMessage] = []
        self._answers: list[Any] = []
        self._end_reason: ReasonCode | None = None
        client = self._client = paho.Client(
            CallbackAPIVersion.VERSION2,
            client_id,
            clean_session=None if source.is_version_5 else is_clean,
            protocol=paho.MQTTv5 if source.is_version_5 else paho.MQTTv311,
            reconnect_on_failure=False,
            manual_ack=True,
        )
        client.on_message = lambda _client, _data, message: self._messages.append(message)
        client.on_connect = client.on_subscribe = client.on_unsubscribe = self._note_answer
        client.on_disconnect = self._note_end

    @property
    def is_open(self) -> bool:
        return self._client.socket() is not None

    @property
    def is_taken_over(self) -> bool:
        return self._end_reason is not None and self._end_reason.value == _TAKEN_OVER

    def connect(self) -> bool:
        """Log in. Returns whether the server had the session."""
        source = self._source
        server = self._source.server
        if server.has_tls:
            try:
                self._client.tls_set(source.ca, source.certificate)
            except OSError as error:
                raise ConnectorError(f"cannot use ca= or certificate=: {error}") from None
        if server.user is not None:
            self._client.username_pw_set(server.user, server.password)
        connect: Callable[..., object] = self._client.connect
        expiry_s = 0 if self._is_clean else _NEVER_EXPIRES
        if source.is_version_5:
            asked = _properties(
                PacketTypes.CONNECT, SessionExpiryInterval=expiry_s, ReceiveMaximum=IN_FLIGHT_MAX
            )
            connect = partial(connect, clean_start=self._is_clean, properties=asked)
        try:
            connect(server.host, server.port, KEEP_ALIVE_S)
        except ssl.SSLCertVerificationError as error:
            raise ConnectorError(str(error), hint="give its authority as ca=") from None
        except OSError as error:
            raise ConnectionError(f"cannot connect to {self._name}: {error}") from None
        if isinstance(connection := self._client.socket(), socket.socket):
            close_when_silent(connection)
        flags, reason, granted = self._answer()
        if reason.is_failure:
            raise error_of("refuses the connection", reason)
        self.has_identifiers = source.is_version_5 and bool(
            getattr(granted, "SubscriptionIdentifierAvailable", 1)
        )
        if getattr(granted, "SessionExpiryInterval", expiry_s) < expiry_s:
            self.expiry_s = granted.SessionExpiryInterval
        return bool(flags.session_present)

    def subscribe(self, text: str, identifier: int | None = None) -> None:
        """Subscribe with QoS 1, or renew a subscription."""
        properties = None
        if identifier and self.has_identifiers:
            properties = _properties(PacketTypes.SUBSCRIBE, SubscriptionIdentifier=identifier)
        once = SubscribeOptions(qos=1, retainHandling=SubscribeOptions.RETAIN_SEND_IF_NEW_SUB)
        options: Any = once if self._source.is_version_5 else 1
        self._client.subscribe([(text, options)], properties=properties)
        [reason] = self._answer()[1]
        if reason.is_failure and self._source.is_version_5:
            raise error_of(f"refuses {text}", reason)
        # MQTT 3.1.1 has one code for all failures, and the usual cause is a missing right.
        if reason.is_failure or reason.value < 1:
            raise ConnectorError(f"the MQTT server refuses {text} with QoS 1: {reason}")

    def unsubscribe(self, filters: Sequence[str], *, is_guess: bool = False) -> None:
        """Unsubscribe from the filters.

        With `is_guess`, the session may never have had them, so a refusal is no error.
        """
        starts = range(0, len(filters), _FILTERS_PER_PACKET)
        packets = [list(filters[start : start + _FILTERS_PER_PACKET]) for start in starts]
        for packet in packets:
            self._client.unsubscribe(packet)
            for text, reason in zip(packet, self._answer()[1], strict=False):  # 3.1.1 gives none.
                if reason.is_failure and not is_guess:
                    raise error_of(f"refuses to unsubscribe from {text}", reason)

    def receive(self) -> list[paho.MQTTMessage]:
        """The messages that have arrived, after a short wait."""
        self._poll(0 if self._messages else _POLL_S)
        count = size_bytes = 0
        while count < len(self._messages) < IN_FLIGHT_MAX and size_bytes < CHUNK_BYTES:
            size_bytes += sum(len(message.payload) for message in self._messages[count:])
            count = len(self._messages)
            self._poll(0)
        messages = self._messages
        self._messages = []
        return messages

    def acknowledge(self, messages: Iterable[paho.MQTTMessage]) -> None:
        """Let the server forget the messages."""
        for message in messages:
            self._client.ack(message.mid, message.qos)

    def close(self) -> None:
        """Disconnect, if that has not happened yet."""
        client = self._client
        client.disconnect()
        if (connection := client.socket()) is not None:
            connection.close()
        # No cycle is left, so the client is freed at once.
        client.on_message = client.on_connect = client.on_disconnect = None
        client.on_subscribe = client.on_unsubscribe = None

    def _note_answer(self, _client: object, _data: object, *answer: Any) -> None:
        self._answers.append(answer)

    def _note_end(self, _client: object, _data: object, *answer: Any) -> None:
        flags, reason, _ = answer
        if flags.is_disconnect_packet_from_server and reason.is_failure:
            self._end_reason = reason

    def _answer(self) -> Any:
        end_s = time.monotonic() + ANSWER_WAIT_S
        while not self._answers:
            if time.monotonic() > end_s:
                raise TimeoutError(f"{self._name} has not answered in {ANSWER_WAIT_S:g} s")
            self._poll(_POLL_S)
        return self._answers.pop()

    def _poll(self, timeout_s: float) -> None:
        """Read one packet, if there is one."""
        if (code := self._exchange_packets(timeout_s)) and not self._answers:
            # If a login has expired, the next connection shows whether that lasts.
            if self._end_reason is None or self._end_reason.value == _NOT_AUTHORIZED:
                reason = self._end_reason or paho.error_string(code)
                raise ConnectionError(f"no connection to {self._name}: {reason}")
            raise error_of("has closed the connection", self._end_reason)

    def _exchange_packets(self, timeout_s: float) -> MQTTErrorCode:
        """Do what paho's `loop` does. That uses `select`, which fails for descriptors from 1,024 on."""
        client = self._client
        if (connection := client.socket()) is None:
            return MQTTErrorCode.MQTT_ERR_NO_CONN
        has_decrypted = isinstance(connection, ssl.SSLSocket) and connection.pending() > 0
        poll = select.poll()
        poll.register(connection, select.POLLIN | (select.POLLOUT if client.want_write() else 0))
        is_ready = has_decrypted or poll.poll(timeout_s * 1000)
        if is_ready and (code := client.loop_read()):
            return code
        if client.want_write() and (code := client.loop_write()):
            return code
        return client.loop_misc()


def _properties(packet: int, **values: int) -> Properties:
    properties = Properties(packet)  # type: ignore[no-untyped-call]  # paho has no types here
    for name, value in values.items():
        setattr(properties, name, value)
    return properties
