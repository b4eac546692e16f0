"""The status of one source or sink connector, as a worker reports it for monitoring."""

from __future__ import annotations

from typing import Final, Literal

import msgspec

from flowlog.streams.formats import MEMBER_SUFFIX

State = Literal["standby", "running", "retrying", "finished", "failed"]

STALLED_S: Final = 60.0
"""A sink whose `stalled_s` reaches this is reported."""

REOPEN_HINT: Final = (
    'if more can come, end the function with raise fl.RetryLaterError("closed", after_s=1),'
    " and it is called again"
)


class ConnectorStatus(msgspec.Struct, kw_only=True):
    """A connector's status, written by its thread. The counts are since the worker started.

    state: "standby" if another worker runs it, or this version is not live.
    group: its consumer group. A sink's lag is that group's.
    records: committed by a source, or written by a sink.
    error: why it is retrying or has failed.
    failing_s: for how long it has failed again and again without moving a record.
    stalled_s: for how long a sink has waited for its target without progress, in one call or in retries.
    held_bytes: the log that the other system keeps for a source, as the source last reported it.
    unreadable: how many files or other items a source cannot read now.
    has_returned: it is a function that has ended, although neither `history=True` nor a single run
        asks for an end.
    """

    name: str
    kind: Literal["source", "sink"]
    description: str
    guarantee: str
    topic: str
    group: str
    state: State = "standby"
    records: int = 0
    skipped: int = 0
    dead_letters: int = 0
    retries: int = 0
    error: str = ""
    failing_s: float = 0.0
    stalled_s: float = 0.0
    held_bytes: int | None = None
    unreadable: int | None = None
    has_returned: bool = False


def member_client_id(app: str, address: str) -> str:
    """The client id of a worker in a connector's group.

    By it, tools find a worker that has no tasks, and so no commits.
    """
    return f"flowlog@{app}@{address}{MEMBER_SUFFIX}"


def worker_of(client_id: str) -> tuple[str, str] | None:
    """The app and the address in a `member_client_id`."""
    match client_id.split("@"):
        case "flowlog", app, address, *_:
            return app, address
    return None
