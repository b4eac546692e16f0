"""Loads the optional C extension that speeds up work on record batches: the *native codec*.

`_native.pyi` describes it.
"""

from __future__ import annotations

from importlib import import_module
from typing import Any, Final


def _load() -> tuple[Any, str]:
    try:
        return import_module("flowlog.records._native"), ""
    except ModuleNotFoundError:
        return None, "the native codec was not built; install a C compiler, then flowlog again"
    except ImportError as error:
        return None, f"the native codec does not load: {error}"


_loaded: Final = _load()
codec: Final[Any] = _loaded[0]
"""The module, or None."""
why_missing: Final = _loaded[1]
