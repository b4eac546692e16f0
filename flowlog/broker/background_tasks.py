"""Handles unexpected errors in the broker's background tasks.

A task that is safe to repeat is started with `retrying`: the error is reported, and the broker goes
on. Any other task stops the broker, whose next start recovers from the logs. Those are the tasks of
the metadata quorum, changes of the metadata, the loading of coordinators, and the watch for failed logs.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final

import anyio

from flowlog.base.backoff import Backoff
from flowlog.errors import FlowlogError, KafkaError, StorageError

BACKOFF_S: Final = Backoff(0.1, 10.0)
RECOVERED_S: Final = 600.0
"""A task that has run for so long starts again with the shortest pause."""

failure_counts: Final = Counter[str]()
"""How often this process's tasks have failed, by the name of the task's function."""


logger = logging.getLogger(__name__)


class HalfChangedError(FlowlogError):
    """The error raised when a change was interrupted, so that memory and disk may differ."""


async def retrying[*Arguments](
    work: Callable[[*Arguments], Awaitable[object]], *arguments: *Arguments
) -> None:
    """Run `work` until it returns, with a growing pause after each error. Raises as `attempt`."""
    pause_s = 0.0
    while True:
        started_s = anyio.current_time()
        if await attempt(work, *arguments):
            return
        pause_s = BACKOFF_S.after(pause_s if anyio.current_time() < started_s + RECOVERED_S else 0)
        await anyio.sleep(pause_s)


async def attempt[*Arguments](
    work: Callable[[*Arguments], Awaitable[object]], *arguments: *Arguments
) -> bool:
    """Run `work` once; return whether it succeeded. For work that its owner starts again.

    Raises:
        StorageError, HalfChangedError: a log or the metadata cannot be trusted.
    """
    try:
        await work(*arguments)
    except Exception as error:
        if ExceptionGroup("", [error]).subgroup((StorageError, HalfChangedError)):
            raise
        report_failure(getattr(work, "__qualname__", type(work).__name__), error)
        return False
    return True


def report_failure(task: str, error: Exception) -> None:
    """Count it for the alert, and log its traceback."""
    failure_counts[task] += 1
    logger.error("task.failed: %s met a bug in flowlog, and is tried again", task, exc_info=error)


@contextmanager
def changing(name: str) -> Iterator[None]:
    """Guard the part of a repeated task that changes a log or the metadata.

    That part must not stop midway.

    Such code is prepared only for KafkaError and OSError. Any other error stops the broker.
    """
    try:
        yield
    except KafkaError, OSError:
        raise
    except Exception as error:
        raise HalfChangedError(
            f"a change of {name} has failed midway: {error!r}",
            code="STORAGE",
            hint="start the broker again: it recovers from its files",
        ) from error
