"""Tumbling, hopping, custom, sliding and session windows. Arithmetic on integers only.

Tumbling windows lie side by side, aligned to 1970. A hopping window is [start, start + size), and
another starts every so often: a record belongs to several. Custom windows lie side by side too, where
a function says. Sliding windows and sessions are made by the records; both their ends are inclusive.

A window takes records while

    tumbling   end + grace > stream time
    hopping    the same
    custom     the same
    sliding    end + grace >= stream time
    session    end + gap + grace >= stream time

and is closed from then on. Retention is how long a window can be queried, in stream time: from
the start of a tumbling, hopping or custom window, from the end of the others. With `time_per_key`, the
time of the window's key takes the place of stream time.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from flowlog.errors import ConfigError
from flowlog.streams.durations import Duration, to_ms, to_text

DAY_MS: Final = 86_400_000
PER_KEY_TEXT: Final = "+time_per_key"
_UNDIGESTED: Final = ("time_per_key",)
"""`window_text` has it, so a change is refused. It is not also an edit of the code."""


@dataclass(frozen=True, slots=True)
class TumblingWindow:
    """Fixed-size windows that do not overlap: their size, grace and retention, in milliseconds.

    Retention is how long a window can be queried, counted in stream time from its start; never
    less than size + grace.
    """

    size_ms: int
    grace_ms: int = 0
    retention_ms: int = DAY_MS
    time_per_key: bool = False

    undigested_fields = _UNDIGESTED

    def __post_init__(self) -> None:
        if self.size_ms <= 0:
            raise ConfigError("a window's size must be more than 0")

    @property
    def wait_ms(self) -> int:
        """From a window's start to its close."""
        return self.size_ms + self.grace_ms

    @property
    def every_ms(self) -> int:
        """From one window's start to the next one's."""
        return self.size_ms

    def first_start_of(self, timestamp_ms: int) -> int:
        """The start of the oldest window that the timestamp belongs to; here there is only one."""
        return self.start_of(timestamp_ms)

    def start_of(self, timestamp_ms: int) -> int:
        """The start of the window that the timestamp belongs to."""
        return timestamp_ms - timestamp_ms % self.size_ms

    def end_of(self, start_ms: int) -> int:
        """The end of the window with this start."""
        return start_ms + self.size_ms

    def is_closed(self, start_ms: int, stream_time_ms: int) -> bool:
        """Whether the window takes no more records."""
        return start_ms + self.wait_ms <= stream_time_ms

    def is_expired(self, start_ms: int, stream_time_ms: int) -> bool:
        """Whether the window may be forgotten."""
        return start_ms + self.retention_ms <= stream_time_ms


def tumbling(
    size: Duration,
    *,
    grace: Duration = 0,
    retention: Duration | None = None,
    time_per_key: bool = False,
) -> TumblingWindow:
    """Windows of one size, side by side.

    Args:
        size: "1m" or milliseconds.
        grace: how long after a window's end, in stream time, records are still accepted.
        retention: how long windows can be queried; a day unless size + grace is longer.
        time_per_key: each key has its own time, for keys that run at different speeds.

    Raises:
        ConfigError: a duration that cannot be read, a size of 0, a retention below size + grace.
    """
    size_ms = to_ms(size)
    grace_ms = to_ms(grace)
    if retention is None:
        return TumblingWindow(size_ms, grace_ms, max(DAY_MS, size_ms + grace_ms), time_per_key)
    retention_ms = to_ms(retention)
    if retention_ms < size_ms + grace_ms:
        raise ConfigError(
            f"retention {retention!r} is shorter than size + grace",
            hint=f"at least {size_ms + grace_ms} ms",
        )
    return TumblingWindow(size_ms, grace_ms, retention_ms, time_per_key)


@dataclass(frozen=True, slots=True)
class HoppingWindow:
    """Windows of one size, one starting every `every_ms`, aligned to 1970."""

    size_ms: int
    every_ms: int
    grace_ms: int = 0
    retention_ms: int = DAY_MS
    time_per_key: bool = False

    undigested_fields = _UNDIGESTED

    def __post_init__(self) -> None:
        if not 0 < self.every_ms <= self.size_ms:
            raise ConfigError(
                f"windows of {self.size_ms} ms every {self.every_ms} ms",
                hint="every= must be more than 0, and not more than the size",
            )

    @property
    def wait_ms(self) -> int:
        """From a window's start to its close."""
        return self.size_ms + self.grace_ms

    def first_start_of(self, timestamp_ms: int) -> int:
        """The start of the oldest window that the timestamp belongs to; none starts before 1970."""
        every_ms = self.every_ms
        return max(0, timestamp_ms - self.size_ms + every_ms) // every_ms * every_ms

    def end_of(self, start_ms: int) -> int:
        """The end of the window with this start."""
        return start_ms + self.size_ms

    def is_closed(self, start_ms: int, stream_time_ms: int) -> bool:
        """Whether the window takes no more records."""
        return start_ms + self.wait_ms <= stream_time_ms


Bounds = Callable[[int], tuple[int, int]]
"""From a timestamp to the start and the exclusive end of its window, all in ms since 1970."""


@dataclass(frozen=True, slots=True)
class CustomWindow:
    """Custom windows, whose start and end a function gives.

    `size_ms` is the size of the longest, and `text` is what `window_text` returns.
    """

    bounds: Bounds
    text: str
    size_ms: int
    grace_ms: int
    retention_ms: int
    time_per_key: bool = False

    undigested_fields = _UNDIGESTED

    @property
    def wait_ms(self) -> int:
        """From a window's start to its close, at most."""
        return self.size_ms + self.grace_ms

    def end_of(self, start_ms: int) -> int:
        """The end of the window with this start. Raises ValueError if there is none."""
        actual_start_ms, end_ms = self._bounds_of(start_ms)
        if actual_start_ms != start_ms:
            raise ValueError(f"no window of {self.text} starts at {start_ms}")
        return end_ms

    def checked_bounds(self, timestamp_ms: int) -> tuple[int, int]:
        """The timestamp's window, if the function gives the same for its first and last moment.

        Raises:
            ValueError: the function contradicts itself. It may also raise anything of its own.
        """
        start_ms, end_ms = self._bounds_of(timestamp_ms)
        for other_ms in start_ms, end_ms - 1:
            if (other := self._bounds_of(other_ms)) != (start_ms, end_ms):
                raise ValueError(
                    f"the window of {timestamp_ms} is [{start_ms}, {end_ms}), but that of"
                    f" {other_ms} is [{other[0]}, {other[1]}): each time must be in only one"
                )
        return start_ms, end_ms

    def _bounds_of(self, timestamp_ms: int) -> tuple[int, int]:
        """Call the function, and check the bounds that it gives.

        A window that starts before 1970 is cut off there: keys have no negative times.
        """
        match bounds := self.bounds(timestamp_ms):
            case int(start_ms), int(end_ms):
                description = f"the window of {timestamp_ms} is [{start_ms}, {end_ms})"
            case _:
                raise ValueError(f"the window of {timestamp_ms} is {bounds!r}, not two ints in ms")
        if not start_ms <= timestamp_ms < end_ms:
            raise ValueError(f"{description}, which does not contain it; the end is exclusive")
        if end_ms - start_ms > self.size_ms:
            raise ValueError(
                f"{description}, which is longer than longest={to_text(self.size_ms)!r}"
            )
        return max(0, start_ms), end_ms


@dataclass(frozen=True, slots=True)
class SlidingWindow:
    """Sliding windows: for each record the one that ends with it, and the one that begins just after it.

    `size_ms` is the greatest distance of two records in one window.
    """

    size_ms: int
    grace_ms: int = 0
    retention_ms: int = DAY_MS
    time_per_key: bool = False

    undigested_fields = _UNDIGESTED

    @property
    def wait_ms(self) -> int:
        """From a window's end until it takes no more records, at stream times above that."""
        return self.grace_ms

    def end_of(self, start_ms: int) -> int:
        """The end of the window with this start."""
        return start_ms + self.size_ms


@dataclass(frozen=True, slots=True)
class SessionWindow:
    """Session windows: each holds a key's records with no gap of more than `gap_ms` between them."""

    gap_ms: int
    grace_ms: int = 0
    retention_ms: int = DAY_MS
    time_per_key: bool = False

    undigested_fields = _UNDIGESTED

    def __post_init__(self) -> None:
        if self.gap_ms <= 0:
            raise ConfigError("a session's gap must be more than 0")

    @property
    def wait_ms(self) -> int:
        """From a session's end until it takes no more records, at stream times above that."""
        return self.gap_ms + self.grace_ms


GridWindow = TumblingWindow | HoppingWindow
SpanWindow = SlidingWindow | SessionWindow
WindowKind = GridWindow | CustomWindow | SpanWindow


def hopping(
    size: Duration,
    *,
    every: Duration,
    grace: Duration = 0,
    retention: Duration | None = None,
    time_per_key: bool = False,
) -> HoppingWindow:
    """Windows of one size that overlap: `fl.hopping("10s", every="5s")`.

    Args:
        size: "10s" or milliseconds.
        every: from one window's start to the next one's.
        grace: how long after a window's end, in stream time, records are still accepted.
        retention: how long windows can be queried; a day unless size + grace is longer.
        time_per_key: each key has its own time, for keys that run at different speeds.

    Raises:
        ConfigError: durations that cannot be read or do not fit together.
    """
    size_ms = to_ms(size)
    grace_ms = to_ms(grace)
    kept_ms = _retention(retention, size_ms + grace_ms, "size + grace")
    return HoppingWindow(size_ms, to_ms(every), grace_ms, kept_ms, time_per_key)


def custom_windows(
    bounds: Bounds,
    *,
    longest: Duration,
    grace: Duration = 0,
    retention: Duration | None = None,
    time_per_key: bool = False,
) -> CustomWindow:
    """Windows of your own that do not overlap, such as shifts or business days.

    Args:
        bounds: gives `(start_ms, end_ms)` for a timestamp in ms, always the same; the end is
            exclusive. If it raises or contradicts itself, the record fails; see `on_error`.
        longest: no window is longer. Windows downstream close later by this much.
        grace: how long after a window's end, in stream time, records are still accepted.
        retention: how long from their start windows can be queried; a day unless longest + grace
            is longer.
        time_per_key: each key has its own time, for keys that run at different speeds.

    Raises:
        ConfigError: `bounds` is no function, or durations that cannot be read or do not fit together.
    """
    size_ms = to_ms(longest)
    grace_ms = to_ms(grace)
    if not callable(bounds) or size_ms == 0:
        raise ConfigError(
            "custom windows need a function, and a longest size of more than 0",
            hint='fl.custom_windows(lambda timestamp_ms: (start_ms, end_ms), longest="12h")',
        )
    kept_ms = _retention(retention, size_ms + grace_ms, "the longest window + grace")
    text = f"custom({to_text(size_ms)})"
    return CustomWindow(bounds, text, size_ms, grace_ms, kept_ms, time_per_key)


def sliding(
    size: Duration,
    *,
    grace: Duration = 0,
    retention: Duration | None = None,
    time_per_key: bool = False,
) -> SlidingWindow:
    """Windows around the records, as Kafka Streams' SlidingWindows: `fl.sliding("10s")`.

    Two records of a key share a window if they are at most `size` apart. A record changes all of
    the key's windows that it falls into, and each commit writes them: for keys with many records in
    that time, hopping windows cost far less. The other arguments are those of `tumbling`.

    Raises:
        ConfigError: durations that cannot be read or do not fit together.
    """
    size_ms = to_ms(size)
    grace_ms = to_ms(grace)
    # A record can still make a window that is built from one of twice the size ago.
    kept_ms = _retention(retention, size_ms + grace_ms + 1, "size + grace")
    return SlidingWindow(size_ms, grace_ms, kept_ms, time_per_key)


def session(
    gap: Duration,
    *,
    grace: Duration = 0,
    retention: Duration | None = None,
    time_per_key: bool = False,
) -> SessionWindow:
    """A key's records up to a pause of more than `gap`: `fl.session("30m", grace="5m")`.

    A record that bridges two sessions merges them, so a fold needs `@table.merge`. The other
    arguments are those of `tumbling`.

    Raises:
        ConfigError: durations that cannot be read or do not fit together.
    """
    gap_ms = to_ms(gap)
    grace_ms = to_ms(grace)
    kept_ms = _retention(retention, gap_ms + grace_ms, "gap + grace")
    return SessionWindow(gap_ms, grace_ms, kept_ms, time_per_key)


def _retention(retention: Duration | None, least_ms: int, least: str) -> int:
    if retention is None:
        return max(DAY_MS, least_ms)
    retention_ms = to_ms(retention)
    if retention_ms < least_ms:
        raise ConfigError(
            f"retention {retention!r} is shorter than {least}", hint=f"at least {least_ms} ms"
        )
    return retention_ms


def window_text(window: WindowKind | None) -> str:
    """Kind and size, and whose time they go by, as commits store them."""
    if window is None:
        return "none"
    return _bounds_text(window) + PER_KEY_TEXT * window.time_per_key


def _bounds_text(window: WindowKind) -> str:
    match window:
        case HoppingWindow():
            return f"hopping({to_text(window.size_ms)},{to_text(window.every_ms)})"
        case CustomWindow():
            return window.text
        case SlidingWindow():
            return f"sliding({to_text(window.size_ms)})"
        case SessionWindow():
            return f"session({to_text(window.gap_ms)})"
    return f"tumbling({to_text(window.size_ms)})"


def have_same_bounds(window: WindowKind, other: WindowKind) -> bool:
    """Whether a record is in the same windows of both, whatever their grace and retention."""
    if isinstance(window, CustomWindow) and isinstance(other, CustomWindow):
        return window.bounds == other.bounds
    return window_text(window) == window_text(other)
