"""Classes each error of PostgreSQL as retry, bad row or stop, for the source and the sink.

Source: PostgreSQL's manual, appendix A, "PostgreSQL Error Codes".
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import psycopg

from flowlog.io.error_classes import ErrorClass

_CLASSES: Final[Mapping[str, ErrorClass]] = {
    "08": "retry",  # The connection failed.
    "20": "bad row",  # A CASE in a trigger has no branch for the row.
    "21": "bad row",  # One statement has a key twice.
    "22": "bad row",  # A value does not fit its type.
    "23": "bad row",  # A constraint is violated.
    "25": "retry",  # The transaction timed out, or the server is read-only during a failover.
    "26": "retry",  # A connection pool has lost a prepared statement.
    "27": "bad row",  # A trigger has changed the same row.
    "28": "retry",  # The login is refused. libpq gives no code for that, so it is always retried.
    "40": "retry",  # A deadlock, or a serialization failure.
    "40002": "bad row",  # A constraint is violated at the commit.
    "44": "bad row",  # A view's CHECK OPTION.
    "53": "retry",  # The server is out of disk, memory, connections or slots.
    "54000": "bad row",  # A value is too large for an index or a page.
    "55006": "retry",  # An object, such as a slot, is in use.
    "55P03": "retry",  # A lock was not available in time.
    "57": "retry",  # The statement was cancelled, or the server is starting or stopping.
    "58": "retry",  # An I/O error.
    "58P01": "stop",  # A file is gone, such as a segment of the log or a plugin.
    "58P03": "stop",  # The name of a file is too long.
    "72": "retry",  # The snapshot is too old.
    "HV": "retry",  # The server behind a foreign table failed.
    "P0": "bad row",  # A trigger has raised an exception.
    "XX000": "retry",  # An internal error; proxies and concurrent DDL raise it too.
}
"""By SQLSTATE, or by its first two characters. Any other error lasts until somebody acts."""


def class_of(error: psycopg.Error) -> ErrorClass:
    """Decide what to do about an error.

    A caller that is not writing a row treats "bad row" as "stop".
    """
    state = error.sqlstate
    if state is None:  # The driver has raised it.
        if isinstance(error, psycopg.DataError):
            return "bad row"
        return "stop" if isinstance(error, psycopg.ProgrammingError) else "retry"
    return _CLASSES.get(state) or _CLASSES.get(state[:2], "stop")
