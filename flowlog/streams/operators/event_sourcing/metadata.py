"""Event sourcing: the metadata of a command and its events, which maps names to texts.

**Boundary:** the header `METADATA` is a JSON object of strings. For that of an erasable aggregate's
events, see `sealed_events`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from flowlog.streams.records import Headers

from .command_records import METADATA
from .sealed_events import ERASURE_EPOCH, SEALED_METADATA

METADATA_BYTES_MAX: Final = 8_000
"""As JSON. Each event of the command has a copy."""

_encode: Final = msgspec.json.Encoder().encode
_decode: Final = msgspec.json.Decoder(dict[str, str]).decode


def metadata_headers(metadata: Mapping[str, str] | None) -> list[tuple[str, bytes]]:
    """The header for a command's `metadata=`, unless that is empty.

    Raises TypeError or ValueError if it cannot be metadata. No error shows a value.
    """
    if metadata is None:
        return []
    if not isinstance(metadata, Mapping):
        raise TypeError(f"metadata= takes a dict of texts, not {type(metadata).__name__}")
    for name, text in metadata.items():
        if not isinstance(name, str) or not isinstance(text, str):
            part, wrong = ("value", text) if isinstance(name, str) else ("name", name)
            raise TypeError(
                f"the {part} of metadata[{name!r}] must be a str, not {type(wrong).__name__}"
            )
    # msgspec refuses a subclass of str.
    encoded = _encode({str.__str__(name): str.__str__(text) for name, text in metadata.items()})
    _check_size(encoded)
    return [(METADATA, encoded)] if metadata else []


def metadata_in(headers: Mapping[str, Any]) -> dict[str, str]:
    """A record's metadata. Raises ValueError if its header is malformed or still encrypted."""
    if not (encoded := headers.get(METADATA)):
        if SEALED_METADATA in headers:
            raise ValueError("the metadata is encrypted: only the aggregate's own app can read it")
        return {}
    _check_size(encoded)
    try:
        return _decode(encoded)
    except ValueError, msgspec.DecodeError:
        raise ValueError(f"the header {METADATA} must be a JSON object of strings") from None


def without_erasable_metadata(headers: Headers) -> Headers:
    """The headers without the metadata, if they are those of an erasable aggregate's event."""
    if ERASURE_EPOCH not in dict(headers):
        return headers
    return [header for header in headers if header[0] != METADATA]


def _check_size(encoded: bytes) -> None:
    if len(encoded) > METADATA_BYTES_MAX:
        raise ValueError(
            f"the metadata takes {len(encoded)} bytes as JSON, and may take {METADATA_BYTES_MAX}"
        )
