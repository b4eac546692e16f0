"""A worker's HTTP server, over the tables of `app.test()`, and `flowlog state` against it."""

import csv
import io
import json
import threading
from contextlib import contextmanager
from http.client import HTTPConnection
from types import SimpleNamespace

import pytest

import flowlog as fl
from flowlog.cli.main import main
from flowlog.client.resolving import resolve_settings
from flowlog.streams.runtime.serving import http_requests, lookup_answers, table_routes
from flowlog.streams.runtime.serving.http_server import HttpServer
from flowlog.web.guard import URL_BYTES_MAX
from flowlog.web.server import ALLOW_HOSTS


@contextmanager
def serving():
    app = fl.App("shop")
    clicks = app.topic("clicks", value=list[int])
    clicks.to_table(name="last").index(tuple, name="items")
    clicks.count(name="n", window=fl.tumbling(10, retention=30)).top(2)
    app.table("seats", key=tuple[int, int], value=int)
    with app.test() as t:
        for key, at in [("a", 15), ("a", 195), ("a", 205), ("b,c", 205)]:
            t.send(clicks, [1, at], key=key, timestamp=at)
        box = t._worker
        box.tables.answer = None
        worker = SimpleNamespace(
            topology=box.topology,
            connectors=SimpleNamespace(endpoints=()),
            running=box.running,
            now_ms=box.now_ms,
            partition_count=box.partition_count,
            query_refusal_reason=lambda: None,
        )
        worker.has_all_rows = threading.Event()
        worker.has_all_rows.set()
        server = HttpServer(worker, box.tables, "127.0.0.1:0", resolve_settings())
        try:
            yield server.start()
        finally:
            server.stop()


@pytest.fixture(scope="module")
def http():
    with serving() as address:
        yield address


def request(address, path, *, host=None, body=None):
    connection = HTTPConnection(address, timeout=60)
    try:
        connection.request("POST" if body else "GET", path, body, {"Host": host or address})
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


def table(address, path):
    status, text = request(address, f"/v1/tables/{path}")
    assert status == 200, text
    return json.loads(text)


@pytest.mark.parametrize(
    ("host", "status"),
    [
        *[(host, 200) for host in ("localhost", "LOCALHOST.:80", "a.localhost", "[::1]:80")],
        *[(host, 403) for host in ("other.example", "127.0.0.1.example:80", "localhost.example")],
    ],
)
def test_a_foreign_name_is_refused(http, host, status):
    assert request(http, "/v1/tables/last", host=host)[0] == status


@pytest.mark.parametrize(("allowed", "status"), [("a.example, Other.example", 403), ("*", 200)])
def test_names_can_be_allowed(monkeypatch, allowed, status):
    monkeypatch.setenv(ALLOW_HOSTS, allowed)
    with serving() as address:
        assert request(address, "/v1/tables", host="other.example:80")[0] == 200
        assert request(address, "/v1/tables")[0] == 200
        assert request(address, "/v1/tables", host="third.example")[0] == status


@pytest.mark.parametrize(
    ("path", "message"),
    [
        pytest.param("seats/" + "[" * 100_000, "nested more than 100", id="deep key"),
        pytest.param("last/" + "k" * URL_BYTES_MAX, "the limit is", id="long key"),
        pytest.param("last?limit=" + "9" * 5000, "not a number", id="long number"),
        pytest.param("last?" + "x&" * 101, "more than 100 parameters", id="many parameters"),
        ("n?sinse=-1h", "no such parameter"),
        ("n?until=1767225600", "add 000 to seconds"),
        ("n?since=20261201000000", "may be a date"),
        ("n?since=%FF", "is not a time"),
    ],
)
def test_bad_input_gets_a_clear_400(http, path, message):
    status, text = request(http, f"/v1/tables/{path}")
    assert (status, message in text) == (400, True), text


def test_a_forwarded_query_has_limits(http, monkeypatch):
    deep = b"\x81\xa1x" + b"\x91" * 2_000_000  # Python goes as deep as the stack allows.
    assert request(http, "/v1/partitions", body=deep) == (400, "the request is nested too deeply")
    for module in http_requests, table_routes:
        monkeypatch.setattr(module, "BODY_BYTES_MAX", 10)
    assert request(http, "/v1/partitions", body=b"x" * 11)[1].endswith("longer than 10 bytes")


def lookups(address, name, keys):
    status, text = request(address, f"/v1/lookups/{name}", body=json.dumps({"keys": keys}))
    return status, json.loads(text)


def test_a_lookup_has_an_entry_for_each_key(http):
    _, answer = lookups(http, "last", ["b,c", "nobody", "a", "b,c"])
    assert [entry and entry["key"] for entry in answer["entries"]] == ["b,c", None, "a", "b,c"]
    assert answer["entries"][2]["value"] == [1, 205]


def test_a_key_of_the_wrong_type_fails_only_its_own_entry(http):
    status, answer = lookups(http, "seats", ["aisle", "[1,2]"])
    wrong, missing = answer["entries"]
    assert (status, missing) == (200, None)
    assert "not a valid key" in wrong["error"]


@pytest.mark.parametrize(
    ("name", "keys", "message"),
    [
        ("n", ["a"], "has windows"),
        ("last", "a", "cannot be read"),
        ("last", ["x"] * 1001, "more than 1000 keys"),
        ("last", ["a"] * 20, "more than 100 bytes"),
    ],
)
def test_a_lookup_that_cannot_be_answered_gets_a_clear_400(http, monkeypatch, name, keys, message):
    monkeypatch.setattr(lookup_answers, "ANSWER_BYTES", 100)
    status, answer = lookups(http, name, keys)
    assert status == 400
    assert message in answer["error"]


def test_any_limit_is_accepted_and_next_leads_to_the_rest(http, monkeypatch):
    for module in http_requests, table_routes:
        monkeypatch.setattr(module, "LIMIT_MAX", 1)
    keys, after = [], table(http, "last?limit=0")["next"]
    while after:
        answer = table(http, f"last?limit=20000&after={after}")
        keys.append([entry["key"] for entry in answer["entries"]])
        after = answer["next"]
    assert keys == [["a"], ["b,c"]]


@pytest.mark.parametrize("query", ["since=-1h", "_=123"])
def test_a_parameter_without_effect_is_named(http, query):
    answer = table(http, f"last/a?{query}")
    assert answer["value"] == [1, 205]
    assert "ignored" in answer["warnings"][0]


@pytest.mark.parametrize("path", ["n", "n/a"])
def test_an_answer_says_what_is_past_the_retention(http, path):
    assert "warnings" not in table(http, path)
    assert table(http, f"{path}?since=10")["complete_since"] == 180
    assert request(http, f"/v1/tables/{path}?since=10&until=20")[0] == 410


def test_a_local_scan_names_its_partitions(http):
    answer = table(http, "last?local=true")
    assert (answer["partitions"], answer["partition_count"]) == ([0], 1)


@pytest.fixture
def state(http, capsys):
    def run(*arguments):
        return (main(["state", *arguments, "--http", http]), *capsys.readouterr())

    return run


def csv_of(result, *columns):
    assert result[0] == 0, result
    return [[row[name] for name in columns] for row in csv.DictReader(io.StringIO(result[1]))]


def test_every_state_command_prints_csv(state):
    rows = csv_of(state("scan", "last", "-o", "csv"), "key", "value")
    assert [(key, json.loads(value)) for key, value in rows] == [("a", [1, 205]), ("b,c", [1, 205])]
    assert csv_of(state("get", "last", "a", "-o", "csv"), "key", "timestamp") == [["a", "205"]]
    assert ["last"] in csv_of(state("-b", "unused:1", "stores", "-o", "csv"), "name")
    assert state("scan", "last", "--prefix", "z", "-o", "csv")[1].split() == ["key,value"]


def test_state_get_prints_the_windows_of_all_pages(state, monkeypatch):
    for module in http_requests, table_routes:
        monkeypatch.setattr(module, "LIMIT_MAX", 1)
    assert csv_of(state("get", "n", "a", "-o", "csv"), "start") == [["190"], ["200"]]


@pytest.mark.parametrize("command", [("get", "n", "a"), ("scan", "n")])
def test_state_says_what_is_past_the_retention(state, command):
    code, _, errors = state(*command, "--since", "10")
    assert (code, "may be incomplete" in errors) == (0, True)
    code, out, errors = state(*command, "--since", "10", "--until", "20")
    assert (code != 0, out, "WINDOWS_EXPIRED" in errors) == (True, "", True)


def test_state_finds_and_ranks_rows(state, monkeypatch):
    for module in http_requests, table_routes:
        monkeypatch.setattr(module, "LIMIT_MAX", 1)
    found = state("find", "last", "items", "1", "205", "--descending", "-o", "csv")
    assert csv_of(found, "key") == [["b,c"], ["a"]]
    assert state("find", "last", "items", "1", "--to-value", "205")[:2] == (0, "")
    ranked = state("top", "n", "top-2-value", "-o", "csv")
    assert csv_of(ranked, "place", "key", "start") == [["1", "b,c", "200"], ["2", "a", "200"]]
    assert "top-2-value" in state("stores")[1]


@pytest.mark.parametrize(
    ("path", "status", "message"),
    [
        ("indexes/last/other", 404, "it has items"),
        ("indexes/last/items?value=%FF", 400, "has a number where text was given"),
        ("indexes/last/items?to_value=1&to_value=2", 400, "given twice"),
        ("rankings/n/top-2-value/changes?group=a&group=b", 400, "takes 0 values"),
        ("rankings/n/top-2-value?at=15", 410, "past their retention"),
    ],
)
def test_a_wrong_query_of_an_index_is_refused(http, path, status, message):
    found, text = request(http, f"/v1/{path}")
    assert (found, message in text) == (status, True), text


def test_a_search_of_several_pages_warns_that_their_commits_may_differ(http, capsys, monkeypatch):
    for page_rows in 1, 2:
        monkeypatch.setattr("flowlog.cli.apps.state.PAGE_ROWS", page_rows)
        assert main(["state", "find", "last", "items", "--all", "--http", http]) == 0
        assert ("may come twice" in capsys.readouterr().err) == (page_rows == 1)
