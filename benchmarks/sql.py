"""`python -m benchmarks.sql`: filter, group and sum Nexmark's bids by `flowlog sql` and by DuckDB.

DuckDB reads the same events from a JSON Lines file. Both are timed from the start of their process to
its end. Every answer is checked.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, Final

import orjson
from google.protobuf.message_factory import GetMessageClass

import flowlog as fl
from benchmarks import report
from benchmarks.servers import FlowlogServer
from benchmarks.streams.drain import Drained, WrongAnswersError
from benchmarks.streams.events import bids_file, database, rows
from benchmarks.streams.programs.model import Bid
from benchmarks.streams.topics import create_input, publish
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.registry.schemas import Resolved, Schema, SchemaType, head_of
from flowlog.registry.server.decisions import register
from flowlog.registry.server.store import Store
from flowlog.registry.types import parse
from flowlog.schema.annotations import describe
from flowlog.schema.avro import avro_schema
from flowlog.streams.control.logs.type_log import publish_types
from flowlog.streams.transports.direct.transport import admin_of

QUERY: Final = "select channel, sum(price) as total from {} where price >= 1000 group by channel"
_PEER: Final = "DuckDB, from a file"
_DUCKDB: Final = """
import duckdb, json, sys
duckdb.execute("set enable_progress_bar = false")
for channel, total in duckdb.sql(sys.argv[1]).fetchall():
    print(json.dumps({"channel": channel, "total": total}))
"""
_MEASURE: Final = """
import os, sys, time
started_s = time.perf_counter()
_, status, used = os.wait4(os.posix_spawn(sys.argv[1], sys.argv[1:], os.environ), 0)
print([status, time.perf_counter() - started_s, used.ru_utime + used.ru_stime, used.ru_maxrss])
"""
"""A child's peak memory starts at its parent's, so a small process starts it."""
_PROTO: Final = """syntax = "proto3";
message Bid {
  int64 auction = 1; int64 bidder = 2; int64 price = 3; string channel = 4;
  string url = 5; int64 date_time = 6; string extra = 7;
}"""
_TOPICS: Final = {
    "JSON": "bids",
    "JSON with declared types": "declared_bids",
    "Avro": "avro_bids",
    "Protobuf": "protobuf_bids",
}


def run_query(arguments: Sequence[str], count: int, expected: Counter[Any]) -> Drained:
    """Run Python with these arguments. Raises WrongAnswersError."""
    command = [sys.executable, "-c", _MEASURE, sys.executable, *arguments]
    output = subprocess.check_output(command).splitlines()
    *found, (status, seconds, cpu_s, peak) = map(json.loads, output)
    if status or Counter((row["channel"], row["total"]) for row in found) != expected:
        raise WrongAnswersError(f"{arguments} ended with {status} and {len(found)} rows")
    peak_mb = peak * (1 if sys.platform == "darwin" else 1024) / 1e6
    return Drained(count, seconds, cpu_s, peak_mb)


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure and print the table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.sql", description=__doc__)
    parser.add_argument("--events", type=int, default=10_000_000)
    parser.add_argument("--rounds", type=int, default=3, help="medians are printed")
    parser.add_argument("--quick", action="store_true", help="few events, to see that it runs")
    options = parser.parse_args(arguments)
    count, rounds = (2_000, 1) if options.quick else (options.events, options.rounds)
    print(report.machine(), flush=True)
    server = FlowlogServer()
    server.start()
    try:
        with tempfile.TemporaryDirectory(prefix="flowlog-bench-") as folder:
            ways = _ways(f"127.0.0.1:{server.port}", Path(folder) / "events.jsonl", count)
            runs: dict[str, list[Drained]] = {name: [] for name in ways}
            for _ in range(rounds):
                for name, run in ways.items():
                    runs[name].append(run())
                    print(f"  {name}: {runs[name][-1].seconds:.2f} s", flush=True)
    finally:
        server.discard()
    print(f"\n{_table(runs)}")
    return 0


def _ways(bootstrap: str, path: Path, count: int) -> dict[str, Callable[[], Drained]]:
    bids, cluster = bids_file(count), Cluster(ClientSettings(bootstrap))
    with database() as db:
        db.execute(f"copy (from '{bids}') to '{path}' (format json)")
        expected = Counter(db.execute(QUERY.format(f"'{bids}'")).fetchall())
    create_input(bootstrap, *_TOPICS.values())
    encoders = _encoders(cluster)
    for name, topic in _TOPICS.items():
        encode = encoders.get(name, bytes)
        publish(bootstrap, topic, ((key, encode(value), at_ms) for key, value, at_ms in rows(bids)))
    app = fl.App("benchmark")
    app.table(app.topic("declared_bids", value=Bid), agg=fl.agg(total=fl.sum("price")), name="sums")
    publish_types(admin_of(cluster), app.topology())
    ours = ["-m", "flowlog", "sql", "-b", bootstrap, "-o", "jsonl"]
    ways = {f"flowlog sql, {name}": [*ours, QUERY.format(topic)] for name, topic in _TOPICS.items()}
    ways[_PEER] = ["-c", _DUCKDB, QUERY.format(f"'{path}'")]
    return {name: partial(run_query, one, count, expected) for name, one in ways.items()}


def _encoders(cluster: Cluster) -> dict[str, Callable[[bytes], bytes]]:
    """From a bid's JSON to its bytes in the other formats."""
    avro_head, avro = _register(cluster, json.dumps(avro_schema(describe(Bid), "Bid")), "AVRO")
    head, proto = _register(cluster, _PROTO, "PROTOBUF")
    message = GetMessageClass(proto.message_at([0]))
    return {
        "Avro": lambda bid: avro_head + avro.write(orjson.loads(bid)),
        "Protobuf": lambda bid: head + b"\0" + message(**orjson.loads(bid)).SerializeToString(),
    }


def _register(cluster: Cluster, text: str, form: SchemaType) -> tuple[bytes, Any]:
    """Returns the bytes that name the schema, and the parsed schema."""
    decide = partial(
        register, subject=form, schema=Schema(text, form), schema_id=None, version=None
    )
    with closing(Store(cluster)) as store:
        return head_of(store.change(decide).id), parse(Resolved(text, form))


def _table(runs: dict[str, list[Drained]]) -> str:
    rates = {name: median(one.rate for one in own) for name, own in runs.items()}
    lines = [
        [
            name,
            f"{median(one.seconds for one in own):.2f}",
            report.number(rates[name]),
            f"{rates[name] / rates[_PEER]:.2f}",
            f"{median(one.cpu_s for one in own):.2f}",
            f"{median(one.peak_mb or 0 for one in own):.0f}",
        ]
        for name, own in runs.items()
    ]
    header = ["", "seconds", "events/s", "times DuckDB's speed", "CPU seconds", "peak MB"]
    return report.markdown(header, lines)


if __name__ == "__main__":
    sys.exit(main())
