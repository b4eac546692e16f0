"""`python -m benchmarks.slow_readers`: what clients that fetch much and read slowly cost the others.

Each reader asks for 40 MB of records, reads 64 kB every tenth of a second, hangs up after a second
and begins again. Beside them a client sends a record every millisecond, or as soon as the one before
is answered. An Apache Kafka takes part as in `benchmarks.broker`.
"""

from __future__ import annotations

import argparse
import os
import socket
import struct
import sys
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from benchmarks import report, wire
from benchmarks.loads.topics import fresh_topic
from benchmarks.measured import Measured
from benchmarks.raw_loads import produce_batches
from benchmarks.servers import KAFKA_PORT, FlowlogServer, KafkaServer, Server, resident_mb
from flowlog.base.ports import free_port

READ_BYTES = 65536
READ_EVERY_S = 0.1
PATIENCE_S = 1.0
PROBE_EVERY_S = 0.001
SAMPLE_EVERY_S = 0.02
_HEAD = ("", "memory gained", "p50 without", "p50 with", "p99 without", "p99 with")


@dataclass(frozen=True, slots=True)
class Cost:
    """What the slow readers did to one broker."""

    gained_mb: float
    without: Measured
    beside: Measured


class SlowReaders:
    """`with SlowReaders(...)`: so many clients fetch and dawdle until the block ends."""

    def __init__(self, port: int, topic: str, *, count: int, fetch_bytes: int) -> None:
        self._port = port
        self._request = wire.fetch_request(topic, 0, 0, max_bytes=fetch_bytes)
        self._count = count
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self.answered = threading.Event()
        """Each of them was sent the beginning of an answer."""

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._is_over.is_set():
            socks = [self._connect() for _ in range(self._count)]
            try:
                self._dawdle(socks)
            finally:
                for sock in socks:
                    sock.close()

    def _connect(self) -> socket.socket:
        sock = socket.socket()
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, READ_BYTES)
        sock.settimeout(30)
        sock.connect(("127.0.0.1", self._port))
        sock.sendall(self._request)
        return sock

    def _dawdle(self, socks: Sequence[socket.socket]) -> None:
        until = time.monotonic() + PATIENCE_S
        while time.monotonic() < until and not self._is_over.wait(READ_EVERY_S):
            for sock in socks:
                if not sock.recv(READ_BYTES):
                    raise ConnectionError("the broker closed the connection of a slow reader")
            self.answered.set()


class MemoryWatch:
    """`with MemoryWatch(pid) as watch: ...`; then `watch.gained_mb` is the most that was added."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._before_mb = self._most_mb = resident_mb(pid) or 0.0

    @property
    def gained_mb(self) -> float:
        return self._most_mb - self._before_mb

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._is_over.wait(SAMPLE_EVERY_S):
            self._most_mb = max(self._most_mb, resident_mb(self._pid) or 0.0)


def probe(port: int, topic: str, seconds: float) -> Measured:
    """One record every millisecond, one request in flight; how long each answer took."""
    request = wire.produce_request(topic, 0, wire.record_batch(1, b"x" * 100), acks=1)
    position = wire.produce_error_position(topic) - 4
    waits_ns: list[int] = []
    with wire.connect(port) as sock:
        started = now = time.perf_counter()
        while now < started + seconds:
            sock.sendall(request)
            (error,) = struct.unpack_from(">h", wire.read_response(sock), position)
            if error:
                raise RuntimeError(f"produce was refused with code {error}")
            answered = time.perf_counter()
            waits_ns.append(int((answered - now) * 1e9))
            time.sleep(max(0.0, now + PROBE_EVERY_S - answered))
            now = time.perf_counter()
        return Measured.of(len(waits_ns), now - started, waits_ns)


def measure(server: Server, *, readers: int, fetch_bytes: int, seconds: float) -> Cost:
    """The other client alone, then beside the slow readers."""
    with fresh_topic(server) as large, fresh_topic(server) as small:
        produce_batches(
            [server.port],
            large,
            value_bytes=1024,
            total_bytes=fetch_bytes + 2 * wire.BATCH_BYTES_MAX,
            acks=1,
        )
        probe(server.port, small, seconds / 4)
        without = probe(server.port, small, seconds)
        with (
            MemoryWatch(server.pid) as memory,
            SlowReaders(server.port, large, count=readers, fetch_bytes=fetch_bytes) as slow,
        ):
            beside = probe(server.port, small, seconds)
            slow.answered.wait(30)
        return Cost(memory.gained_mb, without, beside)


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure, print progress and the table."""
    options = _options(arguments)
    servers: list[Server] = [FlowlogServer()]
    if options.kafka_script:
        servers.append(
            KafkaServer(Path(options.kafka_script), options.kafka_port or free_port(KAFKA_PORT))
        )
    seconds, rounds = (0.5, 1) if options.quick else (options.seconds, options.rounds)
    print(report.machine(), flush=True)
    costs: dict[str, list[Cost]] = {server.name: [] for server in servers}
    try:
        for server in servers:
            server.start()
        for _ in range(rounds):
            for server in servers:
                cost = measure(
                    server,
                    readers=options.readers,
                    fetch_bytes=options.megabytes * 10**6,
                    seconds=seconds,
                )
                costs[server.name].append(cost)
                print(f"  {server.name:14} {_cells([cost])}", flush=True)
    finally:
        for server in servers:
            with suppress(Exception):
                server.discard()
    rows = [[name, *_cells(found)] for name, found in costs.items()]
    print(f"\n{report.markdown(_HEAD, rows)}")
    return 0


def _cells(costs: Sequence[Cost]) -> list[str]:
    """The medians, in the order of the head."""
    return [
        report.median_text([cost.gained_mb for cost in costs], "MB"),
        report.median_text([cost.without.p50_ms or 0 for cost in costs], "ms"),
        report.median_text([cost.beside.p50_ms or 0 for cost in costs], "ms"),
        report.median_text([cost.without.p99_ms or 0 for cost in costs], "ms"),
        report.median_text([cost.beside.p99_ms or 0 for cost in costs], "ms"),
    ]


def _options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.slow_readers", description=__doc__)
    parser.add_argument("--kafka-script", default=os.environ.get("FLOWLOG_KAFKA_SCRIPT"))
    parser.add_argument("--kafka-port", type=int, help="its port; a free one otherwise")
    parser.add_argument("--readers", type=int, default=20)
    parser.add_argument("--megabytes", type=int, default=40, help="that each of them fetches")
    parser.add_argument("--seconds", type=float, default=5.0, help="for each figure")
    parser.add_argument("--rounds", type=int, default=3, help="medians are printed")
    parser.add_argument("--quick", action="store_true", help="seconds, to see that it runs")
    return parser.parse_args(arguments)


if __name__ == "__main__":
    sys.exit(main())
