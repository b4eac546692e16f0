"""How tests wait: for a condition, and with a deadline that raises TimeoutError.

On a slow machine, `FLOWLOG_TEST_PATIENCE=3` makes the deadlines three times as long.
"""

import os
import time
from collections.abc import Callable
from inspect import isawaitable
from typing import TypeVar

import anyio

PATIENCE = float(os.environ.get("FLOWLOG_TEST_PATIENCE", "1"))
DEADLINE_S = 120.0

T = TypeVar("T")


def stretched(seconds: float) -> float:
    """A deadline for this machine. Use it for a call that has a timeout of its own."""
    return seconds * PATIENCE


def wait_until(
    reached: Callable[[], T],
    what: str = "reached",
    *,
    deadline_s: float = DEADLINE_S,
    step: Callable[[], object] = lambda: time.sleep(0.05),
    explain: Callable[[], object] = lambda: "",
) -> T:
    """Return the first true result of `reached`.

    `step` runs between two tries, and may poll a client. `explain` adds to the error.
    """
    end_s = time.monotonic() + stretched(deadline_s)
    while not (result := reached()):
        if time.monotonic() > end_s:
            raise TimeoutError(f"not {what} within {stretched(deadline_s)} s\n{explain()}".strip())
        step()
    return result


async def until(reached: Callable[[], object]) -> None:
    """The same wait inside an event loop. `reached` may be an async function."""
    with anyio.fail_after(stretched(DEADLINE_S)):
        while True:
            result = reached()
            if isawaitable(result):
                result = await result
            if result:
                return
            await anyio.sleep(0.005)
