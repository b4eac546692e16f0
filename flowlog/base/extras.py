"""Optional libraries: each is installed by an extra of flowlog, and imported where it is needed."""

from __future__ import annotations

import shlex
from importlib import import_module
from typing import Any

from flowlog.errors import ConfigError


class MissingExtraError(ConfigError):
    """The error raised when an optional library is not installed."""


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
            hint=_install_hint(extra) + (f", or {alternative}" if alternative else ""),
        ) from None


def _install_hint(extra: str) -> str:
    """The command names the libraries: flowlog is not on PyPI, and its checkout or wheel may be gone."""
    from importlib import metadata  # It is slow to import.

    try:
        requirements = [line.partition(";") for line in metadata.requires("flowlog") or ()]
    except metadata.PackageNotFoundError:
        requirements = []
    libraries = [name for name, _, marker in requirements if f"extra == '{extra}'" in marker]
    hint = f"install flowlog's extra '{extra}'"
    return f"{hint} with `pip install {shlex.join(libraries)}`" if libraries else hint
