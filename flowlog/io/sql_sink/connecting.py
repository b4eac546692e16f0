"""SQL sink: connects to a sink's database, and turns its driver's errors into those that the worker knows."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import sqlalchemy as sa

from flowlog.io.databases.urls import DatabaseUrl
from flowlog.io.error_classes import error_for
from flowlog.streams.connectors.postponing import RowConflictError

from .dialect import Dialect


@contextmanager
def connected(url: DatabaseUrl, dialect: Dialect) -> Iterator[sa.Connection]:
    with ExitStack() as stack:
        with translated(url, dialect):
            engine = dialect.engine(url)
            stack.callback(engine.dispose)
            connection = stack.enter_context(engine.connect())
        yield connection


@contextmanager
def translated(url: DatabaseUrl, dialect: Dialect, *, has_rows: bool = False) -> Iterator[None]:
    """Turn the driver's errors into those that the worker knows.

    `has_rows` says that the block writes rows. Otherwise no error can be blamed on a row.
    """
    try:
        yield
    except Exception as error:
        cause = getattr(error, "orig", None) or error
        if (error_class := dialect.class_of(cause)) is None:
            raise
        text = url.text_of(cause)
        if error_class != "bad row" or not has_rows:
            raise error_for(
                "retry" if error_class == "retry" else "stop", f"{url}: {text}"
            ) from None
        if dialect.is_conflict(cause):
            raise RowConflictError(text) from None
        raise error_for(error_class, text) from None
