"""Lets an app's file stop its worker at a point of a commit, on either transport."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from flowlog.streams.transports.direct.sender import DirectSender, DirectTransactionalSender
from flowlog.streams.transports.kafka.sender import (
    KafkaSender,
    TransactionalSender,
    commit_requests,
)


def wrap(*methods: tuple[type, str]) -> Callable[[Callable[..., Any]], None]:
    """The decorated function replaces these methods, and gets the original first."""

    def replace(trap: Callable[..., Any]) -> None:
        for kind, name in methods:
            original = getattr(kind, name)
            setattr(kind, name, lambda *arguments, call=original: trap(call, *arguments))

    return replace


SEND = (KafkaSender, "send"), (DirectSender, "send")
COMMIT_TRANSACTION = (TransactionalSender, "commit"), (DirectTransactionalSender, "commit")
SEND_OFFSETS = (
    (KafkaSender, "_commit_offsets"),
    (TransactionalSender, "_send_offsets"),
    (DirectSender, "_commit_offsets"),
)
"""Called when all rows are written. Without a transaction, that is the commit."""


def flush(sender: Any, offsets: Sequence[Any] = (), member: Any = None) -> None:
    """Write a transaction's rows and these offsets, and leave it open."""
    if isinstance(sender, DirectSender):
        with sender._lock:
            sender._begin()
            sender._hand_over()
            sender._producer.flush(bool)
            if offsets:
                rows = [member.entry_for(one) for one in offsets]
                sender._commit_offsets(rows, member, bool)
    else:
        sender._producer.flush()
        for entries in commit_requests(offsets or ()):
            sender._send_offsets(entries, member)
