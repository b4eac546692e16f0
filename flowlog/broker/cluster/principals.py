"""Encodes and decodes the sender (principal) of a request that is forwarded in an Envelope.

A principal is Kafka's DefaultPrincipalData: a version, a type, a name, and a flag for tokens.
"""

from __future__ import annotations

from ipaddress import ip_address
from typing import Final

from flowlog.wire.primitives import (
    MALFORMED,
    ProtocolError,
    put_compact_string,
    read_compact_string,
)

VERSION: Final = b"\0\0"
NO_TOKEN_NO_TAGS: Final = b"\0\0"


def encode_principal(principal: str) -> bytes:
    kind, _, name = principal.partition(":")
    out = bytearray(VERSION)
    put_compact_string(out, kind)
    put_compact_string(out, name)
    return bytes(out) + NO_TOKEN_NO_TAGS


def decode_principal(encoded: bytes | None) -> str:
    """Raises ProtocolError if it is missing or malformed."""
    if encoded is None or encoded[:2] != VERSION:
        raise ProtocolError("the principal is missing or has an unknown version")
    try:
        kind, position = read_compact_string(encoded, len(VERSION), len(encoded))
        name, _ = read_compact_string(encoded, position, len(encoded))
    except MALFORMED as error:
        raise ProtocolError(f"unreadable principal: {error}") from error
    return f"{kind}:{name}"


def encode_host(host: str) -> bytes:
    """A connection that was reset at once has no address; it gets one that no client has."""
    return ip_address(host or "0.0.0.0").packed


def decode_host(encoded: bytes) -> str:
    """Raises ProtocolError unless it is an IPv4 or IPv6 address."""
    try:
        return str(ip_address(bytes(encoded)))
    except ValueError as error:
        raise ProtocolError("unreadable client address") from error
