"""Tells a changelog's commits apart, so that a store can find the last one that it has.

Offsets cannot do that: a broker that has lost its last records gives their offsets to new ones. So the record
that ends a commit has a header with the task's `commit_number`, and with that of the changelog's commit before.

    number i64 | previous number i64

The previous number is 0 in a task's first commit to the changelog. A commit may lack the header, as those
of commands do.
"""

from __future__ import annotations

from struct import Struct
from typing import Any, Final, NamedTuple

LINK_HEADER: Final = "flowlog.n"

_LINK: Final = Struct(">qq")


class CommitLink(NamedTuple):
    """The numbers of a commit and of the commit before it. 0 stands for a number that is not known."""

    number: int = 0
    previous: int = 0


def link_header(number: int, previous: int) -> tuple[str, bytes]:
    return LINK_HEADER, _LINK.pack(number, previous)


def link_in(message: Any) -> CommitLink:
    """The link in a record that ends a commit."""
    value = dict(message.headers() or ()).get(LINK_HEADER)
    if value is None or len(value) != _LINK.size:
        return CommitLink()
    return CommitLink(*_LINK.unpack(value))
