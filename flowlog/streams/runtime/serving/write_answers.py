"""The HTTP side of a read that waits for a write. A request that waits takes no thread."""

from __future__ import annotations

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from flowlog.base.awaiting import result_of
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.queries.local import LocalTables
from flowlog.streams.queries.remote_waits import WaitAnswer, WaitRequest, WaitTimeoutError
from flowlog.streams.queries.write_tokens import is_token, write_of

from .http_requests import BODY_BYTES_MAX, TOO_LONG, body_of, key_in_path, wait_s_of
from .json_answers import error_answer, json_answer
from .served_worker import ServedWorker


async def wait_for_write(
    tables: LocalTables, request: Request, *, has_key: bool = False, has_cursors: bool = True
) -> Response | None:
    """Wait for the write in a query's `after=`, if it has one. Returns the response to a failure.

    `has_cursors`: the parameter may be a cursor instead.
    """
    after = request.query_params.get("after") if request.scope["query_string"] else None
    if after is None or (has_cursors and not is_token(after)):
        return None
    try:
        node = tables.placed(request.path_params["table"]).node
        keys = [key_in_path(request, node, 4)] if has_key else None
        wait_s = wait_s_of(request.query_params.get("wait"))
        await result_of(tables.await_write(write_of(after), node.name, keys, wait_s))
    except FlowlogError as error:
        return error_answer(error)
    return None


async def wait_for_client(worker: ServedWorker, tables: LocalTables, request: Request) -> Response:
    """Wait for the write of a Python client, which then reads the table itself."""
    if (body := await body_of(request)) is None:
        return Response(TOO_LONG.format(BODY_BYTES_MAX), 400)
    try:
        asked = msgspec.json.decode(body, type=WaitRequest)
    except (msgspec.DecodeError, RecursionError) as error:
        return Response(f"another version of flowlog? {error}", 400)
    if asked.app != worker.topology.app:
        return Response(f"this is a worker of {worker.topology.app}, not {asked.app}", 503)
    try:
        write = write_of(asked.token)
        table = request.path_params["table"]
        await result_of(tables.await_write(write, table, asked.keys, asked.wait_s))
    except WaitTimeoutError as error:
        return json_answer(WaitAnswer(error.waits_for))
    except ConfigError as error:
        return json_answer(WaitAnswer(refusal=str(error), hint=error.hint))
    except FlowlogError as error:
        return Response(str(error), 503)
    return json_answer(WaitAnswer())
