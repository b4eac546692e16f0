"""The query page's route. What a locked query may do is tested in `tests/sql`."""

import json
import shlex
import socket
from contextlib import closing

import httpx
import pytest

import flowlog as fl
from flowlog.acls import Operation, Resource
from flowlog.client.acls import AclAdmin
from flowlog.client.cluster import Cluster
from flowlog.client.records import OutgoingRecord
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.console.api import query
from flowlog.console.mount import serving
from flowlog.sql import locked
from tests.broker.gate.users import GUARDED, allow
from tests.broker.security.secured import Keys
from tests.console.api import Api, login_of
from tests.console.world import ENDLESS, write
from tests.waiting import stretched, wait_until


@pytest.fixture
def processes(monkeypatch):
    started = []

    class Noted(locked.ChildProcess):
        def __init__(self, *arguments, **options):
            super().__init__(*arguments, **options)
            started.append(self)

    monkeypatch.setattr(locked, "ChildProcess", Noted)
    return started


def test_a_long_result_is_cut_and_its_command_is_quoted(api):
    sql = "-- it's $HOME\nselect range as n, null as gap from range(2000)"
    answer = api.post("query", sql=sql)
    assert [one["name"] for one in answer["columns"]] == ["n", "gap"]
    assert (len(answer["rows"]), answer["rows"][1], answer["is_cut"]) == (1000, ["1", None], True)
    assert shlex.split(answer["command"])[-2:] == ["--", sql]


@pytest.mark.thorough
def test_a_query_reads_no_file(api, tmp_path):
    (tmp_path / "note.csv").write_text("word\nprivate\n")
    for source in f"'{tmp_path}/note.csv'", f"read_text('{tmp_path}/note.csv')":
        assert "private" not in str(api.post("query", 400, sql=f"select * from {source}"))


@pytest.mark.thorough
def test_a_query_has_the_rights_of_the_consoles_login_also_when_it_is_read_only(tmp_path):
    keys = Keys(tmp_path)
    properties = GUARDED | keys.broker() | {"super.users": "User:admin;User:broker"}
    with fl.Broker(properties=properties) as broker:
        admin, alice = (
            ClientSettings(broker.bootstrap, keys.client("PLAIN", user), timeout_s=60)
            for user in ("admin", "alice")
        )
        for topic in "open", "closed":
            create_topic(Cluster(admin), NewTopic(topic, 1))
            write(Cluster(admin), topic, OutgoingRecord(key=b"k", value=b'{"word":"private"}'))
        with closing(AclAdmin(admin)) as acls:
            acls.add([allow("alice", Operation.READ, Resource.TOPIC, "open")])
            acls.add([allow("alice", Operation.DESCRIBE, Resource.TOPIC, "closed")])
        with (
            serving(alice, "127.0.0.1:0", mode="read-only") as url,
            httpx.Client(
                base_url=url, auth=login_of(alice), trust_env=False, timeout=stretched(60)
            ) as http,
        ):
            assert Api(http).post("query", sql='select word from "open"')["rows"] == [["private"]]
            refusal = Api(http).post("query", 403, sql="select word from closed")
    assert refusal["code"] == "NOT_ALLOWED"


def test_other_sites_and_bad_requests_start_no_query(api, processes):
    for headers, status in (
        ({"origin": "http://other.example"}, 403),
        ({"content-type": "a/b"}, 400),
    ):
        response = api.http.post("/api/v1/query", json={"sql": "select 1"}, headers=headers)
        assert response.status_code == status
    assert api.http.get("/api/v1/query", params={"sql": "select 1"}).status_code == 405
    for body in {}, {"sql": ""}, {"sql": "select 1", "is_cancelled": 1}:
        assert "invalid request" in api.post("query", 400, **body)["error"]
    assert processes == []


def test_a_query_holds_up_no_page_and_ends_when_its_browser_leaves(api, processes, monkeypatch):
    monkeypatch.setattr(query, "LIMITS", locked.Limits(seconds=3600))
    url, body = api.http.base_url, json.dumps({"sql": ENDLESS})
    head = f"POST /api/v1/query HTTP/1.1\r\nhost: {url.host}\r\ncontent-type: application/json"
    with socket.create_connection((url.host, url.port)) as browser:
        browser.sendall(f"{head}\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode())
        wait_until(lambda: bool(processes), what="started")
        api.get("topics")
        assert processes[0].returncode is None
    wait_until(lambda: processes[0].returncode == -9, what="ended")


def test_without_the_extra_the_error_says_how_to_install_it(api, tmp_path, monkeypatch):
    (tmp_path / "duckdb.py").write_text("raise ModuleNotFoundError('No module named duckdb')")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    assert api.post("query", 400, sql="select 1")["hint"].startswith(
        "install flowlog's extra 'duckdb' with `pip install 'duckdb"
    )
