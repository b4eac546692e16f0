"""When a table with windows hands a window on.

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
    """What makes a table hand a window on."""

    COMMIT = "update"
    CLOSE = "close"
    TIME = "every"
    CHANGE = "changes"


@dataclass(frozen=True, slots=True)
class Emit:
    """When windows are handed on; `every_ms` is for `When.TIME`."""

    when: When
    every_ms: int = 0


ON_UPDATE: Final = Emit(When.COMMIT)
ON_CLOSE: Final = Emit(When.CLOSE)

EmitOption = Literal["update", "close"] | Emit


def every(time: Duration) -> Emit:
    """Hand a changed window or key on at most once in this time: `emit=fl.every("1s")`.

    The time is stream time, as for Kafka Streams' `suppress(untilTimeLimit(...))`: so much after
    the first change that was not handed on, the latest value goes out, and a window's last value when
    it closes. A table without windows counts that time from the key's last change in a commit.

    Raises:
        ConfigError: a duration that cannot be read, or is 0.
    """
    every_ms = to_ms(time)
    if every_ms == 0:
        raise ConfigError("every(0) would not hold anything back", hint="emit=fl.changes()")
    return Emit(When.TIME, every_ms)


def changes() -> Emit:
    """Hand on every single change, also several of one window in one commit.

    Costs an encoding per record. A session that grows or is merged is deleted under its old start
    and end first.
    """
    return Emit(When.CHANGE)


def emit_of(option: EmitOption) -> Emit:
    """What `emit=` says.

    Raises:
        ConfigError: none of the four.
    """
    if isinstance(option, Emit):
        return option
    if option == "update":
        return ON_UPDATE
    if option == "close":
        return ON_CLOSE
    raise ConfigError(f"emit={option!r}", hint='"update", "close", fl.every("1s") or fl.changes()')
