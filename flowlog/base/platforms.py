"""Detects unsupported platforms, so that a failure there is not reported as a bug."""

from __future__ import annotations

import platform
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from flowlog.errors import FlowlogError

NEWEST_PYTHON: Final = (3, 14)
SUPPORTED: Final = "flowlog runs on CPython 3.14, on Linux with glibc and on macOS"


def unsupported_reason() -> str | None:
    """Why this platform is not supported, and what to use instead; None if it is supported."""
    if sys.platform == "win32":
        return "Windows is not supported; use WSL 2 or a Linux container"
    if sys.platform not in ("linux", "darwin"):
        return f"{platform.system()} is not supported; use Linux or macOS"
    if sys.platform == "linux" and platform.libc_ver()[0] != "glibc":
        return (
            "Linux without glibc, such as Alpine, is not supported: confluent-kafka has no wheels"
            " for it; use a Debian image, such as python:3.14-slim"
        )
    if sys.implementation.name != "cpython" or sysconfig.get_config_var("Py_GIL_DISABLED"):
        return "this build of Python is not supported; use CPython with the GIL"
    if sys.version_info[:2] > NEWEST_PYTHON:
        major, minor = sys.version_info[:2]
        return f"Python {major}.{minor} is not supported: rocksdict has no wheels for it"
    return None


@contextmanager
def naming_platform() -> Iterator[None]:
    """Add a note to an unexpected error if this platform is not supported. For use as a library.

    Nothing is refused in advance, since parts of flowlog may work there.
    """
    try:
        yield
    except Exception as error:
        if not isinstance(error, FlowlogError) and (reason := unsupported_reason()):
            note = f"error[UNSUPPORTED_PLATFORM]: {reason}. {SUPPORTED}"
            if note not in getattr(error, "__notes__", ()):
                error.add_note(note)
        raise
