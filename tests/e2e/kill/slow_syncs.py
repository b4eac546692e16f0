"""A broker whose disk can turn slow: `python -m tests.e2e.kill.slow_syncs broker ...`.

From SIGUSR1 until SIGUSR2, every sync of a file or a directory takes FLOWLOG_TEST_SYNC_S longer.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable
from threading import Event
from typing import Any, Final

from flowlog.base import durable_files
from flowlog.cli.main import main

SYNC_S: Final = float(os.environ.get("FLOWLOG_TEST_SYNC_S", "0.5"))

_is_fast = Event()


def _slowed(sync: Callable[[Any], None]) -> Callable[[Any], None]:
    def slow_sync(descriptor: int) -> None:
        _is_fast.wait(SYNC_S)
        sync(descriptor)

    return slow_sync


if __name__ == "__main__":
    _is_fast.set()
    signal.signal(signal.SIGUSR1, lambda *_: _is_fast.clear())
    signal.signal(signal.SIGUSR2, lambda *_: _is_fast.set())
    durable_files._sync_data = _slowed(durable_files._sync_data)
    os.fsync = _slowed(os.fsync)
    sys.exit(main())
