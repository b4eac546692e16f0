"""`flowlog state`: look into an app's tables, through the HTTP API of its worker or of a data folder."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final
from urllib.parse import quote, urlencode

import click

from flowlog.base.text_values import parse_duration, parse_time
from flowlog.cli.common import options
from flowlog.cli.common.commands import Group
from flowlog.cli.common.output import Column, emit
from flowlog.cli.common.text import local_time, to_json
from flowlog.errors import FlowlogError
from flowlog.web.client import open_request, with_scheme

_RESPONSE_LIMIT_BYTES = 256 * 1024 * 1024
DEFAULT_WORKER: Final = "127.0.0.1:6066"
PAGE_ROWS: Final = 1000
FOLLOW_INTERVAL_S: Final = 0.5
RESPONSE_MARGIN_S: Final = 5.0
HISTORY_WAIT: Final = "2m"
"""How long to wait for an aggregate's history.

A worker whose index is not built yet reads a whole partition.
"""
PAGES_DIFFER: Final = (
    "the result has several pages, so a row whose indexed value changes meanwhile may come twice"
    " or not at all; flowlog sql reads each partition at one commit"
)
COLUMNS: Final = (
    *("place", "key", "key_base64", "start", "end", "version", "id", "value", "value_base64"),
    *("timestamp", "closed", "partition"),
)
_EVENT_COLUMNS: Final = ("metadata", "event_id", "causation_id", "correlation_id")
_TIME_COLUMNS: Final = ("start", "end", "timestamp")
_WITH_COLUMNS: Final = ("table", "wide", "csv")

Parse = Callable[[bytes], Any]

http_option = click.option(
    "--http",
    default="",
    envvar="FLOWLOG_HTTP",
    metavar="HOST:PORT",
    help=f"A worker of the app (default {DEFAULT_WORKER}, else one that the cluster names).",
)


class _FoundAddress(str):
    """An address that a worker has advertised, and the user has not named."""

    __slots__ = ()


@click.group("state", cls=Group)
def command() -> None:
    """Query an app's tables."""


@command.command("stores")
@http_option
def stores_command(http: str) -> None:
    """List the tables, with their indexes and rankings."""
    chosen = options.current()
    _, answer = _first_answer(http, None, "/v1/tables", None, chosen.timeout_s or 10)
    rows = table_rows(answer)
    for row in rows:
        for index in row.pop("indexes", ()):
            row.setdefault("rankings" if index["top"] else "indexes", []).append(index["name"])
    names = list(dict.fromkeys(name for row in rows for name in row))
    columns = [Column(name, _kind([row.get(name) for row in rows])) for name in names]
    emit(
        chosen,
        columns or [Column("name")],
        [{name: row.get(name) for name in names} for row in rows],
    )


def read_options(command: Callable[..., None]) -> Callable[..., None]:
    """The options that all queries share."""
    for option in (
        click.option(
            "--wait",
            default="5s",
            show_default=True,
            help="How long to wait for a table during a rebalance.",
        ),
        click.option(
            "--stale-ok", is_flag=True, help="Read from a standby if the owner is unavailable."
        ),
    ):
        command = option(command)
    return command


def query_options(command: Callable[..., None]) -> Callable[..., None]:
    """The `read_options`, and a range of time."""
    for option in (
        read_options,
        click.option("--until", metavar="TIME", help="Windows that start before this time."),
        click.option(
            "--since", metavar="TIME", help="Windows that end after -1h, or another time."
        ),
    ):
        command = option(command)
    return command


@command.command("get")
@click.argument("table")
@click.argument("key")
@click.option("--version", metavar="N", help="An aggregate's state after so many events.")
@click.option("--at", metavar="TIME", help="An aggregate's state at -1h, or another time.")
@query_options
@http_option
def get_command(
    table: str, key: str, http: str, stale_ok: bool, wait: str, **rows: str | None
) -> None:
    """Print what TABLE holds for KEY, as JSON, or in columns with -o table or -o csv."""
    chosen = options.current()
    path = f"/v1/tables/{quote(table, safe='')}/{quote(key, safe='')}"
    query = _query(rows, stale_ok, wait)
    if query.keys() & {"version", "at"}:
        path = _aggregate_path(table, "state", key)
        del query["wait"]
    answer, *more = _pages(http, table, path, query)
    for page in more:
        answer |= {**page, "windows": answer["windows"] + page["windows"]}
    if chosen.output in _WITH_COLUMNS:
        _emit_columns([{**answer, **window} for window in answer.get("windows", [{}])])
    else:
        print(to_json(answer, indented=chosen.output == "json"))


@command.command("scan")
@click.argument("table")
@click.option("--prefix", help="Only keys that begin with this.")
@click.option("--from-key", metavar="KEY", help="Only this key and those after it.")
@click.option("--to-key", metavar="KEY", help="Only keys before this one.")
@query_options
@click.option(
    "--limit", type=click.IntRange(min=1), default=100, show_default=True, help="Maximum entries."
)
@click.option("--all", "wants_all", is_flag=True, help="Print all entries, ignoring --limit.")
@click.option("--after", metavar="PLACE", help="Continue an earlier scan from this cursor.")
@http_option
def scan_command(
    table: str,
    limit: int,
    wants_all: bool,
    http: str,
    stale_ok: bool,
    wait: str,
    **rows: str | None,
) -> None:
    """Print the entries of TABLE from all workers, one JSON object a line.

    With -o table or -o csv they are in columns; CSV has one for each field of the values.
    A table shows times as local dates, and -o wide adds their milliseconds.
    """
    path = f"/v1/tables/{quote(table, safe='')}"
    _print_entries(http, table, path, _query(rows, stale_ok, wait), limit, wants_all)


@command.command("find")
@click.argument("table")
@click.argument("index")
@click.argument("values", nargs=-1)
@click.option("--from-value", metavar="VALUE", help="The next field is at least this.")
@click.option("--to-value", metavar="VALUE", help="The next field is less than this.")
@click.option("--descending", is_flag=True, help="Begin with the highest value.")
@query_options
@click.option(
    "--limit", type=click.IntRange(min=1), default=100, show_default=True, help="Maximum entries."
)
@click.option("--all", "wants_all", is_flag=True, help="Print all entries, ignoring --limit.")
@click.option("--after", metavar="PLACE", help="Continue an earlier search from this cursor.")
@http_option
def find_command(
    table: str,
    index: str,
    values: tuple[str, ...],
    descending: bool,
    limit: int,
    wants_all: bool,
    http: str,
    stale_ok: bool,
    wait: str,
    **rows: str | None,
) -> None:
    """Print the entries of TABLE whose first fields in INDEX equal the VALUES, as scan does."""
    path = f"/v1/indexes/{quote(table, safe='')}/{quote(index, safe='')}"
    query = _query(rows, stale_ok, wait) | {"value": values, "descending": to_json(descending)}
    _print_entries(http, table, path, query, limit, wants_all)


@command.command("top")
@click.argument("table")
@click.argument("ranking")
@click.argument("group", nargs=-1)
@click.option("--at", metavar="TIME", help="Rank the window at -1h, or another time.")
@click.option("--follow", is_flag=True, help="Print the ranking again whenever it has changed.")
@read_options
@http_option
def top_command(
    table: str,
    ranking: str,
    group: tuple[str, ...],
    at: str | None,
    follow: bool,
    http: str,
    stale_ok: bool,
    wait: str,
) -> None:
    """Print a RANKING of TABLE, as scan does. GROUP has a value for each field in its per=."""
    chosen = options.current()
    last = None
    named = http
    problem = ""
    path = f"/v1/rankings/{quote(table, safe='')}/{quote(ranking, safe='')}"
    query = _query({"at": at}, stale_ok, wait) | {"group": group}
    timeout_s = chosen.timeout_s or parse_duration(wait) / 1000 + RESPONSE_MARGIN_S
    follow = follow and not chosen.has_stopped_folder()
    while True:
        try:
            http, answer = _first_answer(http, table, path, query, timeout_s)
        except FlowlogError as error:
            has_left = last is not None and error.code in ("CANNOT_CONNECT", "TIMED_OUT")
            if not follow or not (has_left or error.code == "NOT_READY"):
                raise
            if str(error) != problem:
                chosen.note(f"warning: {error}; trying again")
            http = named
            problem = str(error)
        else:
            problem = ""
            if answer["entries"] != last:
                _emit_entries(last := answer["entries"])
                sys.stdout.flush()
                if not last:
                    chosen.note("the ranking is empty")
        if not follow:
            return
        time.sleep(FOLLOW_INTERVAL_S)


@command.command("history")
@click.argument("aggregate")
@click.argument("key")
@click.option(
    "--limit", type=click.IntRange(min=1), default=100, show_default=True, help="Maximum events."
)
@click.option("--all", "wants_all", is_flag=True, help="Print all events, ignoring --limit.")
@click.option(
    "--after",
    type=click.IntRange(min=0),
    default=0,
    metavar="VERSION",
    help="Only events after this version.",
)
@http_option
def history_command(
    aggregate: str, key: str, limit: int, wants_all: bool, after: int, http: str
) -> None:
    """Print the events of KEY in AGGREGATE, oldest first, one JSON object a line."""
    path = _aggregate_path(aggregate, "events", key)
    _print_entries(http, aggregate, path, {"after": str(after)}, limit, wants_all)


def _aggregate_path(aggregate: str, part: str, key: str) -> str:
    if (chosen := options.current()).has_stopped_folder():
        raise FlowlogError(
            "only the app's code can read an aggregate's events and earlier states",
            code="NOT_READY",
            hint="start the app on the folder, and ask again meanwhile",
            try_command=chosen.completed("flowlog dev APP"),
        )
    return f"/v1/aggregates/{quote(aggregate, safe='')}/{part}/{quote(key, safe='')}"


def _print_entries(
    http: str, table: str, path: str, query: dict[str, Any], limit: int, wants_all: bool
) -> None:
    chosen = options.current()
    entries: list[Any] = []
    left = limit
    query["limit"] = str(PAGE_ROWS if wants_all else min(left, PAGE_ROWS))
    for answer in _pages(http, table, path, query):
        left -= len(answer["entries"])
        if chosen.output in ("json", *_WITH_COLUMNS):
            entries += answer["entries"]
        else:
            _emit_entries(answer["entries"])
        if answer["next"] and not wants_all:
            if left <= 0:
                chosen.note(f"there is more: --after {answer['next']}, or --all")
                break
            query["limit"] = str(min(left, PAGE_ROWS))
    _emit_entries(entries)


def _emit_entries(entries: list[Any]) -> None:
    output = options.current().output
    if output == "json":
        print(to_json(entries, indented=True))
    elif output in _WITH_COLUMNS:
        _emit_columns(entries)
    else:
        for entry in entries:
            sys.stdout.write(to_json(entry) + "\n")


def whole_table(http: str, table: str, parse: Parse) -> tuple[dict[str, Any], Iterator[list[Any]]]:
    """A table's entry in a worker's list, and its entries from all workers, a page at a time."""
    http, answer = _first_answer(
        http,
        table,
        "/v1/tables",
        {"types": "true"},
        options.current().timeout_s or RESPONSE_MARGIN_S + 5,
    )
    listed = {entry["name"]: entry for entry in answer.get("tables", ())}
    query = {"wait": "5s", "limit": str(PAGE_ROWS)}
    pages = _pages(http, table, f"/v1/tables/{quote(table, safe='')}", query, parse)
    return listed.get(table, {}), (page["entries"] for page in pages)


def _pages(
    http: str, table: str, path: str, query: dict[str, Any], parse: Parse = json.loads
) -> Iterator[dict[str, Any]]:
    """Each page of an answer; what it may lack is noted once. `query` may change between pages."""
    chosen = options.current()
    # Wait longer than the worker does, so that its more specific error arrives.
    wait = query.get("wait", HISTORY_WAIT)
    timeout_s = chosen.timeout_s or parse_duration(wait) / 1000 + RESPONSE_MARGIN_S
    noted: set[str] = set()
    http, answer = _first_answer(http, table, path, query, timeout_s, parse)
    while True:
        for text in _warnings(answer):
            if text not in noted:
                noted.add(text)
                chosen.note(f"warning: {text}")
        yield answer
        if not answer.get("next"):
            return
        has_snapshot = str(answer["next"]).count(".") == 2  # As the cursor of a gathered view has.
        if path.startswith("/v1/indexes/") and not has_snapshot and PAGES_DIFFER not in noted:
            noted.add(PAGES_DIFFER)
            chosen.note(f"warning: {PAGES_DIFFER}")
        query["after"] = answer["next"]
        answer = query_worker(http, path, query, timeout_s=timeout_s, parse=parse)


def _first_answer(
    http: str,
    table: str | None,
    path: str,
    query: Mapping[str, Any] | None,
    timeout_s: float,
    parse: Parse = json.loads,
) -> tuple[str, Any]:
    """The worker to go on with, and its answer.

    If no worker is named, and none listens at the default address, the cluster is asked for one.
    So it is if the one there wants a password: only the cluster can say that it is a worker.
    """
    chosen = options.current()
    if chosen.data_dir:
        from .finding_workers import worker_of_folder

        http = worker_of_folder(chosen, table)
    try:
        return http, query_worker(http, path, query, timeout_s=timeout_s, parse=parse)
    except FlowlogError as error:
        access = chosen.http()
        wants_password = error.code == "AUTH_FAILED" and access.cluster_login == "sasl"
        if http or access.worker or not (error.code == "CANNOT_CONNECT" or wants_password):
            raise
        from .finding_workers import find_worker

        http = _FoundAddress(find_worker(chosen, table, error, DEFAULT_WORKER))
    return http, query_worker(http, path, query, timeout_s=timeout_s, parse=parse)


def _warnings(answer: Mapping[str, Any]) -> Iterator[str]:
    yield from answer.get("warnings", ())
    for copy in [answer, *answer.get("copies", ())]:
        if copy.get("lag") and "partition" in copy:
            yield f"partition {copy['partition']} was read from a standby that is behind"


def _emit_columns(entries: Sequence[Mapping[str, Any]]) -> None:
    """Print entries as a table or as CSV.

    In CSV, a value's fields have a column each. In a table, they are one cell of JSON.
    """
    output = options.current().output
    names = [name for name in COLUMNS if any(name in entry for entry in entries)]
    rows: list[dict[str, Any]] = [{name: entry.get(name) for name in names} for entry in entries]
    for name in _EVENT_COLUMNS[:1] if output == "table" else _EVENT_COLUMNS:
        if any(name in entry for entry in entries):
            names.append(f"_{name}" if output == "csv" else name)  # An event may have such a field.
            for row, entry in zip(rows, entries, strict=True):
                row[names[-1]] = entry.get(name)
    if output != "csv":
        for row in rows:
            for name in _TIME_COLUMNS:
                if isinstance(row.get(name), int):
                    row[name] = local_time(row[name], exact=output == "wide")
    elif any(type(row.get("value")) is dict for row in rows):
        from flowlog.cli.common.export_rows import column_texts, entry_rows
        from flowlog.frames.published import SourceTypes

        spread = entry_rows(rows, SourceTypes())
        names = list(dict.fromkeys(name for row in spread for name in row))
        columns = [column_texts(spread, name) for name in names]
        rows = [dict(zip(names, cells, strict=True)) for cells in zip(*columns, strict=True)]
    rows = [{name: _cell_value(value) for name, value in row.items()} for row in rows]
    emit(options.current(), [Column(name) for name in names or ("key", "value")], rows)


def _cell_value(value: Any) -> Any:
    """A value for a cell. A float becomes text, so that a table does not round it."""
    return to_json(value) if isinstance(value, dict | list | float) else value


def _query(rows: Mapping[str, str | None], stale_ok: bool, wait: str) -> dict[str, Any]:
    """The query parameters for the options that are given."""
    given = {name: value for name, value in rows.items() if value is not None}
    for name in given.keys() & {"since", "until", "at"}:
        given[name] = _time_for_worker(given[name])
    return {**given, **({"stale_ok": "true"} if stale_ok else {}), "wait": wait}


def _time_for_worker(text: str) -> str:
    """Convert a date to milliseconds here, because the worker may be in another time zone."""
    if text.startswith("-") or (text.isdecimal() and len(text) != len("YYYYMMDD")):
        return text
    return str(max(0, parse_time(text, now_ms=time.time_ns() // 1_000_000)))


def table_rows(answer: Any) -> list[dict[str, Any]]:
    """The entries of a response: the response itself if it is a list, else its only list."""
    if isinstance(answer, Mapping):
        lists = [value for value in answer.values() if isinstance(value, list)]
        answer = lists[0] if len(lists) == 1 else [answer]
    return [row if isinstance(row, dict) else {"name": row} for row in answer]


def query_worker(
    http: str,
    path: str,
    query: Mapping[str, Any] | None = None,
    *,
    timeout_s: float,
    parse: Parse = json.loads,
) -> Any:
    """Query the worker and return its JSON response.

    Raises:
        FlowlogError: CANNOT_CONNECT, TIMED_OUT, NOT_FOUND, or the worker's error.
    """
    access = options.current().http()
    address = with_scheme(access, http or access.worker or DEFAULT_WORKER)
    address = address.removeprefix("http://").rstrip("/")
    is_named = bool(http or access.worker) and not isinstance(http, _FoundAddress)
    target = f"{path}?{urlencode(query, doseq=True)}" if query else path
    try:
        with open_request(
            access, address, "GET", target, timeout_s=timeout_s, is_named=is_named
        ) as response:
            body = response.read(_RESPONSE_LIMIT_BYTES)
        if response.status != 200:
            raise _refused(response.status, body, address)
        return parse(body)
    except TimeoutError:
        raise FlowlogError(f"no response from {address}", code="TIMED_OUT") from None
    except OSError as error:
        reason = getattr(error, "strerror", None) or str(error)
        is_cut_off = isinstance(error, ConnectionResetError) and "://" not in address
        raise FlowlogError(
            f"cannot connect to {address}: {reason.lower()}",
            code="CANNOT_CONNECT",
            hint="does the worker use TLS? set ca in [http], or begin the address with https://"
            if is_cut_off
            else "is a worker running there? its --http option sets the address",
            try_command="" if is_cut_off else "flowlog worker APP",
        ) from None
    except ValueError:
        raise FlowlogError(
            f"{address} did not respond with JSON", code="BAD_ANSWER", hint="is that a worker?"
        ) from None


def _refused(status: int, body: bytes, address: str) -> FlowlogError:
    try:
        fields = json.loads(body)
    except ValueError:
        fields = {}
    text = _first(fields, ("message", "error", "detail")) or f"{address} returned HTTP {status}"
    if status == 404:
        return FlowlogError(text, code="NOT_FOUND", try_command="flowlog state stores")
    hint = _first(fields, ("hint",))
    if status == 410:
        return FlowlogError(text, code="WINDOWS_EXPIRED", hint=hint)
    if status == 503:
        return FlowlogError(
            text, code="NOT_READY", hint="try again in a moment, or with --stale-ok"
        )
    return FlowlogError(text, code=f"HTTP_{status}", hint=hint)


def _first(fields: Any, names: Iterable[str]) -> str:
    if isinstance(fields, Mapping):
        for name in names:
            if isinstance(fields.get(name), str):
                return str(fields[name])
    return ""


def _kind(values: list[Any]) -> str:
    numbers = [value for value in values if value is not None]
    is_numeric = numbers and all(
        isinstance(value, int | float) and not isinstance(value, bool) for value in numbers
    )
    return "number" if is_numeric else "text"
