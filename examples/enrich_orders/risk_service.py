"""A stand-in for an outside service. It does its work, and then fails the first two answers to each key."""

from __future__ import annotations

import json
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any


class RiskService(ThreadingHTTPServer):
    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.requests: Counter[str] = Counter()
        self.mails: dict[str, Any] = {}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        service = self.server
        assert isinstance(service, RiskService)
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        key = self.headers["Idempotency-Key"]
        service.requests[key] += 1
        if self.path == "/mail":
            service.mails.setdefault(key, body)
        if body.get("total", 0) < 0:
            self.send_error(422)
        elif service.requests[key] == 1:
            self.send_error(503)
        elif service.requests[key] > 2:  # The second request loses its connection.
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps({"risk": min(1, body.get("total", 0) / 1000)}).encode())


if __name__ == "__main__":
    RiskService(8077).serve_forever()
