"""`python -m benchmarks.tiered`: tiered storage on a SeaweedFS on this machine; `weed` must be on the PATH.

read: librdkafka reads one partition from a broker that has just started, and boto3 downloads the same
objects. Both do so again through a relay that holds each request for 30 ms.
produce: librdkafka writes as fast as it can to a plain topic and to a tiered one. The S3 server
shares the cores, so its CPU time, divided by their number, is also taken off the elapsed time.
replace: one of three brokers starts on an empty disk, and again with ten times the remote history.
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
from pathlib import Path
from statistics import median
from typing import Any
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
from tests.e2e.waiting import wait_until
from tests.servers.s3 import BUCKET, S3Server

MB = 10**6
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
            columns = defaultdict(list)
            for column, row in parts[name](s3, size_mb * MB, rounds):
                columns[column].append(row)
            rows = [
                [label, *(report.number(median(one[label] for one in c)) for c in columns.values())]
                for label in row
            ]
            print(f"\n{report.markdown([name, *columns], rows)}", flush=True)
    return 0


# Reading


def _read(s3: S3Server, size_bytes: int, rounds: int) -> Rounds:
    direct = s3.settings["endpoint_url"]
    with (
        _delayed(int(direct.rpartition(":")[2])) as delayed,
        _server("read") as server,
        fresh_topic(server, 1, _tiered(size_bytes // 10, local_bytes=0)) as topic,
    ):
        _fill(f"127.0.0.1:{server.port}", topic, size_bytes)
        wait_until(lambda: not _local_sizes(server.data_dir), what="uploaded", deadline_s=WAIT_S)
        keys = [key for key in s3.keys("read/") if key.endswith(".log")]
        for column, url in [("direct", direct), ("30 ms added", delayed)] * rounds:
            server.stop()
            with patch.dict(os.environ, AWS_ENDPOINT_URL=url):
                server.start()
            touch_memory(size_bytes)
            one_s, four_s = (_download(s3, url, keys, threads) for threads in (1, 4))
            touch_memory(size_bytes)
            before_s = cpu_seconds(server.pid)
            read = rdkafka.consume(
                server.port, topic, partitions=1, total=size_bytes // VALUE_BYTES
            )
            row = {
                "download, one object at a time, MB/s": size_bytes / MB / one_s,
                "download, four at a time, MB/s": size_bytes / MB / four_s,
                "consumer, MB/s": size_bytes / MB / read.seconds,
                "consumer / one at a time": one_s / read.seconds,
                "consumer / four at a time": four_s / read.seconds,
                "broker, CPU s per GB": (cpu_seconds(server.pid) - before_s) * 1e9 / size_bytes,
                "broker, peak MB": peak_resident_mb(server.pid) or 0,
            }
            yield column, row


def _download(s3: S3Server, url: str, keys: list[str], threads: int) -> float:
    store = open_store(f"s3://{BUCKET}", s3.settings | {"endpoint_url": url})
    with closing(store), ThreadPoolExecutor(threads) as pool:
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


def _produce(s3: S3Server, size_bytes: int, rounds: int) -> Rounds:
    tiered = _tiered(size_bytes // 20, local_bytes=1)
    plain = {"segment.bytes": tiered["segment.bytes"]}
    with _server("produce") as server:
        for value_bytes in [100, VALUE_BYTES] * rounds:
            base, load = (
                _load(s3, server, one, size_bytes, value_bytes) for one in (plain, tiered)
            )
            own_s = load["seconds"] - load["s3_s"] / len(os.sched_getaffinity(0))
            row = {
                "plain, MB/s": size_bytes / MB / base["seconds"],
                "tiered, MB/s": size_bytes / MB / load["seconds"],
                "tiered / plain": base["seconds"] / load["seconds"],
                "the same without the S3 server's CPU": base["seconds"] / own_s,
                "uploaded meanwhile, %": 100 * load["uploaded"],
                "producer and broker, CPU s per GB, plain": base["cpu_s"] * 1e9 / size_bytes,
                "the same, tiered, until all is uploaded": load["cpu_s"] * 1e9 / size_bytes,
            }
            yield f"records of {value_bytes} bytes", row


def _load(
    s3: S3Server, server: FlowlogServer, config: dict[str, str], size_bytes: int, value_bytes: int
) -> Row:
    total = size_bytes // value_bytes
    with fresh_topic(server, 2, config) as topic:
        touch_memory(3 * size_bytes)
        s3_s, cpu_s = cpu_seconds(s3.pid), cpu_seconds(server.pid, os.getpid())
        seconds = rdkafka.produce(
            server.port, topic, partitions=2, value_bytes=value_bytes, total=total, acks="all"
        ).seconds
        s3_s, cpu_s = cpu_seconds(s3.pid) - s3_s, cpu_seconds(os.getpid()) - cpu_s
        early_count = _segment_count(s3, "produce")
        if "remote.storage.enable" in config:
            wait_until(
                lambda: len(_local_sizes(server.data_dir)) <= 2, what="uploaded", deadline_s=WAIT_S
            )
        cpu_s += cpu_seconds(server.pid)
        uploaded = early_count / max(1, _segment_count(s3, "produce"))
        expect_records(server, [topic], total)
    wait_until(lambda: not _segment_count(s3, "produce"), what="deleted", deadline_s=WAIT_S)
    return {"seconds": seconds, "s3_s": s3_s, "cpu_s": cpu_s, "uploaded": uploaded}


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
                before = time.perf_counter()
                new.start()
                wait_until(is_in_sync, what="in sync", deadline_s=WAIT_S)
                row = {
                    "from its start until it is in sync, s": time.perf_counter() - before,
                    "copied, MB": sum(_local_sizes(new.data_dir)) / MB,
                    "its peak memory, MB": peak_resident_mb(new.pid) or 0,
                    "the leader's memory, MB": resident_mb(leader.pid) or 0,
                }
                yield column, row


# What the parts share


def _properties(prefix: str) -> dict[str, str]:
    return {
        "remote.log.storage.url": f"s3://{BUCKET}/{prefix}",
        "remote.log.manager.task.interval.ms": "200",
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


def _segment_count(s3: S3Server, prefix: str) -> int:
    return sum(key.endswith(".index") for key in s3.keys(f"{prefix}/"))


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
