"""`python -m benchmarks.tiered`: tiered storage on a SeaweedFS on this machine; `weed` must be on the PATH.

read: librdkafka reads one partition from a broker whose cache is empty, and boto3 downloads the same
objects. Both do so again through a relay that holds each request for 30 ms, and uses the cores too.
Target: half the speed of the download.

produce: librdkafka writes as fast as it can to a plain topic, and to one whose uploads are under way.
The S3 server shares the cores, so two estimates leave it out. "By the clock" takes its CPU time,
divided by the cores, off the elapsed time; that is too kind if cores were idle or uploads fell behind.
"By CPU time" counts the upload of every byte; that is too harsh if a core is free for it.
Each segment costs six requests, so these small ones cost more per GB than the default.
Target: 0.85 of the plain rate.

replace: one of three brokers starts on an empty disk, and again with ten times the remote history.
Target: its time and its memory change by at most a fifth.
"""

from __future__ import annotations

import argparse
import multiprocessing
import os
import select
import shutil
import socket
import socketserver
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from itertools import product
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple
from unittest.mock import patch

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks import rdkafka, report
from benchmarks.loads.batches import touch_memory
from benchmarks.loads.topics import expect_records, fresh_topic
from benchmarks.servers import FlowlogServer, cpu_seconds, peak_resident_mb, resident_mb
from flowlog.base.object_store.places import open_store
from flowlog.broker.storage.log_directory import METADATA_TOPIC_ID
from flowlog.testing.cluster_process import ClusterProcess
from tests.servers.s3 import BUCKET, S3Server
from tests.waiting import wait_until

MB = 10**6
GB = 10**9
VALUE_BYTES = 1_000
DELAY_S = 0.03
WAIT_S = 120

Row = dict[str, float]
Rounds = Iterator[tuple[str, Row]]
"""The figures of each round, with the name of their column."""


def main(arguments: list[str] | None = None) -> int:
    parts = {"read": _read, "produce": _produce, "replace": _replace}
    parser = argparse.ArgumentParser(prog="python -m benchmarks.tiered", description=__doc__)
    parser.add_argument("--mb", type=int, default=400, help="of each topic (default 400)")
    parser.add_argument("--rounds", type=int, default=3, help="cells are their medians")
    parser.add_argument("--only", choices=parts, action="append")
    parser.add_argument("--quick", action="store_true", help="to see that it runs")
    chosen = parser.parse_args(arguments)
    size_mb, rounds = (20, 1) if chosen.quick else (chosen.mb, chosen.rounds)
    print(report.machine())
    with S3Server() as s3, patch.dict(os.environ, s3.environment):
        s3.client.put_object(Bucket=BUCKET, Key="warm", Body=os.urandom(MB))  # Creates its volumes.
        for name in chosen.only or parts:
            columns = _medians(parts[name](s3, size_mb * MB, rounds))
            if name == "replace":
                short, long = columns.values()
                columns["ratio"] = {label: long[label] / short[label] for label in short}
            rows = [
                [label, *(report.number(column[label]) for column in columns.values())]
                for label in next(iter(columns.values()))
            ]
            print(f"\n{report.markdown([name, *columns], rows)}", flush=True)
    return 0


def _medians(rounds: Rounds) -> dict[str, Row]:
    columns = defaultdict(list)
    for column, row in rounds:
        columns[column].append(row)
    return {
        column: {label: median(row[label] for row in rows) for label in rows[0]}
        for column, rows in columns.items()
    }


# Reading


def _read(s3: S3Server, size_bytes: int, rounds: int) -> Rounds:
    direct = s3.settings["endpoint_url"]
    with (
        _delayed(int(direct.rpartition(":")[2])) as delayed,
        _server("read") as server,
        fresh_topic(server, 1, _tiered(size_bytes // 8, local_bytes=0)) as remote,
    ):
        _fill(f"127.0.0.1:{server.port}", remote, size_bytes)
        wait_until(lambda: not _local_sizes(server.data_dir), what="uploaded", deadline_s=WAIT_S)
        keys = [key for key in s3.keys("read/") if key.endswith(".log")]
        _download(s3, direct, keys, threads=4)  # Nobody pays for the S3 server's first read.
        with fresh_topic(server, 1, {}) as local:
            _fill(f"127.0.0.1:{server.port}", local, size_bytes)
            for column, url in [("direct", direct), ("30 ms added", delayed)] * rounds:
                server.stop()
                with patch.dict(os.environ, AWS_ENDPOINT_URL=url):
                    server.start()
                _consume(server, local, size_bytes)  # A broker loads code for its first requests.
                local_s, local_cpu_s = _consume(server, local, size_bytes)
                one_s, four_s = (_download(s3, url, keys, threads=count) for count in (1, 4))
                remote_s, remote_cpu_s = _consume(server, remote, size_bytes)
                row = {
                    "download, one object at a time, MB/s": size_bytes / MB / one_s,
                    "download, four at a time, MB/s": size_bytes / MB / four_s,
                    "consumer of local records, MB/s": size_bytes / MB / local_s,
                    "consumer of remote records, MB/s": size_bytes / MB / remote_s,
                    "remote / download, one at a time": one_s / remote_s,
                    "remote / download, four at a time": four_s / remote_s,
                    "broker, CPU s per GB, local": local_cpu_s * GB / size_bytes,
                    "broker, CPU s per GB, remote": remote_cpu_s * GB / size_bytes,
                    "broker, peak MB": peak_resident_mb(server.pid) or 0,
                }
                yield column, row


def _consume(server: FlowlogServer, topic: str, size_bytes: int) -> tuple[float, float]:
    """The elapsed time, and the broker's CPU time."""
    _settle(size_bytes)
    before_s = cpu_seconds(server.pid)
    read = rdkafka.consume(server.port, topic, partitions=1, total=size_bytes // VALUE_BYTES)
    return read.seconds, cpu_seconds(server.pid) - before_s


def _download(s3: S3Server, url: str, keys: list[str], *, threads: int) -> float:
    store = open_store(f"s3://{BUCKET}", s3.settings | {"endpoint_url": url})
    with closing(store), ThreadPoolExecutor(threads) as pool:
        store.read_range(keys[0], 0, 1)  # boto3 loads code for its first request.
        _settle(100 * MB)
        before = time.perf_counter()
        list(pool.map(lambda key: sum(map(len, store.read(key))), keys))
        return time.perf_counter() - before


@contextmanager
def _delayed(port: int) -> Iterator[str]:
    """The URL of a relay, in a process of its own."""
    handler: Any = partial(_relay, port)
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), handler) as relay:
        relay.socket.listen(128)
        process = multiprocessing.get_context("fork").Process(target=relay.serve_forever)
        process.start()
        try:
            yield f"http://127.0.0.1:{relay.server_address[1]}"
        finally:
            process.kill()
            process.join()


def _relay(port: int, client: socket.socket, *_: object) -> None:
    buffer = memoryview(bytearray(2**20))
    with suppress(OSError), socket.create_connection(("127.0.0.1", port)) as server:
        for one in client, server:
            one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while size := (source := select.select([client, server], [], [])[0][0]).recv_into(buffer):
            if source is client and bytes(buffer[:8]).startswith((b"GET /", b"PUT /", b"DELETE /")):
                time.sleep(DELAY_S)
            (client if source is server else server).sendall(buffer[:size])


# Producing


class _Load(NamedTuple):
    """The first four are of the timed records; the others of the whole topic, until it is uploaded."""

    seconds: float
    s3_cpu_s: float
    producer_cpu_s: float
    uploaded_meanwhile_bytes: int
    broker_cpu_s: float
    written_bytes: int
    uploaded_bytes: int


def _produce(s3: S3Server, size_bytes: int, rounds: int) -> Rounds:
    core_count = len(os.sched_getaffinity(0))
    with _server("produce") as server:
        _load(s3, server, size_bytes // 10, VALUE_BYTES, is_tiered=True)  # The broker loads code.
        for turn, value_bytes in product(range(rounds), (100, VALUE_BYTES)):
            loads = {
                is_tiered: _load(s3, server, size_bytes, value_bytes, is_tiered=is_tiered)
                for is_tiered in ((True, False) if turn % 2 else (False, True))
            }
            plain, tiered = loads[False], loads[True]
            own_s = tiered.seconds - (tiered.s3_cpu_s - plain.s3_cpu_s) / core_count
            producer_cpu = plain.producer_cpu_s * GB / size_bytes
            broker_cpu = plain.broker_cpu_s * GB / plain.written_bytes
            upload_cpu = (tiered.broker_cpu_s - plain.broker_cpu_s) * GB / tiered.uploaded_bytes
            plain_cpu = producer_cpu + broker_cpu
            row = {
                "plain, MB/s": size_bytes / MB / plain.seconds,
                "tiered, MB/s": size_bytes / MB / tiered.seconds,
                "uploads meanwhile, MB/s": tiered.uploaded_meanwhile_bytes / MB / tiered.seconds,
                "tiered / plain": plain.seconds / tiered.seconds,
                "without the S3 server, by the clock": plain.seconds / own_s,
                "without the S3 server, by CPU time": plain_cpu / (plain_cpu + upload_cpu),
                "producer, CPU s per GB": producer_cpu,
                "broker, CPU s per GB written": broker_cpu,
                "broker, more CPU s per GB uploaded": upload_cpu,
            }
            yield f"records of {value_bytes} bytes", row


def _load(
    s3: S3Server, server: FlowlogServer, size_bytes: int, value_bytes: int, *, is_tiered: bool
) -> _Load:
    """Half as much is written first, so that uploads run from the start. No segment is deleted."""
    total, first = size_bytes // value_bytes, max(size_bytes // 2, 5 * MB) // value_bytes
    config = {
        "remote.storage.enable": str(is_tiered).lower(),
        "segment.bytes": str(max(size_bytes // 8, 2**20)),
    }
    with fresh_topic(server, 2, config) as topic:
        produce = partial(
            rdkafka.produce, server.port, topic, partitions=2, value_bytes=value_bytes, acks="all"
        )
        _settle(3 * size_bytes)
        broker_s = cpu_seconds(server.pid)
        produce(total=first)
        if is_tiered:
            wait_until(lambda: any(_uploaded_sizes(s3)), what="uploading", deadline_s=WAIT_S)
        early_bytes = sum(_uploaded_sizes(s3))
        s3_s, producer_s = cpu_seconds(s3.pid), time.process_time()
        seconds = produce(total=total).seconds
        s3_s, producer_s = cpu_seconds(s3.pid) - s3_s, time.process_time() - producer_s
        meanwhile_bytes = sum(_uploaded_sizes(s3)) - early_bytes
        local = _local_sizes(server.data_dir)
        if is_tiered:  # Each partition's last segment stays open.
            wait_until(
                lambda: len(_uploaded_sizes(s3)) >= len(local) - 2,
                what="uploaded",
                deadline_s=WAIT_S,
            )
        broker_s, uploaded_bytes = cpu_seconds(server.pid) - broker_s, sum(_uploaded_sizes(s3))
        expect_records(server, [topic], first + total)
    wait_until(lambda: not _uploaded_sizes(s3), what="deleted", deadline_s=WAIT_S)
    written_bytes = (first + total) * value_bytes
    if is_tiered:  # As values, like all sizes here: without the records' headers.
        meanwhile_bytes = meanwhile_bytes * written_bytes // sum(local)
        uploaded_bytes = uploaded_bytes * written_bytes // sum(local)
    return _Load(
        seconds, s3_s, producer_s, meanwhile_bytes, broker_s, written_bytes, uploaded_bytes
    )


def _uploaded_sizes(s3: S3Server) -> list[int]:
    """Of the segments that have their index, which is written last."""
    listed = s3.client.list_objects_v2(Bucket=BUCKET, Prefix="produce/").get("Contents", ())
    sizes = {one["Key"]: one["Size"] for one in listed}
    stems = (key.removesuffix(".index") for key in sizes if key.endswith(".index"))
    return [sizes.get(f"{stem}.log", 0) for stem in stems]


# Replacing a broker


def _replace(s3: S3Server, size_bytes: int, rounds: int) -> Rounds:
    local_bytes = size_bytes // 20
    with (
        tempfile.TemporaryDirectory(prefix="flowlog-bench-") as folder,
        ClusterProcess(Path(folder), _properties("replace")) as cluster,
    ):
        leader, new = cluster.brokers[1], cluster.brokers[3]
        admin = AdminClient({"bootstrap.servers": leader.bootstrap, "log_level": 0})
        config = _tiered(2**20, local_bytes=local_bytes)
        topic = NewTopic("t", 1, replica_assignment=[[1, 2, 3]], config=config)
        admin.create_topics([topic])["t"].result()

        def is_in_sync() -> bool:
            return 3 in admin.list_topics("t", WAIT_S).topics["t"].partitions[0].isrs

        for remote_bytes, more_bytes in (
            (size_bytes // 10, local_bytes + size_bytes // 10),
            (size_bytes, size_bytes * 9 // 10),
        ):
            _fill(cluster.bootstrap, "t", more_bytes)
            wait_until(
                lambda: sum(_local_sizes(leader.data_dir)) <= local_bytes + 2**20,
                what="uploaded",
                deadline_s=WAIT_S,
            )
            column = f"{remote_bytes // MB} MB only on S3, in segments of 1 MB"
            for _ in range(rounds):
                new.stop()
                wait_until(lambda: not is_in_sync(), what="out of sync")
                shutil.rmtree(new.data_dir)
                _settle(200 * MB)
                before = time.perf_counter()
                new.start()
                wait_until(is_in_sync, what="in sync", deadline_s=WAIT_S)
                seconds = time.perf_counter() - before
                if not (copied_bytes := sum(_local_sizes(new.data_dir))):
                    raise RuntimeError("the new broker is listed as in sync, but has no records")
                row = {
                    "from its start until it is in sync, s": seconds,
                    "copied, MB": copied_bytes / MB,
                    "its peak memory, MB": peak_resident_mb(new.pid) or 0,
                    "the leader's memory, MB": resident_mb(leader.pid) or 0,
                }
                yield column, row


# What the parts share


def _properties(prefix: str) -> dict[str, str]:
    return {
        "remote.log.storage.url": f"s3://{BUCKET}/{prefix}",
        "remote.log.manager.task.interval.ms": "500",
        "log.segment.delete.delay.ms": "0",
    }


@contextmanager
def _server(prefix: str) -> Iterator[FlowlogServer]:
    server = FlowlogServer(properties=_properties(prefix))
    try:
        server.start()
        yield server
    finally:
        server.discard()


def _tiered(segment_bytes: int, *, local_bytes: int) -> dict[str, str]:
    return {
        "remote.storage.enable": "true",
        "segment.bytes": str(max(segment_bytes, 2**20)),
        "local.retention.bytes": str(local_bytes),
    }


def _fill(bootstrap: str, topic: str, size_bytes: int) -> None:
    """The values are random, because the S3 server may compress."""
    values = [os.urandom(VALUE_BYTES) for _ in range(10_000)]
    producer = Producer(
        {"bootstrap.servers": bootstrap, "linger.ms": 50, "enable.idempotence": True}
    )
    for left in range(size_bytes // VALUE_BYTES, 0, -len(values)):
        for value in values[:left]:
            producer.produce(topic, value)
        if producer.flush(WAIT_S):
            raise TimeoutError("not all records were acknowledged")


def _settle(memory_bytes: int) -> None:
    """Keep the writes of earlier steps, and the machine's first use of memory, out of a timing."""
    os.sync()
    touch_memory(memory_bytes)


def _local_sizes(data_dir: Path) -> list[int]:
    """Of the topics' segments that are not empty."""
    while True:
        with suppress(FileNotFoundError):
            files = (
                one
                for one in data_dir.glob("*-[01]/*.log")
                if str(METADATA_TOPIC_ID) not in str(one)
            )
            return [size for file in files if (size := file.stat().st_size)]


if __name__ == "__main__":
    raise SystemExit(main())
