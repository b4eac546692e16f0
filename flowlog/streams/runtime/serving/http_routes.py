"""A worker's HTTP API: tables, topology, tasks, metrics and health.

    GET /v1/tables                  the tables, their indexes, and which partitions are here; `types=true` adds their types
    GET /v1/tables/{table}          the rows of a table, from all workers
    GET /v1/tables/{table}/{key}    a key's value, or its windows
    GET /v1/tables/{table}/changes  server-sent events, given `snapshot=` or `Accept: text/event-stream`
    POST /v1/lookups/{table}        the rows of several keys, in a table without windows
    GET /v1/aggregates/{table}/events/{key}  a key's events with their `metadata` and ids, after the version `after=`; also takes `limit=`
    GET /v1/aggregates/{table}/state/{key}   its state after `version=` events, or `at=` a time
    GET /v1/indexes/{table}/{index}             the rows that an index finds
    GET /v1/rankings/{table}/{ranking}          the rows of a ranking, each with its `place`
    GET /v1/rankings/{table}/{ranking}/changes  server-sent events with the whole ranking, at first and after changes
    GET /v1/topology                the app's steps, topics and stores
    GET /v1/tasks                   running and restoring tasks, with what each step has counted
    GET /v1/activity                records and time by step, tasks, commits and the last errors
    GET /metrics                    the same for Prometheus, and the app's own metrics
    GET /healthz, /readyz           200, or 503 with the reason
    POST /v1/batches/{table}        the rows that an SQL statement needs; not for other clients
    POST /v1/partitions             queries between workers, in msgpack; not for other clients
    POST /v1/waits                  the wait of `app.caught_up` for code of another version; not for other clients
    POST /v1/waits/{table}          the wait of a Python client's `after=`; not for other clients

Any worker answers for all. A row has its key, `value` and `timestamp`; a window also has `start`,
`end` and `closed`. A scan lists its rows in `entries`, a key of a windowed table in `windows`.

On an idle worker a query can take 50 ms more, once every two seconds: the worker confirms that it
still owns the task. `local=true` reads its stores without that check.

Row queries accept:

    since=, until=      windows that touch this time: -1h, 2026-01-05T12:00Z, or ms since 1970
    limit=, after=      page size, up to 10,000, and the `next` cursor of the previous response
    after=              or the `token` of a write: first wait until the table shows it. No standby answers then
    wait=               how long to wait for that write, and then for a partition that is moving: 5s
    stale_ok=true       allow a standby; `lag` is how many changes it may be missing

Table scans also accept:

    prefix=             keys with this prefix
    from_key=, to_key=  keys in between; `to_key` itself is left out
    local=true          only what this worker has

Indexes also accept:

    value=                  what a field must equal; once for each of the index's first fields
    from_value=, to_value=  a range for the next field; `to_value` itself is left out
    descending=true         the highest value first

Rankings accept a token in `after`, `wait`, `stale_ok` and:

    group=              the group; once for each field in the ranking's `per`
    at=                 a time in the window to rank; by default the latest window

A lookup accepts a token in `after`, `wait` and `stale_ok`. Its body is `{"keys": ["ada", "bob"]}`, with up to 1,000 keys, each written as a
row's `key` shows it. Its `entries` are in the same order: a row, null for a key without one, or an `error` for a key of the wrong type.

A table's `changes` sends a message with the row for each committed change; its `value` is null for a delete. With
`snapshot=true` the event `reset` and all rows come first. The event `ready` precedes the changes.
`Last-Event-ID` resumes on any worker; if changes may be missing since, the feed begins with a snapshot.
The event `failed` ends a feed, and says why.

An answer has `warnings` if a parameter was ignored or windows may be missing. If `since` reaches
past the retention, `complete_since` is the time from which none is.
All pages of a gathered view have one answer of its query, unless a page has `warnings` that say otherwise.

A running task has counts of what it has committed in this worker, in all and for each of its `steps`:
`records`, `late`, `set_aside`, `dropped` (no key or no value), `unmatched`, `skipped`,
`dead_letters` and `newer_rows` (joined with a row that is newer than the record). A step's `records` is null before its first.

400: invalid query, or the write in `after` cannot reach the table. 401: the token or the login is missing or wrong.
403: the caller lacks a right, or the request's host name is not allowed; see `--http-allow-host`.
404: no such table, index or key. 410: the whole time range is past the retention.
503 with Retry-After: no worker responded in time, the table has not shown the write in time, or the cluster cannot be asked about a login.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from starlette.applications import Starlette
from starlette.convertors import PathConvertor, register_url_convertor
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response

from flowlog.acls import Operation, Resource
from flowlog.client.access.people import NeededRight
from flowlog.client.errors import ClientError
from flowlog.streams.activity import report
from flowlog.streams.connection import live_catch_up
from flowlog.streams.queries import remote_waits
from flowlog.streams.queries.remote import PATH, RoutedTables
from flowlog.streams.runtime.connectors.endpoint import Endpoint
from flowlog.web.gate import GatedRoute, any_login, filtered, refusal_of

from .served_worker import ServedWorker
from .status_routes import StatusRoutes
from .table_routes import TableRoutes
from .write_answers import wait_for_client

if TYPE_CHECKING:
    from flowlog.streams.connection.events import ChangeEvents


class _KeyConvertor(PathConvertor):
    """A converter for URL routes that matches the rest of a path as a key."""

    regex = "(?s:.*)"  # A key may have newlines too.


register_url_convertor("flowlog_key", _KeyConvertor())


def build_asgi(
    worker: ServedWorker, tables: RoutedTables, events: ChangeEvents | None = None
) -> Starlette:
    """The worker's ASGI application."""
    routes = TableRoutes(worker, tables, events)
    status = StatusRoutes(worker)
    of_app = status.app_rule
    of_table = routes.table_rule
    of_events = routes.events_rule
    return Starlette(
        routes=[  # They are tried in this order, so the busiest comes first.
            GatedRoute(PATH, routes.serve_forwarded, filtered, ["POST"]),
            GatedRoute("/v1/tables", routes.list_tables, filtered),
            GatedRoute("/v1/tables/{table}", routes.scan, of_table),
            GatedRoute("/v1/tables/{table}/{key:flowlog_key}", routes.get, of_table),
            GatedRoute("/v1/aggregates/{table}/events/{key:flowlog_key}", routes.events, of_events),
            GatedRoute("/v1/aggregates/{table}/state/{key:flowlog_key}", routes.state, of_events),
            GatedRoute("/v1/indexes/{table}/{index}", routes.find, of_table),
            GatedRoute("/v1/rankings/{table}/{ranking}", routes.top, of_table),
            GatedRoute("/v1/rankings/{table}/{ranking}/changes", routes.follow_top, of_table),
            GatedRoute("/v1/topology", status.topology, of_app),
            GatedRoute("/v1/tasks", status.tasks, of_app),
            GatedRoute(report.PATH, status.activity, of_app),
            GatedRoute("/metrics", status.metrics, of_app),
            GatedRoute("/healthz", status.health, any_login),
            GatedRoute("/readyz", status.ready, any_login),
            GatedRoute("/v1/batches/{table}", routes.batches, of_table, ["POST"]),
            GatedRoute("/v1/lookups/{table}", routes.get_many, of_table, ["POST"]),
            GatedRoute(live_catch_up.PATH, routes.catch_up, of_app, ["POST"]),
            GatedRoute(
                remote_waits.PATH, partial(wait_for_client, worker, tables), of_table, ["POST"]
            ),
        ],
        exception_handlers={ClientError: _refuse_caller, ClientDisconnect: _answer_nobody},
    )


def source_route(endpoint: Endpoint) -> GatedRoute:
    """A webhook. If it has no secret of its own, a person needs Write on its topic."""
    needed = NeededRight(Operation.WRITE, Resource.TOPIC, endpoint.topic)
    return GatedRoute(endpoint.path, endpoint, lambda _: needed)


async def _refuse_caller(_request: Request, error: Exception) -> Response:
    assert isinstance(error, ClientError), error
    return refusal_of(error)


async def _answer_nobody(_request: Request, _error: Exception) -> Response:
    """The caller has given up before its request was read."""
    return Response(status_code=400)
