"""When a windowed table emits a window.

"update"         every changed window once per commit
"close"          every window once, when it closes
fl.every("1s")   a changed window at most once a second
fl.changes()     every single change
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import Final, Literal

from flowlog.errors import ConfigError
from flowlog.streams.durations import Duration, to_ms


class When(Enum):
    """The trigger for emitting a window."""

    COMMIT = "update"
    CLOSE = "close"
    TIME = "every"
    CHANGE = "changes"


@dataclass(frozen=True, slots=True)
class Emit:
    """A table's setting for when its windows are emitted. `every_ms` is for `When.TIME`."""

    when: When
    every_ms: int = 0


ON_UPDATE: Final = Emit(When.COMMIT)
ON_CLOSE: Final = Emit(When.CLOSE)

EmitOption = Literal["update", "close"] | Emit


def every(time: Duration) -> Emit:
    """Emit a changed window or key at most once per interval: `emit=fl.every("1s")`.

    The interval is in stream time, as for Kafka Streams' `suppress(untilTimeLimit(...))`. The
    latest value is emitted one interval after the first suppressed change, and a window's last
    value when it closes. A table without windows starts the interval at the key's last change in a
    commit.

    Raises:
        ConfigError: a duration that cannot be read, or is 0.
    """
    every_ms = to_ms(time)
    if every_ms == 0:
        raise ConfigError("every(0) would not hold anything back", hint="emit=fl.changes()")
    return Emit(When.TIME, every_ms)


def changes() -> Emit:
    """Emit every change, even several to one window in one commit.

    Costs an encoding per record. A session that grows or is merged is deleted under its old start
    and end first.
    """
    return Emit(When.CHANGE)


def emit_of(option: EmitOption) -> Emit:
    """Parse `emit=`.

    Raises:
        ConfigError: it is none of the four valid options.
    """
    if isinstance(option, Emit):
        return option
    if option == "update":
        return ON_UPDATE
    if option == "close":
        return ON_CLOSE
    raise ConfigError(f"emit={option!r}", hint='"update", "close", fl.every("1s") or fl.changes()')
