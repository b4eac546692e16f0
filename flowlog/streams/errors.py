"""Errors of the streams layer; each is one line that a person can act on."""

from __future__ import annotations

from typing import Final

from flowlog.errors import FlowlogError

_USUAL_PAUSE_S: Final = 5.0
RUN_CELLS_AGAIN: Final = (
    "In a notebook, the app still has what a cell declared the last time: run the cell with"
    " fl.App(...) again, and then the cells after it"
)
"""Ends the hint for something that is declared twice."""


class TopologyError(FlowlogError):
    """The error for an app whose parts do not fit together, found before anything runs."""

    def __init__(
        self, message: str, *, code: str = "TOPOLOGY", hint: str = "", try_command: str = ""
    ) -> None:
        super().__init__(message, code=code, hint=hint, try_command=try_command)


class ProcessingError(FlowlogError):
    """The error for a step that has raised, and whose `on_error` says stop.

    The message names app, step, record and exception; the exception itself is the cause. `place` is
    the line of user code that raised it.
    """

    def __init__(self, message: str, *, place: str = "") -> None:
        raised = f"raised at {place}; " if place else ""
        super().__init__(
            message,
            code="PROCESSING_FAILED",
            hint=f'{raised}on_error="skip" or on_error=fl.dlq() continues past such records',
        )


class ResourceError(FlowlogError):
    """The error for a function under `@app.resource` that has raised."""

    def __init__(self, name: str, what: str, error: BaseException, *, place: str = "") -> None:
        raised = f"raised at {place}; " if place else ""
        super().__init__(
            f"resource {name} {what}: {type(error).__name__}: {error}",
            code="RESOURCE_FAILED",
            hint=raised + "is its service there? In a test, replace it: app.test(resources={...})",
        )


class StateError(FlowlogError):
    """The error for a store that cannot be opened or does not fit its changelog."""

    def __init__(
        self, message: str, *, code: str = "STATE", hint: str = "", try_command: str = ""
    ) -> None:
        super().__init__(message, code=code, hint=hint, try_command=try_command)


class StoreClosedError(StateError):
    """The error for a store that was closed during a read."""


class NotHereError(FlowlogError):
    """The error of a query for a key whose partition this worker does not own, or not yet.

    `owner` is the address of the worker that last claimed the partition, if known.
    """

    def __init__(self, message: str, *, owner: str | None = None, hint: str = "") -> None:
        super().__init__(message, code="NOT_OWNER", hint=hint or (f"ask {owner}" if owner else ""))
        self.owner = owner


class TableMovingError(NotHereError):
    """The error of a query that timed out while the key's partition was moving to another worker.

    A step that gets this is called again later.
    """


class IndexBuildingError(NotHereError):
    """The error of a query whose partition is here, but whose index is not complete."""


class MixedAnswersError(NotHereError):
    """The error of a scan that has to wait for the end of a large change in a view.

    The view's table is here, but its task has started during that change.
    """


class RecordTooLargeError(FlowlogError):
    """The error for a record that is too large for its topic."""

    def __init__(self, topic: str, size_bytes: int, key: bytes | None = None) -> None:
        what = "a state" if topic.endswith("-changelog") else "a record"
        of_key = "" if key is None else f" with the key {key[:100].decode(errors='replace')!r}"
        super().__init__(
            f"{what} of {size_bytes} bytes{of_key} is too large for topic {topic}",
            code="RECORD_TOO_LARGE",
            hint="raise the topic's max.message.bytes; beyond 64 MiB, the worker's"
            " -X message.max.bytes too",
            try_command=f"flowlog topics alter {topic} -s max.message.bytes={2 * size_bytes}",
        )


class RecordTimeError(FlowlogError):
    """The error for a record whose timestamp is outside the range that its topic accepts."""

    def __init__(self, topic: str, timestamp_ms: int) -> None:
        super().__init__(
            f"topic {topic} rejects a record with timestamp {timestamp_ms} ms: too far from now",
            code="RECORD_TIME",
            hint="change the topic's message.timestamp.after.max.ms or message.timestamp.before.max.ms",
        )


class TimeAheadError(FlowlogError):
    """The error for a record whose time is far ahead of the wall clock and of its stream.

    It never stops an app.
    """

    def __init__(self, time: str, bound: str) -> None:
        super().__init__(
            f"its time {time} is more than {bound} ahead of the clock and of the stream. Is its"
            " producer's clock wrong? If not, raise max_ahead= in fl.App",
            code="TIME_AHEAD",
        )


class KeyMissingError(FlowlogError):
    """The error for a record that has no key, although its topic is compacted."""

    def __init__(self, topic: str) -> None:
        super().__init__(
            f"topic {topic} is compacted, and rejects a record without a key",
            code="KEY_MISSING",
            hint="give the record a key with by= or fl.rec()",
        )


class Reject(FlowlogError):  # A command's function says `raise fl.Reject(...)`.
    """The exception that refuses a command. Its function raises this, and so does `execute`.

    Attributes:
        reason: the text that the function gave.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(reason, code="COMMAND_REJECTED")
        self.reason = str(reason)


class VersionConflict(FlowlogError):  # the field's term
    """The error for a command whose key does not have the `expected_version`.

    Attributes:
        version: the one that it has.
    """

    def __init__(self, message: str, version: int) -> None:
        super().__init__(message, code="VERSION_CONFLICT", hint="read the state, and decide again")
        self.version = version


class CommandError(FlowlogError):
    """The error for a command that no function takes, or whose function has failed.

    Nothing has changed.
    """

    def __init__(self, message: str, *, hint: str = "") -> None:
        super().__init__(message, code="COMMAND_FAILED", hint=hint)


class OutcomeUnknown(FlowlogError, TimeoutError):  # It says what the caller knows.
    """The error for a command whose outcome did not come in time.

    The command may have been decided, or may be later.
    """

    def __init__(self, message: str) -> None:
        super().__init__(
            message,
            code="OUTCOME_UNKNOWN",
            hint="is a worker running? Send it again with the same id=, which decides nothing twice",
        )


class RetryLaterError(Exception):
    """The exception that says that a service has asked for a pause, or is away.

    Raise it in an async step, or in a connector.

    The step starts no call in this worker for `after_s` seconds, and then calls the record again,
    without using up an attempt. A connector is opened again after that time. A pause lasts an hour at most.
    """

    def __init__(self, message: str, *, after_s: float | str | None = None) -> None:
        """`after_s` may be a `Retry-After` header. If it is no number, the pause has five seconds."""
        super().__init__(message)
        try:
            self.after_s = float(_USUAL_PAUSE_S if after_s is None else after_s)
        except ValueError:
            self.after_s = _USUAL_PAUSE_S
