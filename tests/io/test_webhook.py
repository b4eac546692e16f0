"""`fl.io.webhook`."""

import base64
import hmac
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from decimal import Decimal
from http.client import HTTPConnection, HTTPException

import httpx
import pytest
from starlette.testclient import TestClient

import flowlog as fl
from flowlog.base.ports import free_ports
from flowlog.errors import ConfigError
from flowlog.io.webhook_source import requests as webhook_requests
from flowlog.streams.serdes.resolve import serde_for
from flowlog.testing import Numbered
from tests.waiting import stretched, wait_until

BODY = b'{"number": 1}'
DIGEST = hmac.digest(b"s3cret", BODY, "sha256")


def inbox_of(**options):
    return webhook_requests.Inbox(
        fl.io.webhook("/h", value=Numbered, **options), serde_for(Numbered)
    )


def post(inbox, body=BODY, headers=None, method="POST"):
    """The response, and the records that were committed for it."""
    records = []
    with ThreadPoolExecutor() as pool:
        client = TestClient(inbox)
        sending = pool.submit(client.request, method, "/h", content=body, headers=headers)
        while not sending.done():
            chunk = inbox.take()
            records += chunk.records
            chunk.on_commit()
    return sending.result(), records


@pytest.fixture(autouse=True)
def _quick(monkeypatch):
    monkeypatch.setattr(webhook_requests, "_TAKE_WAIT_S", 0.005)


@pytest.mark.parametrize(
    ("options", "request_", "status", "text"),
    [
        ({}, {"body": b'{"number": "x"}'}, 400, "$.number"),
        ({}, {"body": b"\xff"}, 400, "not a record"),
        ({}, {"body": b""}, 400, "not a record"),
        ({"key": lambda one: one.number}, {}, 400, "its key is int"),
        ({"max_bytes": 12}, {}, 413, "12 bytes"),
        ({"max_bytes": 20, "key": lambda one: "k" * 10}, {}, 413, "20 bytes"),
        ({}, {"method": "GET"}, 405, "only POST"),
        ({}, {"headers": {"content-encoding": "gzip"}}, 415, "compressed"),
        ({"secret": "s3cret"}, {}, 401, "secret"),
        ({"secret": "s3cret"}, {"headers": {"authorization": b"Bearer \xe4"}}, 401, "secret"),
        ({"secret": "other", "signature": "X-S"}, {"headers": {"x-s": DIGEST.hex()}}, 401, ""),
        ({"verify": lambda headers, body: headers["missing"]}, {}, 401, ""),
    ],
)
def test_a_bad_request_is_told_the_cause_and_stores_nothing(options, request_, status, text):
    response, records = post(inbox_of(**options), **request_)
    assert (response.status_code, records) == (status, [])
    assert text in response.json()["error"]


@pytest.mark.parametrize(
    ("signature", "headers"),
    [
        (None, {"authorization": "Bearer s3cret"}),
        ("X-Signature", {"x-signature": f"sha256={DIGEST.hex()}"}),
        ("X-Signature", {"x-signature": base64.b64encode(DIGEST)}),
    ],
)
def test_a_sender_who_knows_the_secret_is_accepted(signature, headers):
    inbox = inbox_of(secret="s3cret", signature=signature, key=lambda one: f"k{one.number}")
    response, [record] = post(inbox, headers=headers)
    assert (response.status_code, record.key, record.value) == (204, "k1", Numbered(1))


def test_a_decimal_that_is_no_number_gets_400():
    inbox = webhook_requests.Inbox(fl.io.webhook("/h", value=Decimal), serde_for(Decimal))
    response, records = post(inbox, b'"NaN"')
    assert (response.status_code, records) == (400, [])
    assert "NaN is not a finite number" in response.json()["error"]


def test_a_record_that_is_taken_but_not_committed_gets_503():
    inbox = inbox_of()
    with ThreadPoolExecutor() as pool:
        sending = pool.submit(TestClient(inbox).post, "/h", content=BODY)
        wait_until(lambda: inbox.take().records, what="taken")
        inbox.close()
    assert (sending.result().status_code, sending.result().headers["retry-after"]) == (503, "1")


def test_senders_are_held_off_while_too_much_waits(monkeypatch):
    monkeypatch.setattr(webhook_requests, "WAITING_BYTES_MAX", 1)
    monkeypatch.setattr(webhook_requests, "ANSWER_WAIT_S", 0.2)
    client = TestClient(inbox_of())
    wait_until(lambda: "too many" in client.post("/h", content=BODY).text, what="held off")


@pytest.mark.parametrize(
    ("path", "options"),
    [
        *((path, {}) for path in ("", "/", "hooks", "/v1/x", "/metrics", "/a/{b}", "/taken")),
        ("/h", {"secret": None}),
        ("/h", {"secret": ""}),
        ("/h", {"signature": "X-S"}),
        ("/h", {"key": "id"}),
    ],
)
def test_wrong_options_are_refused_at_once(path, options):
    app = fl.App("wrong")
    app.source("taken", fl.io.webhook("/taken", value=int))
    with pytest.raises(ConfigError):
        app.source("hooks", fl.io.webhook(path, value=int, **options))


def test_a_worker_without_an_http_port_says_so():
    app = fl.App("closed")
    app.source("hooks", fl.io.webhook("/h", value=int))
    with pytest.raises(ConfigError, match="/h, but this worker has no HTTP port"):
        app.run("127.0.0.1:1", stop=threading.Event())


@pytest.mark.thorough
def test_only_a_webhook_with_a_secret_goes_without_the_token_of_the_port(tmp_path, monkeypatch):
    token = "t" * 32
    monkeypatch.setenv("FLOWLOG_HTTP_TOKEN", token)
    app, address = fl.App("guarded"), f"127.0.0.1:{free_ports(1)[0]}"
    own = app.source("own", fl.io.webhook("/own", value=Numbered, secret="s3cret"))
    app.source("plain", fl.io.webhook("/plain", value=Numbered))

    def status(path, bearer):
        headers = {"authorization": f"Bearer {bearer}"}
        url = f"http://{address}{path}"
        return httpx.post(url, content=BODY, headers=headers, timeout=stretched(60)).status_code

    with (
        fl.Broker() as broker,
        app.running(broker.bootstrap, state_dir=str(tmp_path), http=address) as client,
    ):
        assert [status("/own", "s3cret"), status("/own", token)] == [204, 401]
        assert [status("/plain", "s3cret"), status("/plain", token)] == [401, 204]
        assert status("/v1/tables", "s3cret") == 401
        with client.subscribe(own, start="earliest") as feed:
            assert next(feed).value == Numbered(1)


@pytest.mark.parametrize(
    ("records", "kills"),
    [
        pytest.param(200, 4, marks=pytest.mark.thorough),
        pytest.param(100_000, 20, marks=pytest.mark.slow),
    ],
)
@pytest.mark.slow
def test_kills_lose_nothing_that_was_answered_with_204(records, kills):
    urls, stop = [], threading.Event()

    def send(numbers):
        """As a sender does that tries again."""
        left = list(numbers)
        while left and not stop.is_set():
            link = HTTPConnection(urls[-1].removeprefix("http://"), timeout=5)
            with suppress(OSError, HTTPException), closing(link):
                while left and not stop.is_set():
                    link.request("POST", "/h", json.dumps({"number": left[-1]}).encode())
                    response = link.getresponse()
                    response.read()
                    if response.status == 204:
                        left.pop()
            stop.wait(0.02)

    def feed(numbers):
        with ThreadPoolExecutor(32) as pool:
            list(pool.map(send, (numbers[at::32] for at in range(32))))

    source = fl.io.webhook("/h", value=Numbered)
    try:
        fl.testing.check_source(
            source, feed=feed, on_http=urls.append, records=records, kills=kills
        )
    finally:
        stop.set()


@pytest.mark.parametrize(("options", "status"), [({}, "warning"), ({"secret": "s"}, "ok")])
def test_a_diagnosis_warns_if_senders_are_not_checked(options, status):
    run = fl.io.SourceRun(app="a", name="s", positions={}, wait=lambda _: None)
    [found] = fl.io.webhook("/in", value=int, **options).diagnose(run)
    assert found.status == status
