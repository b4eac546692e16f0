"""Loads made of prebuilt bytes over plain sockets: what the broker can do, without a client."""

from __future__ import annotations

import select
import struct
import time
from collections import Counter, deque
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import cycle, islice
from socket import socket
from typing import Final

from benchmarks import wire
from benchmarks.measured import Measured
from benchmarks.values import json_values
from flowlog.records.batch import Codec

BATCHES_IN_FLIGHT: Final = 5
"""On each connection, as the Java client has by default."""


def produce_batches(
    ports: Sequence[int],
    topic: str,
    *,
    value_bytes: int,
    total_bytes: int,
    acks: int,
    codec: Codec = Codec.NONE,
    batch_bytes: int = wire.BATCH_BYTES_MAX,
) -> Measured:
    """Batches round the partitions; sizes are uncompressed. `ports`: of each partition's leader."""
    count = wire.records_per_batch(value_bytes, batch_bytes)
    batch = wire.batch_of(json_values(count, value_bytes), codec)
    requests = [wire.produce_request(topic, p, batch, acks=acks) for p in range(len(ports))]
    position = wire.produce_error_position(topic) - 4
    turns = max(1, total_bytes // batch_bytes)
    in_flight: Counter[socket] = Counter()
    with _connect_leaders(ports) as leaders:
        before = time.perf_counter()
        for sock, request in islice(cycle(zip(leaders, requests, strict=True)), turns):
            if in_flight[sock] == BATCHES_IN_FLIGHT:
                _check(wire.read_response(sock), position)
            else:
                in_flight[sock] += 1
            sock.sendall(request)
        for sock in in_flight.elements():
            _check(wire.read_response(sock), position)
        return Measured.of(turns * count, time.perf_counter() - before)


def fetch_repeatedly(
    port: int, topic: str, *, records: int, max_bytes: int, seconds: float
) -> Measured:
    """Read the `records` records of partition 0 again and again: one pass is too short to time."""
    offset = got = 0
    with wire.connect(port) as sock:
        before = time.perf_counter()
        while got < records or time.perf_counter() - before < seconds:
            sock.sendall(wire.fetch_request(topic, 0, offset, max_bytes=max_bytes))
            found = wire.fetched_records(wire.read_response(sock), topic)
            for next_offset, count in wire.whole_batches(found):
                offset = next_offset % records
                got += count
        return Measured.of(got, time.perf_counter() - before)


@contextmanager
def _connect_leaders(ports: Sequence[int]) -> Iterator[list[socket]]:
    """A socket for each partition. Partitions with the same leader share one, as in a client."""
    with ExitStack() as stack:
        sockets = {port: stack.enter_context(wire.connect(port)) for port in set(ports)}
        yield [sockets[port] for port in ports]


class _Lane:
    """One connection that keeps some requests in flight and notes how long each took."""

    def __init__(self, port: int, request: bytes, in_flight: int, error_position: int) -> None:
        self.sock = wire.connect(port)
        self._request = request
        self._in_flight = in_flight
        self._error_position = error_position
        self._sent_ns: deque[int] = deque()
        self._buffer = b""

    def fill(self) -> None:
        missing = self._in_flight - len(self._sent_ns)
        if missing:
            self._sent_ns.extend([time.perf_counter_ns()] * missing)
            self.sock.sendall(self._request * missing)

    def receive(self, waits_ns: list[int]) -> None:
        data = self.sock.recv(65536)
        if not data:
            raise ConnectionError("the broker closed the connection")
        now_ns = time.perf_counter_ns()
        buffer = self._buffer + data
        start = 0
        while len(buffer) - start >= 4:
            end = start + 4 + int.from_bytes(buffer[start : start + 4])
            if end > len(buffer):
                break
            at = start + self._error_position
            if buffer[at : at + 2] != b"\0\0":
                raise RuntimeError(f"produce was refused: {buffer[at : at + 2]!r}")
            waits_ns.append(now_ns - self._sent_ns.popleft())
            start = end
        self._buffer = buffer[start:]


def produce_singles(
    ports: Sequence[int], topic: str, *, connections: int, in_flight: int, seconds: float, acks: int
) -> Measured:
    """One record of 100 bytes a request; a closed loop of `connections` times `in_flight`.

    `ports`: of each partition's leader; the connections take the partitions in turn.
    """
    batch, position = wire.record_batch(1, b"x" * 100), wire.produce_error_position(topic)
    lanes = [
        _Lane(port, wire.produce_request(topic, index, batch, acks=acks), in_flight, position)
        for index, port in islice(cycle(enumerate(ports)), connections)
    ]
    waits_ns: list[int] = []
    try:
        with select.epoll() as poller:
            by_fd = {lane.sock.fileno(): lane for lane in lanes}
            for number, lane in by_fd.items():
                poller.register(number, select.EPOLLIN)
                lane.fill()
            before = time.perf_counter()
            while (elapsed := time.perf_counter() - before) < seconds:
                for number, _ in poller.poll(1.0):
                    by_fd[number].receive(waits_ns)
                    by_fd[number].fill()
            return Measured.of(len(waits_ns), elapsed, waits_ns)
    finally:
        for lane in lanes:
            lane.sock.close()


def _check(response: memoryview, error_position: int) -> None:
    (error,) = struct.unpack_from(">h", response, error_position)
    if error:
        raise RuntimeError(f"produce was refused with code {error}")
