"""`python -m tests.accidents.wrong_clock broker ...`: flowlog with a calendar that is days off.

The file `clock-days` beside the data folders says how many; it is read again each time.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Final

from flowlog.base.clock import SystemClock
from flowlog.cli.main import main

DAY_MS: Final = 24 * 3600 * 1000

_right = SystemClock.now_ms
_folder = Path(sys.argv[sys.argv.index("--data-dir") + 1].partition(",")[0]).parent


def _wrong(clock: SystemClock) -> int:
    return _right(clock) + round(float((_folder / "clock-days").read_text() or 0) * DAY_MS)


if __name__ == "__main__":
    SystemClock.now_ms = _wrong  # type: ignore[method-assign]
    sys.exit(main())
