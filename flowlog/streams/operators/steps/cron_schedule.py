"""The times that a cron expression names. The package `cronsim` parses and evaluates it."""

from __future__ import annotations

from datetime import datetime
from typing import Final

from flowlog.errors import ConfigError
from flowlog.streams.windows.calendar import time_zone

_NEVER_MS: Final = 2**62
_HINT: Final = 'minute, hour, day, month and weekday, as in "30 6 * * MON-FRI"'


class CronSchedule:
    """A cron expression in a time zone. Times are in ms since 1970."""

    def __init__(self, expression: str, tz: str) -> None:
        """Raises ConfigError for an unknown zone, or an expression that is invalid or never matches."""
        from cronsim import CronSimError

        if not isinstance(expression, str):
            raise ConfigError("@app.cron needs an expression", hint='@app.cron("0 * * * *")')
        self._expression = " ".join(expression.upper().split())
        self._zone = time_zone(tz)
        try:
            first_ms = self.next_after(0)
        except CronSimError as error:
            raise ConfigError(
                f"{expression!r} is not a cron expression: {str(error).lower()}", hint=_HINT
            ) from None
        if first_ms == _NEVER_MS:
            raise ConfigError(f"the cron expression {expression!r} matches no date", hint=_HINT)

    def __str__(self) -> str:
        return f"{self._expression} {self._zone}"

    def next_after(self, time_ms: int) -> int:
        """The first tick that is later than this."""
        from cronsim import CronSim

        ticks = CronSim(self._expression, datetime.fromtimestamp(time_ms // 1000, self._zone))
        # In the second pass of a repeated hour, cronsim begins with a tick of the first pass.
        times_ms = (int(tick.timestamp()) * 1000 for tick in ticks)
        return next((tick_ms for tick_ms in times_ms if tick_ms > time_ms), _NEVER_MS)

    def latest(self, tick_ms: int, *, until_ms: int) -> int:
        """The last tick from `tick_ms` to `until_ms`, both inclusive; found by bisection."""
        while tick_ms < until_ms:
            middle_ms = (tick_ms + until_ms) // 2
            if (later_ms := self.next_after(middle_ms)) <= until_ms:
                tick_ms = later_ms
            else:
                until_ms = middle_ms
        return tick_ms
