"""Lets the child process that serves a broker's HTTP port ask the broker for status and metrics.

A request is one byte, sent with a new socket for the answer.

The broker writes msgpack to that socket and closes it. So questions do not wait for each other,
and an answer that comes too late cannot be taken for the next one.
"""

from __future__ import annotations

import socket
from typing import Final, NamedTuple

import msgspec

STATUS: Final = b"s"
METRICS: Final = b"m"


class Status(NamedTuple):
    """The broker's address and readiness, as it reports them to the HTTP process.

    `bootstrap` is empty until the broker serves. `why_not_ready` is empty if it is ready.
    """

    bootstrap: str
    why_not_ready: str
    as_node: dict[str, str] | None = None
    """The client properties with which the registry connects as this node, if it can."""


def ask[T](channel: socket.socket, question: bytes, answer_type: type[T], *, timeout_s: float) -> T:
    """Ask from any thread. Raises OSError if no whole answer comes."""
    ours, theirs = socket.socketpair()
    with ours:
        with theirs:
            socket.send_fds(channel, [question], [theirs.fileno()])
        ours.settimeout(timeout_s)
        with ours.makefile("rb") as answer:
            data = answer.read()
    try:
        return msgspec.msgpack.decode(data, type=answer_type)
    except msgspec.DecodeError:
        raise ConnectionError("the answer is incomplete") from None
