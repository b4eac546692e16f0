"""The same app in a worker that kills itself within its first commit with sales in it.

`CHAOS_DIES=flushed`: all is written and nothing committed; `offsets`: just before the transaction
ends; `committed`: before the local stores are written.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Sequence
from typing import Any

from tests.e2e.sender_traps import COMMIT_TRANSACTION, SEND, flush, wrap
from tests.e2e.streams_chaos.app import app, sales

__all__ = ["app"]

POINT = os.environ["CHAOS_DIES"]
topics: set[str] = set()


@wrap(*SEND)
def note_topic(send: Callable[..., Any], sender: Any, topic: str, *rest: Any) -> Any:
    topics.add(topic)
    return send(sender, topic, *rest)


@wrap(*COMMIT_TRANSACTION)
def commit_and_die(
    commit: Callable[..., bool], sender: Any, offsets: Sequence[Any], member: Any, give_up: Any
) -> bool:
    if sales.name not in topics:
        return commit(sender, offsets, member, give_up)
    if POINT == "committed":
        commit(sender, offsets, member, give_up)
    else:
        flush(sender, offsets if POINT == "offsets" else (), member)
    os.kill(os.getpid(), signal.SIGKILL)
    raise AssertionError("it is still alive")
