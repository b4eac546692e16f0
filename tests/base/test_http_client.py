"""`HttpClient`, against a socket that the test reads and writes."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from flowlog.base.http_client import HttpClient

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(30)
        yield listener


@pytest.fixture
def ask(listener):
    """Starts a request, and returns the future of its status and body."""

    def request(body, size):
        with client.request("POST", "/", body, {}) as response:
            return response.status, response.read(size)

    url = urlsplit(f"http://127.0.0.1:{listener.getsockname()[1]}")
    with closing(HttpClient(url, None, timeout_s=30)) as client, ThreadPoolExecutor(1) as thread:
        yield lambda body=None, size=100: thread.submit(request, body, size)


def answer(connection, response):
    assert connection.recv(1000).startswith(b"POST")
    connection.sendall(response)


def test_a_connection_is_reused_until_the_server_closes_it(listener, ask):
    for _ in range(2):
        asked = [ask(), ask(), ask()]
        with listener.accept()[0] as connection:
            answer(connection, b"HTTP/1.1 204 No Content\r\n\r\n")
            answer(connection, b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + OK)
            answer(connection, OK)
        assert [one.result() for one in asked] == [(204, b""), (200, b"ok"), (200, b"ok")]


def test_the_rest_of_a_response_is_not_taken_for_the_next(listener, ask):
    asked = [ask(size=1), ask()]
    with listener.accept()[0] as first:
        answer(first, OK[:-1])
        with listener.accept()[0] as second:
            answer(second, OK)
    assert [one.result() for one in asked] == [(200, b"o"), (200, b"ok")]


def test_a_refusal_that_comes_before_the_end_of_the_body_is_read(listener, ask):
    asked = ask(bytes(30 << 20))
    with listener.accept()[0] as connection:
        answer(connection, b"HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\n\r\n")
    assert asked.result() == (413, b"")


def test_what_is_not_http_is_a_connection_error_without_the_servers_words(listener, ask):
    asked = ask()
    with listener.accept()[0] as connection:
        answer(connection, b"a secret\r\n")
    with pytest.raises(ConnectionError, match=r"^not valid HTTP \(BadStatusLine\)$"):
        asked.result()
