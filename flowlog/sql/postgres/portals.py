"""`flowlog sql --listen`: sends a query's result to a PostgreSQL client, which may fetch it in parts.

PostgreSQL calls such a running statement a *portal*.

The *child* is the restricted process in which the server runs a query.
"""

from __future__ import annotations

import pickle
import tempfile
from collections.abc import Callable, Generator
from contextlib import suppress
from typing import IO, Final

from flowlog.errors import FlowlogError

from . import messages
from .errors import PgError, SqlState
from .requests import ChildReply, DataRows, ResultFailure, ResultHeading, ResultWarning

Replies = Generator[ChildReply]

_IN_MEMORY_BYTES: Final = 256 << 10


class PortalResult:
    """The result of a running statement.

    Rows come from the child as they are sent. The methods raise the statement's `FlowlogError`.
    """

    def __init__(self, replies: Replies) -> None:
        self.parked_bytes = 0
        self._replies = replies
        self._rows: list[bytes] = []
        self._file: IO[bytes] | None = None
        self._parked_count = 0
        self._failure: FlowlogError | None = None
        """Each later fetch raises it, so a failed result never looks complete."""
        heading = self._next()
        assert isinstance(heading, ResultHeading)
        self.heading = heading

    def send(self, write: Callable[[bytes], None], rows_max: int, tag: str = "") -> None:
        """Send rows, and then the message that says whether more may follow. 0 asks for all."""
        count = self.send_rows(write, rows_max)
        if rows_max and count == rows_max:
            return write(messages.PORTAL_SUSPENDED)
        write(messages.command_complete(tag or f"SELECT {count}"))

    def send_rows(
        self,
        write: Callable[[bytes], None],
        rows_max: int,
        convert: Callable[[bytes], bytes] | None = None,
    ) -> int:
        """Send rows, and return their number. `convert` makes another message of each DataRow."""
        count = 0
        while not rows_max or count < rows_max:
            if rows := self._rows[: rows_max - count if rows_max else None]:
                del self._rows[: len(rows)]
                count += len(rows)
                write(b"".join(map(convert, rows) if convert else rows))
            elif isinstance(reply := self._next(), DataRows):
                self._rows = reply.messages
            elif isinstance(reply, ResultWarning):
                write(messages.warning(reply.text))
            else:
                self.close()
                break
        return count

    def park(self, max_bytes: int) -> None:
        """Move the rest to a temporary file, so that a client that pauses holds no child."""
        try:
            if rows := self._rows:
                self._rows = []
                self._write(DataRows(rows), max_bytes)
            for reply in self._replies:
                self._write(reply, max_bytes)
            if self._file is not None:
                self._file.seek(0)
        except OSError as error:
            self._fail(PgError(SqlState.SYSTEM, f"cannot keep the rest of the result: {error}"))
        except FlowlogError as error:
            self._fail(error)

    def close(self) -> None:
        self._replies.close()
        self._rows = []
        self._parked_count = 0
        self.parked_bytes = 0
        if self._file is not None:
            with suppress(OSError):  # A full disk fails the last flush too.
                self._file.close()
            self._file = None

    def _write(self, reply: ChildReply, max_bytes: int) -> None:
        if self._file is None:
            self._file = tempfile.SpooledTemporaryFile(_IN_MEMORY_BYTES)  # noqa: SIM115  # see `close`
        self.parked_bytes += self._file.write(pickle.dumps(reply))
        self._parked_count += 1
        if self.parked_bytes > max_bytes:
            message = "the open cursors of this connection have too many unread rows"
            raise PgError(SqlState.LIMIT, message, "close cursors, or fetch all rows at once")

    def _fail(self, error: FlowlogError) -> None:
        self._failure = error
        self.close()

    def _next(self) -> ChildReply | None:
        reply: ChildReply | None = None
        try:
            if self._file is not None and self._parked_count:
                self._parked_count -= 1
                reply = pickle.load(self._file)  # our own file
            else:
                reply = next(self._replies, None)
        except FlowlogError as error:
            self._fail(error)
        if isinstance(reply, ResultFailure):
            self._fail(PgError(reply.state, reply.message, reply.hint))
        if self._failure is not None:
            raise self._failure
        return reply
