"""Records in batches, produced and consumed: through librdkafka and over plain sockets."""

from __future__ import annotations

from collections.abc import Iterator

from benchmarks import raw_loads, rdkafka
from benchmarks.loads.load import Load, Part, Size
from benchmarks.loads.topics import expect_records, fresh_topic, leader_ports
from benchmarks.servers import Server
from flowlog.records.batch import Codec

BATCHES_MAX = 5000


def through_librdkafka(value_bytes: int, partitions: int, codec: Codec = Codec.NONE) -> Load:
    """A C client in place of Python's, so that the broker is what is measured."""

    def run(server: Server, size: Size) -> Iterator[Part]:
        total = size.batch_bytes // value_bytes
        with fresh_topic(server, partitions) as topic:
            _touch_memory(size)
            produced = rdkafka.produce(
                server.port,
                topic,
                partitions=partitions,
                value_bytes=value_bytes,
                total=total,
                acks="all",
                settings={"compression.type": codec.name.lower()},
            )
            expect_records(server, [topic], total)
            yield Part("produce", "rec/s", produced)
            consumed = rdkafka.consume(server.port, topic, partitions=partitions, total=total)
            yield Part("consume", "rec/s", consumed)

    return Load("librdkafka, batches of 1 MB", _name(value_bytes, partitions, codec), run)


def over_a_socket(value_bytes: int, codec: Codec = Codec.NONE, *, batch_kb: int = 1000) -> Load:
    """Prebuilt bytes: nothing but the broker works. A fetch asks for one uncompressed batch's size."""

    def run(server: Server, size: Size) -> Iterator[Part]:
        with fresh_topic(server) as topic:
            ports = leader_ports(server, topic)
            _touch_memory(size)
            produced = raw_loads.produce_batches(
                ports,
                topic,
                value_bytes=value_bytes,
                total_bytes=min(size.batch_bytes, BATCHES_MAX * batch_kb * 1000),
                acks=-1,
                codec=codec,
                batch_bytes=batch_kb * 1000,
            )
            expect_records(server, [topic], produced.count)
            yield Part("produce", "rec/s", produced)
            fetched = raw_loads.fetch_repeatedly(
                ports[0],
                topic,
                records=produced.count,
                max_bytes=batch_kb * 1024,
                seconds=size.fetch_s,
            )
            yield Part("fetch", "rec/s", fetched)

    return Load(f"plain socket, batches of {batch_kb:,} KB", _name(value_bytes, 1, codec), run)


def _touch_memory(size: Size) -> None:
    """Write to as much memory as three copies and the client will take."""
    touch_memory(5 * size.batch_bytes)


def touch_memory(size_bytes: int) -> None:
    """Write to so much memory, and free it.

    A virtual machine may return free memory to its host. Getting it back halves the rate of whichever
    server happens to need it.
    """
    bytearray(b"x") * size_bytes


def _name(value_bytes: int, partitions: int, codec: Codec) -> str:
    plural = "s" if partitions > 1 else ""
    compression = f", {codec.name.lower()}" if codec else ""
    return f"{value_bytes} B, {partitions} partition{plural}{compression}, acks=all"
