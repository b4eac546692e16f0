"""The answer of `POST /v1/lookups/{table}`, which has the rows of several keys."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from flowlog.errors import ConfigError
from flowlog.streams.queries.local import QueryService, ReadOptions
from flowlog.streams.queries.lookups import look_up
from flowlog.streams.queries.query import Page, window_of
from flowlog.streams.queries.texts import key_from_text
from flowlog.streams.topology.graph.nodes import StoreNode

from .row_answers import ANSWER_BYTES, row_entry

KEYS_MAX: Final = 1_000


class _Request(msgspec.Struct, forbid_unknown_fields=True):
    """The body of a lookup."""

    keys: list[str | int]


def lookup_entries(
    tables: QueryService, node: StoreNode, body: bytes, options: ReadOptions
) -> list[dict[str, Any] | None]:
    """For each key in the body: its row, None if it has none, or why it is no key of the table.

    Raises:
        ConfigError: the table has windows, the body is no list of keys, or it asks for too much.
        TableMovingError: a partition's worker does not answer.
    """
    if window_of(node):
        raise ConfigError(
            f"table {node.name} has windows",
            hint=f"ask for each key with GET /v1/tables/{node.name}/KEY",
        )
    texts = _key_texts(body)
    entries: list[dict[str, Any] | None] = [None] * len(texts)
    keys: dict[int, bytes] = {}
    for index, text in enumerate(texts):
        try:
            keys[index] = key_from_text(node.state_key_serde, text)
        except ConfigError as error:
            entries[index] = {"key": text, "error": str(error), "hint": error.hint}
    size_bytes = 0
    pages = look_up(tables, node.name, list(keys.values()), options)
    for index, page in zip(keys, pages, strict=True):
        if size_bytes > ANSWER_BYTES:
            raise ConfigError(
                f"the rows have more than {ANSWER_BYTES} bytes", hint="ask for fewer keys at a time"
            )
        if page.rows:
            entries[index] = _entry(node, page)
            size_bytes += len(page.rows[0].value)
    return entries


def _key_texts(body: bytes) -> list[str]:
    try:
        keys = msgspec.json.decode(body, type=_Request).keys
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ConfigError(
            f"the request cannot be read: {error}", hint='send JSON such as {"keys": ["a", "b"]}'
        ) from None
    if len(keys) > KEYS_MAX:
        raise ConfigError(
            f"the request has more than {KEYS_MAX} keys", hint="ask for fewer keys at a time"
        )
    return [str(key) for key in keys]


def _entry(node: StoreNode, page: Page) -> dict[str, Any]:
    entry = row_entry(node, page.rows[0]) | {"partition": page.partition}
    if page.lag is not None:
        entry["lag"] = page.lag
    return entry
