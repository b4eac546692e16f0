"""Runs a test of workers on each transport."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

DIRECT, LIBRDKAFKA = "direct", "librdkafka"


def on_both_transports(*, slow: str = LIBRDKAFKA) -> Callable[[Any], Any]:
    """The default run has time for one of them; the other is marked `slow`."""
    cases = [
        pytest.param(name, marks=[pytest.mark.slow] * (name == slow))
        for name in (DIRECT, LIBRDKAFKA)
    ]
    return lambda test: pytest.mark.usefixtures("transport")(
        pytest.mark.parametrize("transport", cases, indirect=True)(test)
    )
