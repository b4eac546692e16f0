"""`python -m benchmarks.broker`: flowlog's broker beside an Apache Kafka, rounds interleaved.

Kafka takes part when `--kafka-script` or FLOWLOG_KAFKA_SCRIPT names a script that starts one
(`start`, `stop`, `wipe`, with PORT, PROFILE and NODES in the environment); otherwise flowlog runs alone.
Kafka does not sync before it acknowledges, so beside it flowlog runs with both durabilities.
"""

from __future__ import annotations

import argparse
import os
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from benchmarks import report
from benchmarks.loads import LOADS
from benchmarks.loads.load import FULL, QUICK, Load, Part, Size
from benchmarks.loads.warming import warm_up
from benchmarks.results import UNSYNCED, Results
from benchmarks.secure import SecuredServer
from benchmarks.servers import (
    KAFKA_PORT,
    BaselineServer,
    FlowlogCluster,
    FlowlogServer,
    KafkaServer,
    Server,
    cpu_seconds,
    resident_mb,
)
from flowlog.base.ports import free_port

KAFKA_CONTROLLER_OFFSET = 10_001
"""The script's controller listens on its PORT plus this."""
PROCESS = "the process"
IDLE_CORES = 0.1
IDLE_WAIT_S = 10.0


def measure(
    servers: Sequence[Server],
    loads: Sequence[Load],
    size: Size,
    rounds: int,
    *,
    warm_up_s: float = 0,
) -> Results:
    """Start the servers, run every load on each in turn `rounds` times, stop them.

    `warm_up_s`: how long Kafka may take to reach its full rate. flowlog needs no warm-up.
    """
    results = Results([server.name for server in servers])
    try:
        for name in ("first start until it answers", *["start again until it answers"] * rounds):
            for server in servers:
                _measure_start(server, name, results)
        for server in servers:
            if warm_up_s and server.name == KafkaServer.name:
                _warm(server, loads, size, warm_up_s)
        for number in range(rounds):
            for load in loads:
                # The order turns round by round: neither server is always the first.
                for server in servers if number % 2 == 0 else reversed(servers):
                    _wait_until_idle([other for other in servers if other is not server])
                    _measure_load(server, load, size, results)
        for server in servers:
            memory = resident_mb(*server.pids)
            if memory is not None:
                results.add(PROCESS, "memory after all loads", "MB", server.name, memory)
    finally:
        for server in servers:
            server.discard()
    return results


def _warm(server: Server, loads: Sequence[Load], size: Size, limit_s: float) -> None:
    started = time.monotonic()
    unsettled = warm_up(server, loads, size, limit_s=limit_s)
    print(f"{server.name} warmed up for {time.monotonic() - started:.0f} s", flush=True)
    for load in unsettled:
        print(f"  not settled, raise --warm-up: {load.area}, {load.name}", flush=True)


def _measure_start(server: Server, name: str, results: Results) -> None:
    server.stop()
    seconds = server.start()
    cpu_s = cpu_seconds(*server.pids)
    results.add(PROCESS, name, "s", server.name, seconds, cpu=cpu_s)
    memory = resident_mb(*server.pids)
    if memory is not None:
        results.add(PROCESS, "memory idle", "MB", server.name, memory)


def _wait_until_idle(servers: Sequence[Server]) -> None:
    """After its turn a server may still compile code or delete files, on the next one's cores."""
    pids = [pid for server in servers for pid in server.pids]
    deadline, step_s = time.monotonic() + IDLE_WAIT_S, 0.15
    while pids and time.monotonic() < deadline:
        before_s = cpu_seconds(*pids)
        time.sleep(step_s)  # CPU use is sampled over this time; no event says "idle".
        if cpu_seconds(*pids) - before_s <= IDLE_CORES * step_s:
            return


def _measure_load(server: Server, load: Load, size: Size, results: Results) -> None:
    os.sync()  # Nobody waits for the disk because of what another load has left to be written.
    before_s = cpu_seconds(*server.pids)
    for part in load.run(server, size):
        used_s = cpu_seconds(*server.pids) - before_s
        name = ": ".join(filter(None, (load.name, part.name)))
        _add(results, load.area, name, server, part, used_s)
        before_s = cpu_seconds(*server.pids)


def _add(results: Results, area: str, name: str, server: Server, part: Part, cpu_s: float) -> None:
    """A line for the rate or the time, and one for each percentile."""
    measured = part.measured
    memory = resident_mb(*server.pids)
    if part.unit == "s":
        value, said, cpu = measured.seconds, "s", cpu_s
    else:
        value, said, cpu = measured.rate, part.unit or "rec/s", cpu_s * 1e6 / measured.count
    print(f"  {server.name:12} {name}: {report.number(value)} {said}", flush=True)
    if part.unit:
        results.add(area, name, part.unit, server.name, value, cpu=cpu, memory_mb=memory)
    percentiles = {"p50": measured.p50_ms, "p99": measured.p99_ms}
    if not part.unit:
        percentiles["p99.9"] = measured.p999_ms
    for title, wait_ms in percentiles.items():
        if wait_ms is not None:
            results.add(area, f"{name}: {title}", "ms", server.name, wait_ms)


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure, print progress and the tables."""
    options = _options(arguments)
    servers = _secured_servers(options) if options.secure else _servers(options)
    loads = [load for load in LOADS if options.only in f"{load.area}, {load.name}"]
    size = QUICK if options.quick else FULL
    print(report.machine(), flush=True)
    rounds = 1 if options.quick else options.rounds
    results = measure(
        servers, loads, size, rounds, warm_up_s=0 if options.quick else options.warm_up
    )
    for area, table in results.tables():
        print(f"\n### {area[0].upper()}{area[1:]}\n\n{table}")
    return 0


def _servers(options: argparse.Namespace) -> list[Server]:
    count = options.brokers

    def flowlog(name: str, properties: dict[str, str]) -> Server:
        if count > 1:
            return FlowlogCluster(count, name, properties=properties)
        return FlowlogServer(name, processes=options.processes, properties=properties)

    servers = [flowlog("flowlog", {})]
    if options.kafka_script:
        servers.append(flowlog(UNSYNCED, {"durability": "replicated"}))
        port = options.kafka_port or free_port(KAFKA_PORT)
        servers.append(KafkaServer(Path(options.kafka_script), port, nodes=count))
    if options.baseline:
        servers.append(BaselineServer(options.baseline))
    return servers


def _secured_servers(options: argparse.Namespace) -> list[Server]:
    servers: list[Server] = [
        SecuredServer(lambda more: FlowlogServer(properties=more), free_port())
    ]
    if options.kafka_script:
        script, port = Path(options.kafka_script), options.kafka_port or free_port(KAFKA_PORT)
        controller = f"CONTROLLER://127.0.0.1:{port + KAFKA_CONTROLLER_OFFSET}"
        servers.append(
            SecuredServer(lambda more: KafkaServer(script, port, properties=more), port, controller)
        )
    return servers


def _options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.broker", description=__doc__)
    parser.add_argument("--kafka-script", default=os.environ.get("FLOWLOG_KAFKA_SCRIPT"))
    parser.add_argument("--kafka-port", type=int, help="its port; a free one otherwise")
    shape = parser.add_mutually_exclusive_group()
    shape.add_argument(
        "--processes", type=int, default=1, help="of flowlog, with one copy, beside one Kafka"
    )
    shape.add_argument("--brokers", type=int, default=1, help="3: clusters with three copies")
    shape.add_argument("--baseline", type=Path, help="a checkout of another version to compare")
    shape.add_argument("--secure", action="store_true", help="one broker with TLS, SASL and ACLs")
    parser.add_argument("--rounds", type=int, default=3, help="medians are printed")
    parser.add_argument(
        "--warm-up", type=float, default=160, help="the most seconds for Kafka's rates to settle"
    )
    parser.add_argument("--only", default="", help="loads whose area and name contain this")
    parser.add_argument("--quick", action="store_true", help="seconds, to see that it runs")
    return parser.parse_args(arguments)


if __name__ == "__main__":
    sys.exit(main())
