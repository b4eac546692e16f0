"""An app's table, read once from its workers into a temporary file."""

from __future__ import annotations

import os
import tempfile
from base64 import b64decode
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from typing import Any, Final
from urllib.parse import quote, urlencode

import pyarrow as pa

from flowlog.client.cluster import Cluster
from flowlog.errors import FlowlogError
from flowlog.streams.activity.reading import read_apps
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.web.client import open_request

from .formats import from_json
from .layout import Fields, Layout, fields_of
from .source import EVERYTHING, TIME, Batches, Mixed, Selection, Source, Watch

PAGE_ROWS: Final = 10_000
_PAGE_BYTES_MAX: Final = 256 << 20
_WAIT_S: Final = 5
_OWN: Final = {"_timestamp": "timestamp", "_partition": "partition"}
_OF_WINDOWS: Final = {"_window_start": "start", "_window_end": "end", "_closed": "closed"}
"""The field of a worker's entry for each column."""
_TYPES: Final = {"_partition": pa.int32(), "_closed": pa.bool_()}


def find_tables(cluster: Cluster) -> tuple[dict[tuple[str, str], str], dict[str, str]]:
    """The address of a worker, by app and table; and by app, why none of its workers answers."""
    apps = read_apps(admin_of(cluster))
    addresses = {
        (app.app, table.name): worker.address
        for app in apps
        for worker in app.workers
        if worker.report
        for table in worker.report.graph.tables
    }
    silent = [app for app in apps if app.workers and not any(one.report for one in app.workers)]
    return addresses, {app.app: app.workers[0].problem for app in silent}


def open_table(
    cluster: Cluster, address: str, table: str, stack: ExitStack, watch: Watch
) -> TableSource:
    """Read a table through the worker at `address`. `stack` deletes the copy.

    Each row is as of a commit, but the rows of a table that changes meanwhile are not of one commit.

    Raises:
        FlowlogError: CANNOT_CONNECT, or the worker's error.
    """

    def ask(path: str) -> bytes:
        watch.check()
        return _ask(cluster, address, path)

    return TableSource(table, ask, stack, watch)


def _ask(cluster: Cluster, address: str, path: str) -> bytes:
    access, timeout_s = cluster.settings.http, cluster.timeout_s + _WAIT_S
    try:
        with open_request(access, address, "GET", path, timeout_s=timeout_s) as response:
            status, body = response.status, response.read(_PAGE_BYTES_MAX)
        if status == 200:
            return body
        problem = from_json(body)["error"]
    except (OSError, ValueError, KeyError, TypeError) as error:
        message = f"the worker at {address} does not respond: {error}"
        raise FlowlogError(message, code="CANNOT_CONNECT") from None
    message = f"the worker at {address} answers: {problem}"
    if status == 503:
        raise FlowlogError(message, code="NOT_READY")
    raise FlowlogError(message, code="NOT_FOUND" if status == 404 else "BAD_ANSWER")


class TableSource(Source):
    """A row for each key, or for each window of a key. Its columns fit all rows."""

    def __init__(
        self, table: str, ask: Callable[[str], bytes], stack: ExitStack, watch: Watch
    ) -> None:
        """`ask` gives the body of a worker's response to a path."""
        self.name = table
        self._watch = watch
        kinds = {one["name"]: one["kind"] for one in from_json(ask("/v1/tables"))["tables"]}
        self._own = _OWN | (_OF_WINDOWS if kinds.get(table) == "window" else {})
        self._layout = Layout(table, ["_key", *self._own])
        self._key_type = pa.string()
        self._file = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115  # the stack closes it
        self._pages: list[tuple[int, int]] = []
        for body, entries in self._read(ask):
            self._layout.learn(map(_fields, entries))
            if any("key_base64" in one for one in entries):
                self._key_type = pa.binary()
            if any("value_base64" in one for one in entries):
                watch.warnings[f"bytes {table}"] = (
                    f"values of {table} that are not text, or do not decode, are in value_bytes"
                )
            self._pages.append((self._file.tell(), len(body)))
            self._file.write(body)
            watch.read_count += len(entries)
            watch.total_count += len(entries)
        self._file.flush()
        self._layout.settle()

    def _read(self, ask: Callable[[str], bytes]) -> Iterator[tuple[bytes, list[Fields]]]:
        query = {"limit": str(PAGE_ROWS), "wait": f"{_WAIT_S}s"}
        while True:
            body = ask(f"/v1/tables/{quote(self.name, safe='')}?{urlencode(query)}")
            page = from_json(body)
            self._watch.warnings |= {text: text for text in page.get("warnings", ())}
            yield body, page["entries"]
            if not page["next"]:
                return
            query["after"] = page["next"]

    @property
    def schema(self) -> Any:
        own = [(name, _TYPES.get(name, TIME)) for name in self._own]
        values = [one.field for one in self._layout.columns.values()]
        return pa.schema([*values, ("_key", self._key_type), *own])

    def mixed(self) -> list[Mixed]:
        return self._layout.mixed()

    def scan(
        self,
        columns: Sequence[str] | None = None,
        selection: Selection = EVERYTHING,
        *,
        finds_new_fields: bool = True,
    ) -> Batches:
        assert selection == EVERYTHING, "a table has no offsets"
        whole = self.schema
        schema = whole if columns is None else pa.schema(map(whole.field, columns))
        for position, size_bytes in self._pages:
            self._watch.check()
            entries = from_json(os.pread(self._file.fileno(), size_bytes, position))["entries"]
            rows = list(map(_fields, entries))
            yield pa.record_batch(
                [self._array(one, entries, rows) for one in schema], schema=schema
            )

    def _array(self, field: Any, entries: Sequence[Fields], rows: Sequence[Fields]) -> Any:
        if field.name == "_key":
            keys = [one["key"] if "key" in one else b64decode(one["key_base64"]) for one in entries]
            return pa.array(keys, field.type)
        if field.name not in self._own:
            return self._layout.array(self._layout.columns[field.name], rows)
        values = [one[self._own[field.name]] for one in entries]
        if field.type == TIME:
            return pa.array(values, pa.timestamp("ms", "UTC")).cast(TIME)
        return pa.array(values, field.type)


def _fields(entry: Fields) -> Fields:
    """A value that is not text, or that the worker cannot decode, is in a column of its own."""
    if "value_base64" in entry:
        return {"value_bytes": b64decode(entry["value_base64"])}
    return fields_of(entry["value"])
