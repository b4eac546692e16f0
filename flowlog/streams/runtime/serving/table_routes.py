"""The routes that query a worker's tables; `http_routes` describes them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache, partial
from typing import TYPE_CHECKING, Any, Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from flowlog.client.access.people import NeededRight
from flowlog.client.errors import ClientError
from flowlog.errors import FlowlogError
from flowlog.streams.activity.rights import (
    events_right,
    readable_tables,
    secrets_right,
    table_right,
)
from flowlog.streams.connection.kafka import KafkaConnection
from flowlog.streams.connection.live_catch_up import CatchUpRequest, wait_for_client
from flowlog.streams.connection.ranking_feed import RankingFeed
from flowlog.streams.errors import NotHereError
from flowlog.streams.queries.index_queries import find_rows
from flowlog.streams.queries.local import WAIT_S, ReadOptions
from flowlog.streams.queries.query import PAGE_ROWS, Row, key_query, key_range_query, window_of
from flowlog.streams.queries.remote import RoutedTables, decode_forwarded
from flowlog.streams.queries.texts import key_field
from flowlog.streams.serdes.published import PartType
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.topology.topology import SubTopology
from flowlog.web.events import event_response
from flowlog.web.gate import caller_of

from .batch_answers import read_batches
from .history_answers import HistoryAnswers
from .http_requests import (
    BODY_BYTES_MAX,
    INDEX_PARAMETERS,
    KEY_PARAMETERS,
    LIMIT_MAX,
    LOOKUP_PARAMETERS,
    RANKING_PARAMETERS,
    TABLE_PARAMETERS,
    TOO_LONG,
    QueryParameters,
    asks_for_changes,
    body_of,
    key_in_path,
)
from .index_answers import index_query_of_texts, ranking_events, ranking_reader
from .json_answers import json_answer, refusing
from .lookup_answers import lookup_entries
from .query_threads import QueryThreads
from .row_answers import caveats, entries_answer, row_entry, row_fields, take_rows
from .served_worker import ServedWorker
from .write_answers import wait_for_write

if TYPE_CHECKING:
    from flowlog.streams.connection.events import ChangeEvents

CLIENT_THREADS: Final = 40
WORKERS: Final = 8
"""Limits on concurrent queries from users and workers. User queries may wait for other workers."""


class TableRoutes:
    """The handlers of the table routes."""

    def __init__(
        self, worker: ServedWorker, tables: RoutedTables, events: ChangeEvents | None
    ) -> None:
        self._events = events
        self._worker = worker
        self._tables = tables
        self._client_threads = QueryThreads(CLIENT_THREADS)
        self._waiting_threads = QueryThreads(CLIENT_THREADS)
        self._workers = QueryThreads(WORKERS)
        self._history_of = cache(partial(HistoryAnswers, worker, tables))

    def table_rule(self, given: Mapping[str, Any]) -> NeededRight:
        return table_right(self._worker.topology.app, given["table"])

    def events_rule(self, given: Mapping[str, Any]) -> NeededRight:
        return events_right(self._worker.topology.app, given["table"])

    async def list_tables(self, request: Request) -> Response:
        return await caller_of(request.scope).in_thread(lambda: self._list_tables(request))

    def _list_tables(self, request: Request) -> Response:
        topology = self._worker.topology
        names = (node.name for _, node in topology.tables() if node.name == node.public_name)
        shown = readable_tables(caller_of(request.scope).actor, topology.app, names)
        has_types = request.query_params.get("types") == "true"
        rows = [
            {
                "name": node.name,
                "kind": "window" if window_of(node) else "key-value",
                "key": node.state_key_serde.name,
                "value": node.result_serde.name,
                "partitions": self._partitions_here(sub_topology),
                "partition_count": self._worker.partition_count(sub_topology),
                "indexes": [index.listed() for index in node.indexes.values()],
                **(_types_of(node) | {"batches": True} if has_types else {}),
            }
            for sub_topology, node in topology.tables()
            if node.name in shown
        ]
        return json_answer({"tables": rows})

    async def scan(self, request: Request) -> Response:
        """Rows of all partitions."""
        return await self._read(request, self._scan)

    async def get(self, request: Request) -> Response:
        """A key's value, or its windows."""
        if asks_for_changes(request):
            return await self._read(request, self._changes)
        return await self._read(request, self._get, has_key=True)

    async def _read(
        self,
        request: Request,
        handle: Callable[[Request], Response],
        *,
        has_key: bool = False,
        has_cursors: bool = True,
    ) -> Response:
        """Answer a query for rows, once the table shows the write in `after=`."""
        refusal = await wait_for_write(
            self._tables, request, has_key=has_key, has_cursors=has_cursors
        )
        return refusal or await self._client_threads.run(lambda: refusing(handle, request))

    async def get_many(self, request: Request) -> Response:
        """The rows of several keys."""
        refusal = await wait_for_write(self._tables, request, has_cursors=False)
        return refusal or await self._answer_with_body(request, self._get_many)

    def _get_many(self, body: bytes, request: Request) -> Response:
        node = self._table(request)
        parameters = QueryParameters(request, LOOKUP_PARAMETERS)
        entries = lookup_entries(self._tables, node, body, parameters.options())
        answer: dict[str, Any] = {"table": node.name, "entries": entries}
        if parameters.warnings:
            answer["warnings"] = parameters.warnings
        return json_answer(answer)

    async def events(self, request: Request) -> Response:
        """A key's events."""
        return await self._answer_history(request, self._events_page)

    async def state(self, request: Request) -> Response:
        """An earlier state of a key."""
        return await self._answer_history(request, self._earlier_state)

    async def _answer_history(
        self, request: Request, handle: Callable[[Request], Response]
    ) -> Response:
        """Answer a query for an aggregate's history.

        The worker decrypts for the caller, who therefore needs the right to the secrets too.
        """
        found = self._worker.topology.store(request.path_params["table"])
        if found and found.node.events and (secrets := found.node.events.secrets_topic):
            caller = caller_of(request.scope)
            await caller.in_thread(lambda: caller.require(secrets_right(secrets)))
        return await self._client_threads.run(lambda: refusing(handle, request))

    def _events_page(self, request: Request) -> Response:
        node = self._table(request)
        parameters = QueryParameters(request, ["after", "limit"])
        key = key_in_path(request, node, 5)
        answer = self._history_of(node).events(key, parameters.text("after"), parameters.limit())
        return json_answer(
            answer | ({"warnings": parameters.warnings} if parameters.warnings else {})
        )

    def _earlier_state(self, request: Request) -> Response:
        node = self._table(request)
        parameters = QueryParameters(request, ["version", "at"])
        key = key_in_path(request, node, 5)
        answer = self._history_of(node).state(
            key, parameters.text("version"), parameters.text("at")
        )
        return json_answer(
            answer | ({"warnings": parameters.warnings} if parameters.warnings else {})
        )

    def _changes(self, request: Request) -> Response:
        assert self._events is not None
        node = self._table(request)
        snapshot = QueryParameters(request, ["snapshot"]).flag("snapshot")
        last_id = request.headers.get("last-event-id", "")
        try:
            events = self._events.open(node, snapshot=snapshot, last_id=last_id)
        except ClientError as error:
            raise NotHereError(str(error)) from error
        return event_response(events)

    def _scan(self, request: Request) -> Response:
        node = self._table(request)
        parameters = QueryParameters(request, TABLE_PARAMETERS)
        since_ms, until_ms = parameters.times(node, self._worker.now_ms())
        query = key_range_query(
            node,
            parameters.key_bytes("prefix"),
            parameters.key_bytes("from_key"),
            parameters.key_bytes("to_key"),
        )
        limit = parameters.limit()
        count = self._worker.partition_count(self._tables.placed(node.name).sub_topology)
        query = msgspec.structs.replace(
            query,
            since_ms=since_ms,
            until_ms=until_ms,
            limit=min(PAGE_ROWS, max(10, 2 * limit // count)),
            wanted_rows=limit + 1,
            gives_cursor=self._tables.shows_answers(node.name),
        )
        if parameters.flag("local"):
            scan = self._tables.scan_here(query, after=parameters.after())
        else:
            scan = self._tables.scan(query, parameters.options(), after=parameters.after())
        answer = entries_answer(node, scan, parameters)
        if parameters.flag("local"):
            answer |= {"partitions": sorted(scan.pages), "partition_count": count}
        return json_answer(answer)

    async def find(self, request: Request) -> Response:
        """Rows by an index."""
        return await self._read(request, self._find)

    async def top(self, request: Request) -> Response:
        """A ranking."""
        return await self._read(request, self._top, has_cursors=False)

    async def follow_top(self, request: Request) -> Response:
        """A ranking's changes."""
        follow = partial(self._top, follows=True)
        return await self._read(request, follow, has_cursors=False)

    def _find(self, request: Request) -> Response:
        node = self._table(request)
        parameters = QueryParameters(request, INDEX_PARAMETERS, "value")
        since_ms, until_ms = parameters.times(node, self._worker.now_ms())
        bounds = parameters.text("from_value"), parameters.text("to_value")
        query = msgspec.structs.replace(
            index_query_of_texts(node, request.path_params["index"], parameters.repeated, *bounds),
            is_descending=parameters.flag("descending"),
            since_ms=since_ms,
            until_ms=until_ms,
            limit=min(PAGE_ROWS, parameters.limit() + 1),
            wanted_rows=parameters.limit() + 1,
            gives_cursor=self._tables.shows_answers(node.name),
        )
        scan = find_rows(self._tables, query, parameters.options(), parameters.after())
        return json_answer(entries_answer(node, scan, parameters))

    def _top(self, request: Request, *, follows: bool = False) -> Response:
        node = self._table(request)
        parameters = QueryParameters(request, RANKING_PARAMETERS, "group")
        name = request.path_params["ranking"]
        read = ranking_reader(self._tables, node, name, parameters.repeated, parameters.text("at"))

        def answer(rows: list[Row]) -> dict[str, Any]:
            entries = [
                {"place": place, **row_entry(node, row)} for place, row in enumerate(rows, 1)
            ]
            warnings = {"warnings": parameters.warnings} if parameters.warnings else {}
            return {"table": node.name, "entries": entries, **warnings}

        rows = read(parameters.options())  # A feed is refused for the same reasons.
        if not follows:
            return json_answer(answer(rows))
        assert self._events is not None
        feed = RankingFeed(partial(read, ReadOptions(0, parameters.options().stale_ok)), answer)
        self._events.add(feed)
        return event_response(ranking_events(feed))

    def _get(self, request: Request) -> Response:
        node = self._table(request)
        parameters = QueryParameters(request, KEY_PARAMETERS)
        key = key_in_path(request, node, 4)
        since_ms, until_ms = parameters.times(node, self._worker.now_ms())
        query = key_query(node.name, key, since_ms=since_ms, until_ms=until_ms)
        scan = self._tables.find(query, parameters.options(), after=parameters.after())
        rows, after = take_rows(scan, max(1, parameters.limit(default=LIMIT_MAX)))
        name = key_field(node.state_key_serde, key)
        if not rows and not window_of(node):
            return json_answer({"error": f"table {node.name} has no such key", **name}, 404)
        [(partition, page)] = scan.pages.items()
        where: dict[str, Any] = {"partition": partition, "position": page.position}
        where |= {"role": "active"} if page.lag is None else {"role": "standby", "lag": page.lag}
        where |= caveats(node, scan, parameters)
        if not window_of(node):
            _, row = rows[0]
            return json_answer({**name, **row_fields(node, row), **where})
        windows = [row_fields(node, row) for _, row in rows]
        return json_answer({**name, "windows": windows, "next": after, **where})

    def _table(self, request: Request) -> StoreNode:
        """The requested table.

        Workers use a separate route, so the steps of a version being built can query its tables.
        """
        if reason := self._worker.query_refusal_reason():
            raise NotHereError(reason)
        self._wait_for_recompute(WAIT_S)
        return self._tables.placed(request.path_params["table"]).node

    def _wait_for_recompute(self, wait_s: float) -> None:
        if not self._worker.has_all_rows.wait(wait_s):
            raise NotHereError("the tables are being recomputed")

    async def batches(self, request: Request) -> Response:
        """Rows for SQL."""
        return await self._answer_with_body(request, self._batches)

    async def _answer_with_body(
        self, request: Request, handle: Callable[[bytes, Request], Response]
    ) -> Response:
        if (body := await body_of(request)) is None:
            return json_answer({"error": TOO_LONG.format(BODY_BYTES_MAX)}, 400)
        return await self._client_threads.run(lambda: refusing(partial(handle, body), request))

    def _batches(self, body: bytes, request: Request) -> Response:
        node = self._table(request)
        count = self._worker.partition_count(self._tables.placed(node.name).sub_topology)
        return json_answer(
            read_batches(self._tables, node.name, count, body, partial(row_entry, node))
        )

    async def serve_forwarded(self, request: Request) -> Response:
        """Serve a forwarded query in its own pool: user queries may all be waiting on it."""
        if (body := await body_of(request)) is None:
            return Response(TOO_LONG.format(BODY_BYTES_MAX), 400)
        try:
            forwarded = decode_forwarded(body)
        except msgspec.DecodeError as error:
            return Response(
                f"the request cannot be read; upgrade flowlog in its sender: {error}", 400
            )
        except RecursionError:
            return Response("the request is nested too deeply", 400)
        await caller_of(request.scope).admit(self.table_rule, {"table": forwarded.query.table})

        def answer() -> Response:
            try:
                self._wait_for_recompute(0)  # The sender asks again.
                page = self._tables.answer(forwarded)
            except FlowlogError as error:
                return Response(str(error), 503)
            return Response(msgspec.msgpack.encode(page), media_type="application/msgpack")

        return await self._workers.run(answer)

    async def catch_up(self, request: Request) -> Response:
        """Wait as `app.caught_up` does, for a client whose code has another version."""
        if (body := await body_of(request)) is None:
            return Response(TOO_LONG.format(BODY_BYTES_MAX), 400)
        try:
            asked = msgspec.json.decode(body, type=CatchUpRequest)
        except (msgspec.DecodeError, RecursionError) as error:
            return Response(
                f"the request cannot be read; upgrade flowlog in its sender: {error}", 400
            )

        def answer() -> Response:
            assert self._events is not None
            try:
                connection = self._events.shared_connection()
                assert isinstance(connection, KafkaConnection), connection
                return json_answer(wait_for_client(connection, self._tables, asked))
            except FlowlogError as error:
                return Response(str(error), 503)

        return await self._waiting_threads.run(answer)

    def _partitions_here(self, sub_topology: SubTopology) -> list[int]:
        running = list(self._worker.running().values())
        return sorted(task.partition for task in running if task.sub_topology is sub_topology)


def _types_of(node: StoreNode) -> dict[str, Any]:
    serdes = {"key_type": node.state_key_serde, "value_type": node.result_serde}
    return {name: PartType.of(serde).to_json() for name, serde in serdes.items()}
