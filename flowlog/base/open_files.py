"""Reads and raises the process's limit on open files, and recognizes the errors that it causes.

Sockets count towards that limit too.
"""

from __future__ import annotations

import resource
from contextlib import suppress
from typing import Final

_MACOS_MAX: Final = 10_240
"""macOS reports a hard limit of "unlimited", but rejects it."""


def raise_limit() -> None:
    """Raise the soft limit to the hard one. It is never lowered again: files may still be open."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in (hard, max(soft, _MACOS_MAX)) if soft != hard else ():
        with suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            return


def current_limit() -> int:
    """The soft limit."""
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def is_out_of_files(error: BaseException | None) -> bool:
    """Whether the limit has caused an error. RocksDB and librdkafka give only a text."""
    while error is not None and "Too many open files" not in str(error):
        error = error.__cause__ or error.__context__
    return error is not None
