"""`fl.retry`, and the `@app.stream` options for concurrency, timeouts, rate limits and batching.

They apply to functions that run in a pool, beside the worker's main loop.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Any, Final

from flowlog.base.backoff import Backoff
from flowlog.errors import ConfigError
from flowlog.streams.durations import Duration, to_ms

RetryOn = type[Exception] | tuple[type[Exception], ...] | Callable[[Exception], bool]

BATCH_MAX: Final = 10_000
"""A task looks no further ahead."""
BACKOFF_MAX_MS: Final = 30_000


@dataclass(frozen=True, slots=True)
class Retry:
    """A retry policy: when and how often a failed call is repeated; see `retry`."""

    attempts: int
    backoff_ms: int
    max_backoff_ms: int
    on: RetryOn

    def applies_to(self, error: Exception) -> bool:
        """Whether `on=` names this error."""
        if isinstance(self.on, type | tuple):
            return isinstance(error, self.on)
        return bool(self.on(error))

    def pause_s(self, failed_count: int, jitter: float) -> float:
        """The pause after so many failed attempts; `jitter` is between 0 and 1."""
        full_ms = Backoff(self.backoff_ms, self.max_backoff_ms).pause(failed_count)
        return full_ms * (1 + jitter) / 2000


def retry(
    attempts: int,
    *,
    backoff: Duration = "100ms",
    max_backoff: Duration | None = None,
    on: RetryOn = Exception,
) -> Retry:
    """Call a step again when it raises or times out. If the last attempt fails, `on_error` applies.

    Args:
        attempts: how many calls are made at most, the first included.
        backoff: the pause after the first failure; it doubles with each further one. Every pause is
            shortened by a random part of up to half.
        max_backoff: the longest pause; "30s" unless given, or `backoff` if that is longer.
        on: the exception class to retry, a tuple of them, or a function that gets the exception
            and returns whether to retry. The step's own `timeout=` is always retried.

    Raises:
        ConfigError: an argument cannot be used.
    """
    _check_count("fl.retry: attempts", attempts)
    backoff_ms = to_ms(backoff)
    most_ms = max(BACKOFF_MAX_MS, backoff_ms) if max_backoff is None else to_ms(max_backoff)
    if most_ms < backoff_ms:
        raise ConfigError(f"max_backoff={max_backoff!r} is shorter than backoff={backoff!r}")
    if not _is_retry_on(on):
        raise ConfigError(
            f"fl.retry(on={on!r})",
            hint="an exception class, a tuple of them, or a plain function of the exception",
        )
    return Retry(attempts, backoff_ms, most_ms, on)


def _is_retry_on(on: Any) -> bool:
    if not isinstance(on, type | tuple):
        return callable(on) and not inspect.iscoroutinefunction(on)
    classes = on if isinstance(on, tuple) else (on,)
    return all(isinstance(cls, type) and issubclass(cls, Exception) for cls in classes)


@dataclass(frozen=True, slots=True)
class CallOptions:
    """The checked arguments of `@app.stream`; None where one is not given."""

    concurrency: int | None = None
    ordered: str | None = None
    retry: Retry | None = None
    timeout_ms: int | None = None
    rate_per_s: float | None = None
    batch: int | None = None
    within_ms: int = 0
    independent: bool = False

    @property
    def needing_pool(self) -> list[str]:
        """The names of the given options that only work in the pool."""
        given = self.retry, self.timeout_ms, self.rate_per_s, self.batch
        names = "retry=", "timeout=", "rate=", "batch="
        return [name for name, value in zip(names, given, strict=True) if value is not None]


def checked_options(
    *,
    concurrency: int | None,
    ordered: str | None,
    retry: Retry | None,
    timeout: Duration | None,
    rate: str | None,
    batch: int | None,
    within: Duration | None,
    independent: bool = False,
) -> CallOptions:
    """Check and convert a step's options. Raises ConfigError for an option that cannot be used."""
    if concurrency is not None and not concurrency >= 1:
        raise ConfigError("concurrency must be at least 1")
    if isinstance(concurrency, float):  # Released programs may pass one.
        concurrency = int(min(concurrency, sys.maxsize))
    if ordered not in (None, "key", "partition", "none"):
        raise ConfigError(f"ordered={ordered!r}", hint='"key", "partition" or "none"')
    if retry is not None and not isinstance(retry, Retry):
        raise ConfigError(f"retry={retry!r}", hint='as in retry=fl.retry(5, backoff="200ms")')
    timeout_ms = None if timeout is None else to_ms(timeout)
    if timeout_ms == 0:
        raise ConfigError("with timeout=0 every call would fail", hint='as in timeout="5s"')
    if batch is not None:
        _check_count("batch", batch, most=BATCH_MAX)
    elif within is not None:
        raise ConfigError("within= says how long a batch waits for records", hint="add batch=200")
    rate_per_s = None if rate is None else _per_second(rate)
    within_ms = 0 if within is None else to_ms(within)
    return CallOptions(
        concurrency, ordered, retry, timeout_ms, rate_per_s, batch, within_ms, bool(independent)
    )


def _check_count(name: str, count: object, most: float = inf) -> None:
    if type(count) is not int or not 1 <= count <= most:
        hint = "1, 2, 3 and so on" if most == inf else f"a whole number from 1 to {most}"
        raise ConfigError(f"{name}={count!r}", hint=hint)


def _per_second(rate: str) -> float:
    count, _, period = (part.strip() for part in str(rate).partition("/"))
    try:
        per_s = float(count) * 1000 / to_ms(f"1{period}" if period.isalpha() else period)
    except ValueError, ZeroDivisionError, ConfigError:
        per_s = 0
    if not 0 < per_s < inf or period.isdigit():
        raise ConfigError(f"rate={rate!r}", hint='calls per time: "120/s", "500/m" or "10/5s"')
    return per_s
