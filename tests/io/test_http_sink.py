"""`fl.io.http`, against a server on loopback."""

import json
import ssl
import threading
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.testing import Numbered
from tests.broker.security.secured import Keys


class Receiver:
    """Gives its `answers` in turn, then what `judge` says of the body. It keeps what it accepts."""

    def __init__(self, tls=None):
        self.tls = tls
        self.requests, self.accepted, self.answers, self.port = [], [], [], 0
        self.judge = lambda body: 200
        self.start()
        self.url = f"http://127.0.0.1:{self.port}/in"

    def start(self):
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                body = json.loads(self.rfile.read(int(self.headers["content-length"])))
                receiver.requests.append(SimpleNamespace(path=self.path, headers=self.headers))
                answers = receiver.answers
                status, headers = answers.pop(0) if answers else (receiver.judge(body), {})
                if status == 200:
                    receiver.accepted.append(body)
                self.wfile.write(b"HTTP/1.1 103 Early Hints\r\n\r\n")
                self.send_response(status)
                for name, value in {**headers, "content-length": "3"}.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(b"why")

            def log_message(self, *_):
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", self.port), Handler)
        if self.tls:
            self._server.socket = self.tls.wrap_socket(self._server.socket, server_side=True)
        self.port = self._server.server_port
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()

    def kill(self):
        self._server.shutdown()
        self._server.server_close()


@pytest.fixture
def receiver():
    receiver = Receiver()
    yield receiver
    receiver.kill()


RUN = fl.io.SinkRun(
    id="a", topic="t", partitions=[0], key_type=str, value_type=Numbered, is_table=True
)


def write(sink, *rows, key_type=str):
    run = replace(RUN, key_type=key_type)
    rows = [fl.io.SinkRow(key, value, 5, at, ()) for at, (key, value) in enumerate(rows)]
    with sink.open(run) as writer:
        writer.write(fl.io.SinkBatch(0, rows, None, len(rows)))


def test_a_record_has_its_key_and_the_same_idempotency_key_each_time(receiver):
    url = receiver.url.replace("//", "//ann:p%40ss@") + "?to=x"
    sink = fl.io.http(url, headers=lambda: {"X-Token": "t"})
    for value in Numbered(1), None:
        write(sink, ("Zürich\n", value))

    first, second = receiver.requests
    assert receiver.accepted == [{"number": 1}, None]
    assert (first.path, first.headers["flowlog-key"]) == ("/in?to=x", "Z%C3%BCrich%0A")
    assert (first.headers["authorization"], first.headers["x-token"]) == ("Basic YW5uOnBAc3M=", "t")
    assert first.headers["idempotency-key"] == second.headers["idempotency-key"]
    assert not any(secret in repr(sink) for secret in ("p%40ss", "YW5u", "to=x"))


@pytest.mark.parametrize("host", ["127.0.0.1", "another.invalid"])
def test_a_certificate_needs_the_authority_and_the_hosts_name(tmp_path, host, request):
    keys, tls = Keys(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(keys.certificate("server", [host]))
    receiver = Receiver(tls)
    request.addfinalizer(receiver.kill)
    url = receiver.url.replace("http", "https")
    with pytest.raises(ConnectionError, match="certificate verify failed"):
        write(fl.io.http(url), ("k", None))
    if host in url:
        write(fl.io.http(url, ca=keys.ca), ("k", None))
        assert receiver.accepted == [None]
    else:
        with pytest.raises(ConnectionError, match="mismatch"):
            write(fl.io.http(url, ca=keys.ca), ("k", None))


def test_the_path_is_escaped_once(receiver):
    write(fl.io.http(f"{receiver.url}/Zürich 5%?to=a%2Fb&n=1"), ("k", None))
    assert receiver.requests[0].path == "/in/Z%C3%BCrich%205%25?to=a%2Fb&n=1"


def test_each_entry_of_a_batch_has_its_own_id(receiver):
    write(fl.io.http(receiver.url, batch=10), (7, Numbered(1)), (8, None), key_type=int)

    [entries] = receiver.accepted
    assert len({entry.pop("id") for entry in entries}) == 2
    assert entries == [
        {"key": 7, "value": {"number": 1}, "timestamp_ms": 5},
        {"key": 8, "value": None, "timestamp_ms": 5},
    ]


@pytest.mark.parametrize(
    ("status", "kind"),
    [
        *((status, fl.io.BadRowError) for status in (400, 412, 413, 422)),
        *((status, ConnectionError) for status in (401, 402, 403, 404, 423, 429, 500, 503, 307)),
        *((status, fl.io.ConnectorError) for status in (301, 303, 410, 415, 431, 501)),
    ],
)
def test_only_an_answer_about_the_record_makes_a_bad_row(receiver, status, kind):
    receiver.answers.append((status, {"location": receiver.url, "retry-after": "soon"}))
    with pytest.raises(kind, match=f"answers {status}"):
        write(fl.io.http(receiver.url), ("a", Numbered(1)))
    assert len(receiver.requests) == 1


@pytest.mark.parametrize(("text", "after_s"), [("7", 7), ("Wed, 21 Oct 2015 07:28:00 GMT", 0)])
def test_retry_after_sets_the_pause(receiver, text, after_s):
    receiver.answers.append((429, {"retry-after": text}))
    with pytest.raises(fl.io.RetryLaterError) as raised:
        write(fl.io.http(receiver.url), ("a", Numbered(1)))
    assert raised.value.after_s == after_s


def test_a_conflict_is_retried_only_while_an_earlier_request_may_be_running(receiver, monkeypatch):
    clock = SimpleNamespace(monotonic=lambda: 0)
    monkeypatch.setattr("flowlog.io.http_sink.time", clock)
    sink = fl.io.http(receiver.url)

    def fails(status, kind):
        receiver.answers.append((status, {}))
        with pytest.raises(kind):
            write(sink, ("a", Numbered(1)))

    fails(409, ConnectionError)  # Another worker may have sent it.
    fails(422, fl.io.BadRowError)
    fails(409, fl.io.BadRowError)
    fails(504, ConnectionError)
    fails(409, ConnectionError)
    clock.monotonic = lambda: 121
    fails(409, fl.io.BadRowError)


def test_a_key_that_is_too_long_for_a_header_is_a_bad_row(receiver):
    receiver.answers.append((431, {}))
    with pytest.raises(fl.io.BadRowError):
        write(fl.io.http(receiver.url), ("a" * 9_000, Numbered(1)))


def test_a_diagnosis_connects_and_sends_nothing(receiver):
    sink = fl.io.http(receiver.url)
    assert [one.status for one in sink.diagnose(RUN)] == ["ok"]
    receiver.kill()
    assert [one.status for one in sink.diagnose(RUN)] == ["failed"]
    assert not receiver.requests


def test_a_server_that_is_away_is_retried_and_its_path_is_not_shown(receiver):
    receiver.kill()
    with pytest.raises(ConnectionError) as raised:
        write(fl.io.http(f"{receiver.url}/secret"), ("a", Numbered(1)))
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize(
    "options",
    [
        {"url": "ftp://127.0.0.1/secret"},
        {"url": "http://127.0.0.1:port/secret"},
        {"batch": 0},
        {"method": "GET"},
        {"ca": "ca.pem"},
        {"headers": {"authorization": "secret\n"}},
        {"headers": {"authorization": None}},
    ],
)
def test_wrong_options_are_refused_at_once(options):
    with pytest.raises(ConfigError) as raised:
        fl.io.http(**{"url": "http://127.0.0.1/", **options})
    assert "secret" not in str(raised.value)


@pytest.mark.thorough
def test_a_worker_waits_when_asked_and_finds_the_bad_row_of_a_batch(receiver, tmp_path, caplog):
    app = fl.App("posts", on_error="skip", partitions=1)
    numbers = app.topic("numbers", value=int).to(fl.io.http(receiver.url, batch=100))
    receiver.answers.append((503, {"retry-after": "1"}))
    receiver.judge = lambda entries: 422 if any(one["value"] == 3 for one in entries) else 200
    with fl.Broker() as broker, app.running(broker.bootstrap, state_dir=str(tmp_path)) as client:
        for number in range(6):
            client.send(numbers, number)
        client.caught_up()

        assert [one["value"] for body in receiver.accepted for one in body] == [0, 1, 2, 4, 5]
    assert "answers 503: why; trying again in 1 s" in caplog.text


@pytest.mark.parametrize(
    ("records", "kills"),
    [
        pytest.param(600, 3, marks=pytest.mark.thorough),
        pytest.param(100_000, 20, marks=pytest.mark.slow),
    ],
)
@pytest.mark.slow
def test_kills_lose_nothing_and_ids_give_repeats_away(receiver, records, kills):
    def read():
        by_id = {one["id"]: one["value"] for body in list(receiver.accepted) for one in body}
        return [value["number"] for value in by_id.values()]

    sink = fl.io.http(receiver.url, batch=500)
    report = fl.testing.check_sink(sink, read=read, target=receiver, records=records, kills=kills)
    assert report.repeated == 0
    assert sum(map(len, receiver.accepted)) > records
