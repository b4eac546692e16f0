"""How tests wait: for a condition, and with a deadline that raises TimeoutError.

On a slow machine, `FLOWLOG_TEST_PATIENCE=3` makes the deadlines three times as long.
"""

import os
import time
from collections.abc import Callable
from inspect import isawaitable

import anyio

PATIENCE = float(os.environ.get("FLOWLOG_TEST_PATIENCE", "1"))
DEADLINE_S = 120.0


def stretched(seconds: float) -> float:
    """A deadline for this machine. Use it for a call that has a timeout of its own."""
    return seconds * PATIENCE


class Deadline:
    """The time limit of a wait. A loop that does work of its own checks it in each pass."""

    def __init__(self, seconds: float = DEADLINE_S) -> None:
        self.seconds = stretched(seconds)
        self._end_s = time.monotonic() + self.seconds

    @property
    def remaining_s(self) -> float:
        return max(0.0, self._end_s - time.monotonic())

    def has_passed(self) -> bool:
        return time.monotonic() > self._end_s

    def check(self, problem: object = "the wait has not ended") -> None:
        if self.has_passed():
            raise TimeoutError(f"after {self.seconds} s: {problem}")


def wait_until[T](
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
    deadline = Deadline(deadline_s)
    while not (result := reached()):
        if deadline.has_passed():
            raise TimeoutError(f"not {what} within {deadline.seconds} s\n{explain()}".strip())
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
