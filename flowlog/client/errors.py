"""Converts the failures that brokers and librdkafka report to errors that a person can act on.

`refusal` and `client_error` make a `ClientError` with a stable code, a hint and a command to try.
`KafkaError` and `KafkaException` of confluent-kafka stay inside this package.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, Final

from flowlog.config.file import suggestion
from flowlog.errors import FlowlogError

from .permissions import Permission
from .remedies import has_remedy

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from confluent_kafka import KafkaError
    from kio.schema.errors import ErrorCode

CANNOT_CONNECT: Final = "CANNOT_CONNECT"
AUTH_FAILED: Final = "AUTH_FAILED"
NOT_ALLOWED: Final = "NOT_ALLOWED"
PROTOCOL_MISMATCH: Final = "PROTOCOL_MISMATCH"
TLS_FAILED: Final = "TLS_FAILED"
TIMED_OUT: Final = "TIMED_OUT"
TOPIC_NOT_FOUND: Final = "TOPIC_NOT_FOUND"
GROUP_NOT_FOUND: Final = "GROUP_NOT_FOUND"
GROUP_NOT_EMPTY: Final = "GROUP_NOT_EMPTY"
NO_COORDINATOR: Final = "COORDINATOR_NOT_AVAILABLE"
ACCESS_ERRORS: Final = (AUTH_FAILED, NOT_ALLOWED, PROTOCOL_MISMATCH, TLS_FAILED)
UNSUPPORTED: Final = "UNSUPPORTED_VERSION"
WRONG_CLUSTER: Final = "WRONG_CLUSTER"

# librdkafka's own names begin with an underscore; the others are the protocol's.
_CODES: Final[Mapping[str, str]] = {
    "_TRANSPORT": CANNOT_CONNECT,
    "_ALL_BROKERS_DOWN": CANNOT_CONNECT,
    "_RESOLVE": CANNOT_CONNECT,
    "_SSL": CANNOT_CONNECT,
    "_AUTHENTICATION": AUTH_FAILED,
    "SASL_AUTHENTICATION_FAILED": AUTH_FAILED,
    "UNSUPPORTED_SASL_MECHANISM": AUTH_FAILED,
    "ILLEGAL_SASL_STATE": AUTH_FAILED,
    "TOPIC_AUTHORIZATION_FAILED": NOT_ALLOWED,
    "GROUP_AUTHORIZATION_FAILED": NOT_ALLOWED,
    "CLUSTER_AUTHORIZATION_FAILED": NOT_ALLOWED,
    "TRANSACTIONAL_ID_AUTHORIZATION_FAILED": NOT_ALLOWED,
    "_TIMED_OUT": TIMED_OUT,
    "_TIMED_OUT_QUEUE": TIMED_OUT,
    "_MSG_TIMED_OUT": TIMED_OUT,
    "REQUEST_TIMED_OUT": TIMED_OUT,
    "UNKNOWN_TOPIC_OR_PART": TOPIC_NOT_FOUND,
    "UNKNOWN_TOPIC_OR_PARTITION": TOPIC_NOT_FOUND,
    "_UNKNOWN_TOPIC": TOPIC_NOT_FOUND,
    "_UNKNOWN_PARTITION": "PARTITION_NOT_FOUND",
    "UNKNOWN_TOPIC_ID": TOPIC_NOT_FOUND,
    "GROUP_ID_NOT_FOUND": GROUP_NOT_FOUND,
    "NON_EMPTY_GROUP": GROUP_NOT_EMPTY,
    "TOPIC_EXCEPTION": "INVALID_TOPIC",
    "MSG_SIZE_TOO_LARGE": "RECORD_TOO_LARGE",
    "MESSAGE_TOO_LARGE": "RECORD_TOO_LARGE",
    "INVALID_TOPIC_EXCEPTION": "INVALID_TOPIC",
    "_NOENT": "LEADER_NOT_AVAILABLE",  # in offset lookups
    "_INVALID_ARG": "CONFIG",
}

_CUT_OFF: Final = re.compile("failed: Local: (Timed out|Broker transport failure|Broker handle)")
"""librdkafka reports a login that got no answer like one that was refused."""

_HINTS: Final[Mapping[str, str]] = {
    CANNOT_CONNECT: "is a broker running there, and does it advertise an address you can reach?",
    AUTH_FAILED: "check sasl.mechanism, sasl.username and the password or token",
    NOT_ALLOWED: "this principal lacks the permission; ask whoever manages the ACLs",
    TLS_FAILED: "ssl.ca.location must name the authority of the broker's certificate, and that must"
    " have the broker's host name; a client's own is ssl.certificate.location",
    TIMED_OUT: "the broker was reached but did not finish in time; raise --timeout",
    TOPIC_NOT_FOUND: "topic names are case-sensitive",
    GROUP_NOT_EMPTY: "the group still has members; stop them first",
    "TOPIC_ALREADY_EXISTS": "choose another name, or change the existing one",
    "POLICY_VIOLATION": "the cluster's policy refuses this",
    "RECORD_TOO_LARGE": "raise max.message.bytes of the topic and message.max.bytes (-X)",
    "INVALID_TIMESTAMP": "check the clocks of this machine and the broker. If the time is right,"
    " change the topic's message.timestamp.after.max.ms or message.timestamp.before.max.ms",
    "INVALID_REPLICATION_FACTOR": "the replication factor exceeds the number of brokers",
    "UNSUPPORTED_FEATURE": "this broker does not offer the request that the command needs",
    "UNSUPPORTED_VERSION": "this broker does not offer the request that the command needs",
}

_TRY: Final[Mapping[str, str]] = {
    CANNOT_CONNECT: "flowlog dev",
    TOPIC_NOT_FOUND: "flowlog topics list",
    GROUP_NOT_FOUND: "flowlog groups list",
}


class ClientError(FlowlogError):
    """The error raised when a request to a broker fails.

    `retriable` says that the same call may succeed later.
    """

    def __init__(
        self,
        message: str,
        *,
        code: str,
        hint: str = "",
        try_command: str = "",
        retriable: bool = False,
    ) -> None:
        super().__init__(
            message,
            code=code,
            hint=hint or _HINTS.get(code, ""),
            try_command=try_command or _TRY.get(code, ""),
        )
        self.retriable = retriable


class NotServingError(ClientError):
    """The error raised when a broker is there, but closes the connection instead of responding."""

    def __init__(self, address: str) -> None:
        super().__init__(
            f"the broker at {address} closed the connection",
            code=CANNOT_CONNECT,
            hint="it may be starting, or waiting for other brokers: see its log",
        )
        self.try_command = ""


class UnreachableError(ClientError):
    """The error raised when the brokers' addresses in `reasons` accept no TCP connection."""

    def __init__(self, reasons: Mapping[Any, Exception]) -> None:
        def why(error: Exception) -> str:
            text = getattr(error, "strerror", None) or str(error)
            return "no response" if isinstance(error, TimeoutError) else text.lower()

        listed = ", ".join(f"{address} ({why(error)})" for address, error in reasons.items())
        super().__init__(f"cannot connect to {listed}", code=CANNOT_CONNECT)
        self.reasons = reasons


def is_transient(error: ClientError) -> bool:
    """Whether the error may be caused by a broker that is down or starting."""
    return error.retriable or error.code in (CANNOT_CONNECT, TIMED_OUT)


def code_of(error: KafkaError) -> str:
    """The stable code of a librdkafka error: ours where it has one, else the protocol's name."""
    name = str(error.name())
    if name == "_AUTHENTICATION" and _CUT_OFF.search(error.str()):
        return CANNOT_CONNECT
    return _CODES.get(name, name.lstrip("_"))


def reading_error(
    error: KafkaError, topic: str | None = None, group: str | None = None
) -> ClientError:
    """The error for a failed read; replaces the default hints that are about writing."""
    if error.name() == "MSG_SIZE_TOO_LARGE":
        return client_error(
            error,
            "read records",
            hint="raise receive.message.max.bytes of this client (-X), or skip that offset",
        )
    needs = [Permission("Read", "topic", topic)] if topic else []
    needs += [Permission("Read", "group", group)] if group else []
    return client_error(error, "read records", needs=needs)


def writing_error(error: KafkaError, topic: str) -> ClientError:
    """The error for a record that was not written."""
    action = f"write to {topic!r}"
    needs = [Permission("Write", "topic", topic)]
    # A user who may write to no topic gets no producer id, and is told that the cluster denies it.
    name = error.name().replace("CLUSTER_AUTHORIZATION", "TOPIC_AUTHORIZATION")
    return denial(name, action, needs) or client_error(error, action)


def client_error(
    error: KafkaError, action: str, *, hint: str = "", needs: Sequence[Permission] = ()
) -> ClientError:
    """The error to raise; `action` completes "cannot ...", as in "create topic 'orders'".

    `hint` replaces the usual one. `needs`: the permissions of the request, of which a denial names one.
    """
    if denied := denial(error.name(), action, needs):
        return denied
    reason = str(error.str()).removeprefix("Broker: ").removeprefix("Local: ")
    return ClientError(
        f"cannot {action}: {_one_line(reason)}",
        code=code_of(error),
        hint=hint,
        retriable=error.retriable() or _is_retriable(code_of(error)),
    )


def refusal(
    error: ErrorCode, action: str, message: str | None = None, *, needs: Sequence[Permission] = ()
) -> ClientError:
    """Like `client_error`, for a code in a response."""
    name = error.name.upper()
    code = _CODES.get(name, name)
    reason = _one_line(message or error.name.replace("_", " "))
    return denial(name, action, needs) or ClientError(
        f"cannot {action}: {reason}", code=code, retriable=_is_retriable(code)
    )


def _is_retriable(code: str) -> bool:
    """Only a caller knows whether its topic should exist, and whether a lost request may be repeated."""
    return has_remedy(code) and code not in (TOPIC_NOT_FOUND, CANNOT_CONNECT, TIMED_OUT)


def denial(name: str, action: str, needs: Sequence[Permission]) -> ClientError | None:
    """The error that names the missing permission; None if the protocol's error `name` is another."""
    for needed in needs:
        if name == f"{needed.kind.upper().replace('-', '_')}_AUTHORIZATION_FAILED":
            is_named = needed.name or needed.kind == "cluster"
            where = "" if is_named else f"; the broker's log names the {needed.kind}"
            return ClientError(
                f"cannot {action}: the ACLs do not allow {needed}",
                code=NOT_ALLOWED,
                hint=f"an administrator can allow it{where}",
                try_command=needed.command,
            )
    return None


def topic_not_found(topic: str, known: Iterable[str]) -> ClientError:
    """No such topic; the hint names the closest one there is."""
    return ClientError(f"no topic {topic!r}", code=TOPIC_NOT_FOUND, hint=suggestion(topic, known))


def group_not_found(group: str, known: Iterable[str]) -> ClientError:
    """No such consumer group; the hint names the closest one there is."""
    return ClientError(f"no group {group!r}", code=GROUP_NOT_FOUND, hint=suggestion(group, known))


def _one_line(text: str) -> str:
    return " ".join(text.split())
