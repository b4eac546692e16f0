"""Asking a worker for its tables over HTTP."""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from unittest.mock import Mock

import pytest

from flowlog.base.ports import free_ports
from flowlog.cli.apps import state
from flowlog.errors import FlowlogError

Run = Callable[..., tuple[int, str, str]]

WINDOW = {
    "key": "a",
    "start": 1740992400000,
    "end": 2**63 - 1,
    "value": 5,
    "timestamp": 1740994800007,
}
ANSWERS: dict[str, tuple[int, Any]] = {
    "/v1/tables/hours?wait=5s&limit=100": (200, {"entries": [WINDOW], "next": None}),
    "/v1/tables/hours/a?wait=5s": (200, {"key": "a", "windows": [WINDOW]}),
    "/v1/tables": (
        200,
        {"tables": [{"name": "counts", "partitions": [0, 2], "partition_count": 4}]},
    ),
    "/v1/tables/counts/a%20b%2F%C3%A9?wait=5s": (200, {"key": "a b/é", "value": 3, "partition": 0}),
    "/v1/tables/counts/a?since=-1h&wait=5s": (200, {"key": "a", "windows": []}),
    "/v1/tables/counts?prefix=a&wait=5s&limit=2": (
        200,
        {"entries": [{"key": "a", "value": 1}, {"key": "ab", "value": 2}], "next": "0.YWI"},
    ),
    "/v1/tables/counts?prefix=a&wait=5s&limit=1000": (
        200,
        {"entries": [{"key": "a", "value": 1}, {"key": "ab", "value": 2}], "next": "0.YWI"},
    ),
    "/v1/tables/counts?prefix=a&wait=5s&limit=1000&after=0.YWI": (
        200,
        {"entries": [{"key": "ac", "value": 3}], "next": None},
    ),
    "/v1/tables/counts/a?until=5&stale_ok=true&wait=3s": (200, {"key": "a", "lag": 3}),
    "/v1/tables/counts/%3D1?wait=5s": (200, {"key": "=1", "value": 0.25}),
    "/v1/tables/counts/moving?wait=5s": (503, {"error": "partition 3 is moving"}),
}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        status, body = ANSWERS.get(self.path, (404, {"error": f"nothing at {self.path}"}))
        data = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def log_message(self, *_: object) -> None: ...


@pytest.fixture
def http() -> Iterator[str]:
    """A stand-in for a worker's server."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()


def test_stores_are_a_table(run: Run, http: str) -> None:
    assert run("state", "stores", "--http", http) == (
        0,
        "name    partitions  partition count\ncounts  0,2                       4\n",
        "",
    )


def test_get_prints_the_answer_for_any_key(run: Run, http: str) -> None:
    code, out, _err = run("state", "get", "counts", "a b/é", "--http", http)
    assert (code, out) == (0, '{"key": "a b/é", "value": 3, "partition": 0}\n')


def test_get_passes_the_time_on(run: Run, http: str) -> None:
    code, out, _err = run("state", "get", "counts", "a", "--since", "-1h", "--http", http)
    assert (code, json.loads(out)) == (0, {"key": "a", "windows": []})


def test_get_says_how_long_to_wait_and_whether_a_copy_will_do(run: Run, http: str) -> None:
    arguments = ("--until", "5", "--stale-ok", "--wait", "3s", "--http", http)
    code, out, _err = run("state", "get", "counts", "a", *arguments)
    assert (code, json.loads(out)) == (0, {"key": "a", "lag": 3})


def test_scan_prints_a_line_per_entry_and_says_that_there_is_more(run: Run, http: str) -> None:
    code, out, err = run("state", "scan", "counts", "--prefix", "a", "--limit", "2", "--http", http)
    assert err == "there is more: --after 0.YWI, or --all\n"
    assert (code, out) == (0, '{"key": "a", "value": 1}\n{"key": "ab", "value": 2}\n')


@pytest.mark.parametrize(
    ("output", "scanned", "got"),
    [
        ("table", "key  value\na    1\nab   2\nac   3\n", "key  value\n=1   0.25\n"),
        ("csv", "key,value\na,1\nab,2\nac,3\n", "key,value\n'=1,0.25\n"),
    ],
)
def test_entries_can_be_in_columns(
    run: Run, http: str, output: str, scanned: str, got: str
) -> None:
    common = ("-o", output, "--http", http)
    assert run("state", "scan", "counts", "--prefix", "a", "--all", *common) == (0, scanned, "")
    assert run("state", "get", "counts", "=1", *common) == (0, got, "")


@pytest.fixture
def two_hours_east():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "EET-2")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize("query", [("scan", "hours"), ("get", "hours", "a")])
@pytest.mark.parametrize(
    ("output", "row"),
    [
        ("table", f"2025-03-03 11:00:00  {2**63 - 1}  5      2025-03-03 11:40:00\n"),
        ("wide", f"2025-03-03 11:00:00.000  {2**63 - 1}  5      2025-03-03 11:40:00.007\n"),
        ("csv", f"a,1740992400000,{2**63 - 1},5,1740994800007\n"),
        ("jsonl", json.dumps(WINDOW)),
    ],
)
def test_only_tables_show_times_as_local_dates(run, http, two_hours_east, query, output, row):
    assert row in run("state", *query, "-o", output, "--http", http)[1]


@pytest.mark.parametrize("output", ["jsonl", "json"])
def test_scan_all_goes_on_to_the_end(run: Run, http: str, output: str) -> None:
    arguments = ("--prefix", "a", "--all", "-o", output, "--http", http)
    code, out, err = run("state", "scan", "counts", *arguments)
    found = json.loads(out) if output == "json" else [json.loads(line) for line in out.splitlines()]
    assert (code, err, [entry["key"] for entry in found]) == (0, "", ["a", "ab", "ac"])


def test_what_the_worker_refuses_is_an_error(run: Run, http: str) -> None:
    code, out, err = run("state", "get", "counts", "absent", "--http", http)
    assert (code, out) == (1, "")
    assert err.startswith("error[NOT_FOUND]: nothing at /v1/tables/counts/absent?wait=5s\n")
    code, _out, err = run("state", "get", "counts", "moving", "--http", http)
    assert code == 1
    assert err.startswith("error[NOT_READY]: partition 3 is moving\nhint: ")


def test_no_worker_is_exit_code_3(run: Run) -> None:
    code, _out, err = run("state", "stores", "--http", "127.0.0.1:1")
    assert code == 3
    assert err.startswith("error[CANNOT_CONNECT]: cannot connect to 127.0.0.1:1: ")


def test_without_a_worker_or_a_cluster_the_hint_names_the_option(run: Run, monkeypatch) -> None:
    worker, broker = (f"127.0.0.1:{port}" for port in free_ports(2))
    monkeypatch.setattr(state, "DEFAULT_WORKER", worker)
    code, _out, err = run("state", "get", "counts", "a", "-b", broker)
    assert code == 3
    assert f"cannot connect to {worker}" in err
    assert "--http HOST:PORT; the cluster cannot be asked" in err


def test_following_a_ranking_outlasts_a_restart_of_the_worker(run: Run, monkeypatch) -> None:
    away, end = FlowlogError("away", code="CANNOT_CONNECT"), FlowlogError("end", code="NOT_FOUND")
    answers = [away, {"entries": ["a"]}, away, away, {"entries": ["b"]}, {"entries": []}, end]
    monkeypatch.setattr(state, "query_worker", Mock(side_effect=answers))
    monkeypatch.setattr(state, "FOLLOW_INTERVAL_S", 0)
    command = "state", "top", "players", "best", "--follow", "--http", "127.0.0.1:1"
    assert run(*command)[0] == 3  # An address that has never answered may be wrong.
    _, out, err = run(*command)
    assert (out, err.count("away"), err.count("is empty")) == ('"a"\n"b"\n', 1, 1)
