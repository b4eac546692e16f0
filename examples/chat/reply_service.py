"""A stand-in for a language model's service. Its reply repeats all that the user has said."""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

REQUESTS_PER_SECOND = 2
CHARACTERS_MAX = 1_000


class ReplyService(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, port: int, clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.refused_count = 0
        self._clock = clock
        self._lock = threading.Lock()
        self._admitted_times_s: list[float] = []

    def admit(self) -> bool:
        """Count a request, and say whether it is within the rate."""
        with self._lock:
            now_s = self._clock()
            recent_times_s = [time_s for time_s in self._admitted_times_s if time_s > now_s - 1]
            if len(recent_times_s) >= REQUESTS_PER_SECOND:
                self.refused_count += 1
                return False
            self._admitted_times_s = [*recent_times_s, now_s]
            return True


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        assert isinstance(self.server, ReplyService)
        turns = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        texts = [turn["content"] for turn in turns if turn["role"] == "user"]
        if not self.server.admit():
            self.send_response(429)
            self.send_header("Retry-After", "1")
            self.end_headers()
        elif len(texts[-1]) > CHARACTERS_MAX:
            self.send_error(413)
        else:
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps({"content": "you said: " + ", ".join(texts)}).encode())


if __name__ == "__main__":
    ReplyService(8078).serve_forever()
