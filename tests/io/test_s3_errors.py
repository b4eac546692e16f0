"""Answers that Amazon S3 documents and that the tests' real server never gives."""

import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

import flowlog as fl
from tests.io.lake import run_of

pytestmark = pytest.mark.thorough


@contextmanager
def refusing_server(code):
    body = f"<Error><Code>{code}</Code><Message>refused</Message></Error>".encode()

    class Handler(BaseHTTPRequestHandler):
        def do_HEAD(self):
            self.send_response(400)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()

        def do_GET(self):
            self.do_HEAD()
            self.wfile.write(body)

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def parquet(url, folder):
    login = {"aws_access_key_id": "tester", "aws_secret_access_key": "hunter2"}
    return fl.io.parquet(
        "s3://Bad_Name", s3=login | {"endpoint_url": url, "region_name": "us-east-1"}
    )


def iceberg(url, folder):
    properties = {
        "uri": f"sqlite:///{folder}/catalog",
        "warehouse": "s3://Bad_Name/lake",
        "s3.endpoint": url,
        "s3.region": "us-east-1",
        "s3.access-key-id": "tester",
        "s3.secret-access-key": "hunter2",
    }
    return fl.io.iceberg("lake", "shop.rows", properties=properties)


@pytest.mark.parametrize("sink", [parquet, iceberg])
@pytest.mark.parametrize(
    ("code", "error"),
    [("InvalidBucketName", fl.io.ConnectorError), ("ExpiredToken", ConnectionError)],
)
def test_both_sinks_stop_or_retry_with_the_servers_reason(sink, code, error, tmp_path):
    with (
        refusing_server(code) as url,
        pytest.raises(error, match=code),
        sink(url, tmp_path).open(run_of()),
    ):
        pass
