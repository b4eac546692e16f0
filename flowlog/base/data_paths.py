"""Finds the folder that a setting for stored data means.

**Recorded fact:** a folder that has data at the path exactly as it is written stays in use. Some releases
took a leading `~` for a name, and began a relative path in `flowlog.toml` at the current folder. Their data
must not be left behind for an empty folder, and is not moved, because it may be on another disk.
"""

from __future__ import annotations

import os
from pathlib import Path

from .text_files import user_path


def data_path(text: str | os.PathLike[str]) -> Path:
    """A folder for data: the one that exists at the path as it is written, or else its `user_path`."""
    return Path(text) if Path(text).is_dir() else user_path(text)


def has_broker_data_as_written(text: str) -> bool:
    """Whether a broker has its data at this path, from the current folder and with `~` as a name."""
    return os.path.exists(os.path.join(text, "meta.properties"))
