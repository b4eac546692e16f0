"""SQL and dataframes: asks one worker for the rows of a table. That worker asks the others."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import merge
from operator import itemgetter
from typing import Any, Final
from urllib.parse import quote
from uuid import uuid4

import msgspec

from flowlog.client.cluster import Cluster
from flowlog.errors import FlowlogError
from flowlog.streams.queries.row_filter import BatchRequest, FilteredRead, RowFilter
from flowlog.web.client import open_request

from .json_values import from_json
from .layout import Fields
from .source import Watch

PAGE_ROWS: Final = 10_000
_PAGE_REQUESTS: Final = 32
_FILTER_BYTES_MAX: Final = 4 << 20
"""Workers refuse much longer requests."""
_ANSWER_BYTES_MAX: Final = 256 << 20
_WAIT_S: Final = 5


class SnapshotLostError(FlowlogError):
    """The error raised when a worker has lost the snapshot from which a partition was being read.

    The read can start again.
    """


class TableRequests:
    """A client that asks one worker for the rows of one table.

    Its methods raise `FlowlogError`: CANNOT_CONNECT, or the worker's error.
    """

    def __init__(self, cluster: Cluster, address: str, table: str, watch: Watch) -> None:
        self.table = table
        self._cluster = cluster
        self._address = address
        self._watch = watch
        self._request_count = 0
        self.expired: Fields = {"start": -1, "end": 0}
        """Of the latest window that may be past its retention, in any answer so far."""
        tables = self._ask("/v1/tables?types=true")["tables"]
        self.listed: Fields = next((entry for entry in tables if entry["name"] == table), {})
        """The table's entry in the worker's list."""

    def pages(self, filters: list[RowFilter]) -> Iterator[list[Fields]]:
        """At least the entries that pass a filter, in the order of a scan."""
        if len(msgspec.msgpack.encode(filters)) > _FILTER_BYTES_MAX:
            filters = [RowFilter()]
        read = FilteredRead(uuid4().hex, filters)
        firsts = self._batches(BatchRequest(read))
        page: list[Fields] = []
        request_count = self._request_count
        for _, entry in merge(
            *(self._partition(read, first) for first in firsts), key=itemgetter(0)
        ):
            page.append(entry)
            # Each answer has a bounded size, however large the rows are.
            if len(page) == PAGE_ROWS or self._request_count > request_count + _PAGE_REQUESTS:
                yield page
                page = []
                request_count = self._request_count
        yield page

    def _partition(self, read: FilteredRead, batch: Fields) -> Iterator[tuple[str, Fields]]:
        partition = batch["partition"]
        snapshot = batch["snapshot"]
        while batch["snapshot"] == snapshot:
            yield from zip(batch["order"], batch["entries"], strict=True)
            if batch["next"] is None:
                return
            [batch] = self._batches(BatchRequest(read, partition, bytes.fromhex(batch["next"])))
        raise SnapshotLostError(
            f"the read of partition {partition} of {self.table} was interrupted",
            code="NOT_READY",
            hint="its task has moved, or its worker is overloaded; run the statement again",
        )

    def _batches(self, request: BatchRequest) -> list[Fields]:
        path = f"/v1/batches/{quote(self.table, safe='')}"
        answer = self._ask(path, msgspec.msgpack.encode(request))
        self.expired = max(self.expired, answer.get("expired", self.expired), key=itemgetter("end"))
        batches: list[Fields] = answer["batches"]
        return batches

    def _ask(self, path: str, body: bytes | None = None) -> Any:
        self._watch.check()
        self._request_count += 1
        access = self._cluster.settings.http
        timeout_s = self._cluster.timeout_s + _WAIT_S
        address = self._address
        method = "GET" if body is None else "POST"
        try:
            with open_request(access, address, method, path, body, timeout_s=timeout_s) as response:
                status = response.status
                answer = from_json(response.read(_ANSWER_BYTES_MAX))
            if status == 200:
                return answer
            problem = answer["error"]
            hint = str(answer.get("hint", ""))
        except (OSError, ValueError, KeyError, TypeError) as error:
            message = f"the worker at {address} does not respond: {error}"
            raise FlowlogError(message, code="CANNOT_CONNECT") from None
        message = f"the worker at {address} answers: {problem}"
        if status == 503:
            raise FlowlogError(message, code="NOT_READY")
        raise FlowlogError(message, code="NOT_FOUND" if status == 404 else "BAD_ANSWER", hint=hint)
