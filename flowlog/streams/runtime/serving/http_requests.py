"""Reads the parameters, the key and the body of a request to a worker's HTTP API."""

from __future__ import annotations

import re
from collections.abc import Collection
from difflib import get_close_matches
from typing import Final
from urllib.parse import parse_qsl, unquote

from starlette.requests import Request

from flowlog.errors import ConfigError
from flowlog.streams.durations import to_ms
from flowlog.streams.queries.local import WAIT_S, ReadOptions
from flowlog.streams.queries.paging import Cursor
from flowlog.streams.queries.query import window_of
from flowlog.streams.queries.texts import key_from_text, time_span
from flowlog.streams.queries.write_tokens import is_token
from flowlog.streams.topology.graph.nodes import StoreNode

LIMIT_DEFAULT: Final = 100
LIMIT_MAX: Final = 10_000
BODY_BYTES_MAX: Final = 8 << 20
TOO_LONG: Final = "the request is longer than {} bytes"
PARAMETERS_MAX: Final = 100
WAIT_MAX_MS: Final = 3_600_000
KEY_PARAMETERS: Final = ("since", "until", "limit", "after", "wait", "stale_ok")
TABLE_PARAMETERS: Final = (*KEY_PARAMETERS, "prefix", "from_key", "to_key", "local")
INDEX_PARAMETERS: Final = (*KEY_PARAMETERS, "value", "from_value", "to_value", "descending")
RANKING_PARAMETERS: Final = ("group", "at", "after", "wait", "stale_ok")
LOOKUP_PARAMETERS: Final = ("after", "wait", "stale_ok")


class QueryParameters:
    """A reader of the query parameters of one HTTP request.

    A misspelled name is refused; others are ignored, with `warnings`.
    """

    def __init__(
        self, request: Request, known: Collection[str], repeated: str | None = None
    ) -> None:
        """Raises `ConfigError` on invalid input, as do the other methods.

        `repeated`: the name of a parameter that may be given several times.
        """
        raw = request.scope["query_string"].decode("latin-1")
        pairs = parse_qsl(raw, keep_blank_values=True, errors="surrogateescape")
        self._texts = dict(pairs)
        if len(pairs) > PARAMETERS_MAX:
            raise ConfigError(f"the query has more than {PARAMETERS_MAX} parameters")
        self.warnings: list[str] = []
        for name in sorted(self._texts.keys() - set(known)):
            if get_close_matches(name[:100].lower(), known):
                raise ConfigError(
                    f"no such parameter: {name!r}", hint=f"valid parameters: {', '.join(known)}"
                )
            self.warnings.append(f"there is no parameter {name[:100]!r}: it is ignored")
        self.repeated = [text for name, text in pairs if name == repeated]
        if any(text != self._texts[name] for name, text in pairs if name != repeated):
            raise ConfigError("a parameter is given twice")

    def times(self, node: StoreNode, now_ms: int) -> tuple[int, int]:
        """The requested time range for windows."""
        since = self._texts.get("since")
        until = self._texts.get("until")
        if (since is not None or until is not None) and not window_of(node):
            self.warnings.append(f"table {node.name} has no windows: since and until are ignored")
        return time_span(since, until, now_ms)

    def text(self, name: str) -> str | None:
        return self._texts.get(name)

    def key_bytes(self, name: str) -> bytes | None:
        """A key prefix or range bound, as bytes."""
        text = self._texts.get(name)
        return None if text is None else text.encode(errors="surrogateescape")

    def limit(self, default: int = LIMIT_DEFAULT) -> int:
        """The maximum number of rows in this answer; `next` tells if there are more."""
        text = self._texts.get("limit", str(default)).strip()
        if not re.fullmatch(r"-?[0-9]{1,30}", text):
            raise ConfigError(f"limit={text[:100]!r} is not a number of rows")
        return min(max(0, int(text)), LIMIT_MAX)

    def after(self) -> Cursor | None:
        """The cursor to resume from."""
        text = self._texts.get("after")
        return None if text is None or is_token(text) else Cursor.parse(text)

    def options(self) -> ReadOptions:
        """The options for querying other workers. A standby may lack the write in `after`."""
        stale_ok = self.flag("stale_ok") and not is_token(self._texts.get("after"))
        return ReadOptions(wait_s_of(self._texts.get("wait")), stale_ok)

    def flag(self, name: str) -> bool:
        """The value of a boolean parameter."""
        text = self._texts.get(name, "false")
        if text not in ("true", "false"):
            raise ConfigError(f"{name}={text} is neither true nor false")
        return bool(text == "true")


def wait_s_of(text: str | None) -> float:
    """The value of the parameter `wait`."""
    return WAIT_S if text is None else min(to_ms(text), WAIT_MAX_MS) / 1000


async def body_of(request: Request) -> bytes | None:
    """The request's body; None if it is too long."""
    body = b""
    async for chunk in request.stream():
        body += chunk
        if len(body) > BODY_BYTES_MAX:
            return None
    return body


def key_in_path(request: Request, node: StoreNode, slash_count: int) -> bytes:
    """The key that follows so many slashes."""
    raw_key = request.scope["raw_path"].decode("ascii").split("/", slash_count)[-1]
    return key_from_text(node.state_key_serde, unquote(raw_key, errors="surrogateescape"))


def asks_for_changes(request: Request) -> bool:
    """Whether the request is for a table's change feed, and not for the key `changes`."""
    return request.path_params["key"] == "changes" and (
        "text/event-stream" in request.headers.get("accept", "")
        or "snapshot" in request.query_params
    )
