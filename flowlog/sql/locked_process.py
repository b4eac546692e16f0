"""SQL queries: the main program of a locked child, which runs the jobs that its parent sends.

Its arguments are its parent's id and its pipe.

A *locked child* is a child process that runs queries within limits, with no access to files.
"""

from __future__ import annotations

import os
import pickle
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from functools import cache, partial
from pkgutil import resolve_name
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flowlog.base.logs import shortened
from flowlog.base.processes import message_pipe
from flowlog.client.access.people import UNRESTRICTED, Person
from flowlog.client.cluster import Cluster
from flowlog.errors import FlowlogError

from .loading import load_libraries
from .locked import STOP, Answer, Failure, Limits

if TYPE_CHECKING:
    from flowlog.frames.known import KnownTopics

    from .catalog import Decoding
    from .databases import LockedDatabase
    from .session import Session

CELL_MAX: Final = 10_000  # characters


def first_rows(
    open_session: Callable[[Decoding], Session], text: str, limits: Limits, registry: str | None
) -> Iterator[Answer]:
    """The job of `run_locked`."""
    from .catalog import Decoding

    session = open_session(Decoding(registry=registry))
    if not session.split(text):
        raise FlowlogError("the query is empty", code="SQL_ERROR")
    rows: list[list[str | None]] = []
    with session.query(text) as query, query.run("text", rows_max=limits.rows + 1) as result:
        columns = list(zip(result.names, result.types, strict=True))
        left_bytes = limits.answer_bytes
        is_cut = False
        for row in (row for batch in result.batches() for row in _rows(batch)):
            left_bytes -= len(msgspec.json.encode(row))
            if is_cut := len(rows) == limits.rows or left_bytes < 0:
                break
            rows.append(row)
    yield Answer(columns, rows, is_cut, query.watch.read_count, list(query.watch.warnings.values()))


def _rows(batch: Any) -> Iterator[list[str | None]]:
    for cells in zip(*(column.to_pylist() for column in batch.columns), strict=True):
        yield [cell and shortened(cell, CELL_MAX) for cell in cells]


def _open_session(
    cluster: Cluster, memory_bytes: int, stack: ExitStack, decoding: Decoding
) -> Session:
    """Each job has a new session, so it finds no row, setting or right of an earlier job."""
    from .session import Session

    actor = UNRESTRICTED
    if cluster.settings.http.admits_users:
        actor = stack.enter_context(closing(Person(cluster.settings)))
    known, database = _kept_between_jobs(memory_bytes // 2)
    return Session(
        cluster, stack, decoding, is_locked=True, actor=actor, known=known, database=database
    )


@cache
def _kept_between_jobs(memory_bytes: int) -> tuple[KnownTopics, LockedDatabase]:
    from flowlog.frames.known import KnownTopics

    from .databases import LockedDatabase

    return KnownTopics(), LockedDatabase(memory_bytes)


def _run_job(pipe: Any, cluster: Cluster, memory_bytes: int) -> None:
    request = pipe.recv_bytes()
    with ExitStack() as stack:
        try:
            load_libraries("a query")
            function, arguments = pickle.loads(request)  # From the parent, not from a user.
            open_session = partial(_open_session, cluster, memory_bytes, stack)
            replies = resolve_name(function)(open_session, *arguments)
            for reply in replies:
                pipe.send_bytes(msgspec.msgpack.encode(reply))
                if pipe.recv_bytes() == STOP:
                    break
            else:
                pipe.send_bytes(b"")
                return
        except FlowlogError as error:
            failure = Failure(error.code, str(error), error.hint)
            pipe.send_bytes(msgspec.msgpack.encode(failure))
            return
        replies.close()  # After STOP nothing is sent: the next job would take it for its reply.


def _end_with_parent(parent: int) -> None:
    while os.getppid() == parent:
        time.sleep(0.5)
    os._exit(1)


def main() -> None:
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    settings, memory_bytes = pickle.load(sys.stdin.buffer)
    threading.Thread(target=_end_with_parent, args=[int(sys.argv[1])], daemon=True).start()
    cluster = Cluster(settings)
    with message_pipe(int(sys.argv[2])) as pipe, suppress(EOFError, BrokenPipeError):
        while True:
            _run_job(pipe, cluster, memory_bytes)
    os._exit(0)  # The libraries are slow to shut down.


if __name__ == "__main__":
    main()
