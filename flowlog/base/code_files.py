"""Tells libraries' source files from the user's, so that errors can point at the user's code."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

_OWN_FOLDER: Final = f"{Path(__file__).parents[1]}{os.sep}"
_STANDARD_FOLDER: Final = f"{Path(os.__file__).parent}{os.sep}"


def is_installed_file(file: str) -> bool:
    """Whether it belongs to an installed package other than flowlog."""
    is_installed = "/site-packages/" in file or "/dist-packages/" in file
    return is_installed and not file.startswith(_OWN_FOLDER)


def is_library_file(file: str) -> bool:
    """Whether it belongs to Python, flowlog or an installed package, or is compiled or generated."""
    return (
        file.startswith((_OWN_FOLDER, _STANDARD_FOLDER, "<frozen ", "<string>"))
        or file.endswith((".pyx", ".pxi"))
        or is_installed_file(file)
    )
