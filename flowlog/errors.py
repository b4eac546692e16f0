"""flowlog's base exceptions: `FlowlogError` for users, and the broker's `KafkaError` and `StorageError`.

An error that a person will read carries a stable `code`, a `hint` and a command to `try`; the
command line prints the three on a line each. An error that a Kafka client will read is a
`KafkaError` and carries the protocol's own error code.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kio.schema.errors import ErrorCode


class FlowlogError(Exception):
    """The base class of flowlog's errors.

    Catching it catches whatever flowlog raises on purpose.
    """

    def __init__(
        self, message: str, *, code: str = "ERROR", hint: str = "", try_command: str = ""
    ) -> None:
        super().__init__(message)
        self.code = code
        self.hint = hint
        self.try_command = try_command
        if hint:
            self.add_note(f"hint: {hint}")  # Tracebacks show it.


class ConfigError(FlowlogError):
    """The error raised for a setting, option or definition that cannot be used as given."""

    def __init__(self, message: str, *, hint: str = "", try_command: str = "") -> None:
        super().__init__(message, code="CONFIG", hint=hint, try_command=try_command)


class KafkaError(Exception):
    """An error to return to a Kafka client: a protocol error code and a readable message."""

    def __init__(self, error_code: ErrorCode, message: str | None = None) -> None:
        super().__init__(message or error_code.name)
        self.error_code = error_code
        self.message = message


def first_cause(error: BaseException) -> BaseException:
    """Unwrap nested exception groups to their first error."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


class StorageError(OSError):
    """The error raised when a log directory cannot be trusted or used any more.

    The broker takes it offline.
    """
