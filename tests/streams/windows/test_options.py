"""The limits of window sizes, retention and `emit=`."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import pytest

from flowlog.errors import ConfigError
from flowlog.streams.windows.emit import Emit, When, emit_of, every
from flowlog.streams.windows.kinds import DAY_MS, WindowKind, hopping, session, sliding, tumbling


@pytest.mark.parametrize(
    ("kind", "extra_ms"),
    [(tumbling, 0), (partial(hopping, every=1), 0), (session, 0), (sliding, 1)],
)
def test_retention_covers_size_and_grace(kind: Callable[..., WindowKind], extra_ms: int) -> None:
    least_ms = 15 + extra_ms
    assert kind(10, grace=5, retention=least_ms).retention_ms == least_ms
    with pytest.raises(ConfigError, match="shorter"):
        kind(10, grace=5, retention=least_ms - 1)
    assert kind(10, grace=5).retention_ms == DAY_MS
    assert kind(DAY_MS, grace=5).retention_ms == DAY_MS + 5 + extra_ms


@pytest.mark.parametrize("create", [tumbling, session, every, lambda ms: hopping(1, every=ms)])
def test_the_shortest_duration_is_one_millisecond(create: Callable[[int], object]) -> None:
    create(1)
    with pytest.raises(ConfigError):
        create(0)


def test_hopping_windows_leave_no_gaps() -> None:
    with pytest.raises(ConfigError):
        hopping(5, every=6)


def test_emit_accepts_only_known_options() -> None:
    found = [emit_of("update"), emit_of("close"), emit_of(every("1s"))]
    assert found == [Emit(When.COMMIT), Emit(When.CLOSE), Emit(When.TIME, 1000)]
    with pytest.raises(ConfigError):
        emit_of("closed")  # type: ignore[arg-type]
