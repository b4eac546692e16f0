"""SQL queries: opens DuckDB for a session.

That takes longer than a small query, so locked sessions take turns on one.

A *locked* session runs only queries of topics and tables, with no access to files or addresses.
"""

from __future__ import annotations

import tempfile
from contextlib import ExitStack
from typing import Any, Final

import duckdb

from . import lockdown

_SESSION_SETTINGS: Final = "set TimeZone = 'UTC'; set enable_progress_bar = false"


def open_database(stack: ExitStack, memory_bytes: int) -> Any:
    """A connection that may use files. Beyond `memory_bytes`, it uses temporary ones."""
    folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="flowlog-sql-"))
    connection = stack.enter_context(_connect(memory_bytes, temp_directory=folder))
    return connection.execute(_SESSION_SETTINGS)


class LockedDatabase:
    """A DuckDB database without access to files, for one locked session at a time.

    A statement that needs over `memory_bytes` fails.
    """

    def __init__(self, memory_bytes: int) -> None:
        self._owner = _connect(memory_bytes)
        self._owner.execute("attach ':memory:' as flowlog_spare; use flowlog_spare; detach memory")
        self._owner.execute(_SESSION_SETTINGS).execute(lockdown.SETTINGS)

    def open(self, stack: ExitStack) -> Any:
        """A connection that finds no table, macro, variable or setting of an earlier one."""
        self._owner.execute("attach ':memory:' as memory")
        stack.callback(self._owner.execute, "detach memory")
        connection = stack.enter_context(self._owner.cursor())
        resets = "".join(f"reset {name}; " for name in lockdown.SETTABLE)
        return connection.execute(f"use memory; {resets} set TimeZone = 'UTC'")

    def close(self) -> None:
        self._owner.close()


def _connect(memory_bytes: int, **config: Any) -> Any:
    config |= {
        "memory_limit": f"{memory_bytes}B",
        "errors_as_json": True,
        "autoinstall_known_extensions": False,
        "python_enable_replacements": False,
    }
    return duckdb.connect(config=config)
