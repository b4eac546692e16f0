"""A connector's three reactions to an error of an external system: retry, reject the row, or stop."""

from __future__ import annotations

from typing import Literal

from flowlog.streams.connectors.protocols import BadRowError, ConnectorError

ErrorClass = Literal["retry", "bad row", "stop"]


def error_for(error_class: ErrorClass, message: str, *, hint: str = "") -> Exception:
    """The exception that makes the worker act so. Only a stop has a hint."""
    if error_class == "stop":
        return ConnectorError(message, hint=hint)
    return BadRowError(message) if error_class == "bad row" else ConnectionError(message)
