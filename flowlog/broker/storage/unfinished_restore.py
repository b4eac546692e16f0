"""The marker file that keeps brokers out of a data directory which `flowlog restore` has not finished."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from flowlog.errors import ConfigError

RESTORE_UNFINISHED: Final = "restore-unfinished"


def check_restore_finished(data_dirs: Iterable[Path]) -> None:
    """Raise ConfigError if a restore is running or was interrupted: records would be missing."""
    for path in data_dirs:
        if os.path.exists(path / RESTORE_UNFINISHED):
            raise ConfigError(
                f"the restore into {path} has not finished",
                hint="wait for `flowlog restore`, or run it again",
            )
