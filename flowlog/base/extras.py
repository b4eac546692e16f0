"""Optional libraries: each is installed by an extra of flowlog, and imported where it is needed."""

from __future__ import annotations

from importlib import import_module
from typing import Any

from flowlog.errors import ConfigError


class MissingExtraError(ConfigError):
    """An optional library is not installed."""


def require(module: str, *, extra: str, needed_by: str, alternative: str = "") -> Any:
    """Import an optional library, as in `require("fastavro", extra="avro", needed_by="fl.avro")`.

    Raises:
        MissingExtraError: it cannot be imported; the hint names the extra, then the alternative.
    """
    try:
        return import_module(module)
    except ImportError as error:
        raise MissingExtraError(
            f"{needed_by} needs the package {module}: {error}",
            hint=f"in flowlog's checkout, run pip install '.[{extra}]'"
            + (f", or {alternative}" if alternative else ""),
        ) from None
