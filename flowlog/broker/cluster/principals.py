"""Principals of enveloped requests, as Kafka's DefaultPrincipalData: a type and a name."""

from __future__ import annotations

from typing import Final

ANONYMOUS: Final = b"\0\0\x05User\x0aANONYMOUS\0\0"
"""A client; clients do not authenticate."""
NODE: Final = b"\0\0\x05User\x08flowlog\0\0"
"""A broker sending its own request."""
