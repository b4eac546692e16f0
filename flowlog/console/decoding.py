"""Web console: decodes a record's bytes for display. Pages, the search and downloads all use it."""

from __future__ import annotations

import json
import logging
import re
import threading
import time
from base64 import b64encode
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.client.cluster import Cluster
from flowlog.client.records import ReceivedRecord
from flowlog.errors import FlowlogError
from flowlog.frames.formats import binary_decoder
from flowlog.frames.json_values import as_json
from flowlog.frames.published import PublishedTypes, SourceTypes
from flowlog.registry import display
from flowlog.registry.schemas import is_framed

log: Final = logging.getLogger("flowlog.console")

PREVIEW_LENGTH: Final = 2000
"""Of a key, value or header in a list, in characters or bytes."""
PREVIEW_HEADERS: Final = 50
RETRY_S: Final = 10.0
"""After a failure of the schema registry, so that a page does not wait for it with each record."""
TYPES_KEPT_S: Final = 30.0
_ESCAPES: Final = re.compile(r'(?:\\u[0-9a-fA-F]{4}|\\["\\/bfnrt])+')


def unescaped(text: str) -> str:
    """The text with JSON's escapes decoded. Nothing else changes, so numbers stay exact."""
    return _ESCAPES.sub(lambda found: json.loads(f'"{found[0]}"'), text)


class DeclaredFormats:
    """A cached lookup of the formats that apps declare for a topic's keys and values.

    Thread-safe.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._lock = threading.Lock()
        self._types = PublishedTypes(cluster)
        self._formats: dict[str, tuple[str, str]] = {}
        self._expiry_s = 0.0

    def __call__(self, topic: str) -> tuple[str, str]:
        with self._lock:
            if is_stale := time.monotonic() >= self._expiry_s:
                self._types = PublishedTypes(self._cluster)
                self._formats = {}
            if topic not in self._formats:
                try:
                    found = self._types.of_topic(topic)
                except FlowlogError as error:
                    found = SourceTypes(warnings=[str(error)])
                for warning in found.warnings:
                    log.warning("the console may show records undecoded: %s", warning, extra=RARELY)
                self._formats[topic] = found.key.format, found.value.format
            if is_stale:
                self._expiry_s = time.monotonic() + TYPES_KEPT_S
            return self._formats[topic]


class Decoder:
    """A decoder that turns records into documents for a page, and searches in them.

    Text stays text, so that the browser rounds no number in it.
    """

    def __init__(
        self,
        formats: display.Decoder,
        published: Callable[[str], Sequence[str]] = lambda _: ("", ""),
    ) -> None:
        """`published` gives the formats that apps declare for the keys and the values of a topic."""
        self._formats = formats
        self._published = published
        self._retry_s = 0.0

    def text(self, data: bytes, declared: str = "") -> tuple[str, str | None]:
        """The name of the format, and the bytes as text; None if they are not text."""
        if decode := binary_decoder(declared):
            with suppress(Exception):  # A record in another format is shown as it is.
                return declared.partition(":")[0], as_json(decode(data))
        if is_framed(data) and time.monotonic() >= self._retry_s:
            try:
                if (decoded := self._formats.decode(data)).format != "raw":
                    return decoded.format, decoded.data.decode()
            except FlowlogError as error:
                log.warning("the console shows records undecoded: %s", error, extra=RARELY)
                self._retry_s = time.monotonic() + RETRY_S
        try:
            return "text", data.decode()
        except UnicodeDecodeError:
            return "binary", None

    def field(
        self, data: bytes | None, declared: str = "", *, whole: bool
    ) -> dict[str, Any] | None:
        """`format`, `size_bytes`, `is_cut`, and `text` or `base64`."""
        if data is None:
            return None
        form, text = self.text(data, declared)
        limit = None if whole else PREVIEW_LENGTH
        length = max(len(text or ""), 0 if form == "text" else len(data))
        is_cut = not whole and length > PREVIEW_LENGTH
        field: dict[str, Any] = {"format": form, "size_bytes": len(data), "is_cut": is_cut}
        if text is not None:
            field["text"] = text[:limit]
        if form != "text":
            field["base64"] = b64encode(data[:limit]).decode()
        return field

    def document(self, record: ReceivedRecord, *, whole: bool = False) -> dict[str, Any]:
        """The record for a page. Unless it is `whole`, long parts are cut, and `is_cut` says so."""
        kept = record.headers if whole else record.headers[:PREVIEW_HEADERS]
        key, value = (self.field(*part, whole=whole) for part in self._parts(record))
        headers = [(name, self.field(data, whole=whole)) for name, data in kept]
        fields = [key, value, *(field for _, field in headers)]
        return {
            "topic": record.topic,
            "partition": record.partition,
            "offset": record.offset,
            "timestamp_ms": record.timestamp_ms,
            "key": key,
            "value": value,
            "headers": [{"name": name, "value": field} for name, field in headers],
            "is_cut": len(kept) < len(record.headers) or any(f and f["is_cut"] for f in fields),
        }

    def _parts(self, record: ReceivedRecord) -> list[tuple[bytes | None, str]]:
        return list(zip((record.key, record.value), self._published(record.topic), strict=True))

    def contains(self, record: ReceivedRecord, folded: str) -> bool:
        """Whether the key, the value or a header has this text, which is in `str.casefold` form.

        It is found as it is stored, and also where JSON has escaped it.
        """
        parts = [*self._parts(record), *((data, "") for _, data in record.headers)]
        texts = [
            self.text(data, form)[1] or data.decode(errors="replace")
            for data, form in parts
            if data
        ]
        texts += [unescaped(text) for text in texts if "\\" in text]
        texts += [name for name, _ in record.headers]
        return any(folded in text.casefold() for text in texts)
