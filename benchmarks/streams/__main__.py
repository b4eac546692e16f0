"""`python -m benchmarks.streams`: flowlog's streams beside its peers, on one broker.

The broker is flowlog's; an Apache Kafka when `--kafka-script` or FLOWLOG_KAFKA_SCRIPT names a
script that starts one; or the one that `--bootstrap` names.
"""

from __future__ import annotations

import argparse
import os
import signal
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import median

from benchmarks import report
from benchmarks.servers import KAFKA_PORT, FlowlogServer, KafkaServer
from benchmarks.streams.bare import FUNCTIONS, bare_loop_us
from benchmarks.streams.drain import Drained, WrongAnswersError, drain
from benchmarks.streams.frameworks import FRAMEWORKS, Flowlog, Framework, Peer, close_peers
from benchmarks.streams.inputs import Input, Inputs
from benchmarks.streams.jobs import JOBS, QUERIES, RESTORE
from benchmarks.streams.program import ProgramFailedError
from benchmarks.streams.programs.flowlog_views import VIEWS
from benchmarks.streams.restore import restore
from benchmarks.streams.results import RISING, UNSETTLED, Row, label, summaries, table
from benchmarks.streams.warm_up import has_settled, warm_up
from flowlog.base.ports import free_port

_QUICK_EVENTS = 2_000
# All threads or processes of a run join before any of them gets a task.
_PROPERTIES = {"group.initial.rebalance.delay.ms": "500"}


class Benchmark:
    """Measures one job after another on a broker."""

    def __init__(self, options: argparse.Namespace, bootstrap: str, server_pid: int | None) -> None:
        self._options, self._bootstrap, self._server_pid = options, bootstrap, server_pid
        self._inputs = Inputs(bootstrap)
        self.failed: list[Row] = []

    def measure(self, job: str) -> list[Row]:
        """Warm the peers, then run the rounds. Each round reverses the order of the frameworks."""
        rows = [Row(job, framework) for framework in self._frameworks(job)]
        for row in rows:
            with self._noting_failure(row):
                self._warm_up(row)
        for number in range(self._options.rounds):
            for row in rows if number % 2 else reversed(rows):
                is_skipped = self._options.skip_slower and row.is_far_behind(rows)
                if row not in self.failed and not is_skipped:
                    with self._noting_failure(row):
                        row.rounds.append(self._run(job, f"round {number + 1}", row.framework))
        self._add_notes(job, [row for row in rows if row.rounds])
        return rows

    def _frameworks(self, job: str) -> Iterator[Framework]:
        for name in self._options.frameworks.split(","):
            if name.startswith("flowlog-views") and job not in VIEWS:
                continue
            if isinstance(framework := FRAMEWORKS[name], Peer) and job not in framework.jobs:
                continue
            if job != RESTORE or name != "flowlog-2":
                yield framework
        if self._options.baseline:
            yield Flowlog("baseline", python=self._options.baseline)

    def _warm_up(self, row: Row) -> None:
        if not isinstance(row.framework, Peer):
            return
        options, run = self._options, partial(self._run, row.job, "warm-up")
        row.framework, is_settled = warm_up(
            replace(row.framework, state=options.peer_state or row.framework.state),
            run,
            [int(count) for count in options.threads.split(",")],
            options.warm_ups,
        )
        if not is_settled:
            row.notes.append(UNSETTLED)

    def _run(self, job: str, stage: str, framework: Framework) -> Drained:
        deadline_s = self._options.deadline
        if job == RESTORE:
            done = restore(framework, self._bootstrap, self._options.keys, deadline_s=deadline_s)
        else:
            source, pid = self._input(job, framework), self._server_pid
            done = drain(
                framework, job, self._bootstrap, source, deadline_s=deadline_s, server_pid=pid
            )
        print(
            f"  {job}, {stage}, {label(framework)}: {report.number(done.rate)} a second, "
            f"{done.cpu_us:.2f} µs, {done.peak_mb or 0:.0f} MB, "
            f"{report.number(done.count)} in {done.seconds:.1f} s"
            + (f", {done.compiler_share:.1%} of CPU compiling" if done.compiler_cpu_s else ""),
            flush=True,
        )
        return done

    def _input(self, job: str, framework: Framework) -> Input:
        count = self._options.events or JOBS[job].event_count
        if not isinstance(framework, Peer):
            return self._inputs.of(job, count)
        count = framework.event_count(job, count)
        return self._inputs.of(job, count, as_debezium=framework.reads_debezium)

    def _add_notes(self, job: str, rows: Sequence[Row]) -> None:
        bare_us = 0.0
        for row in rows:
            if isinstance(row.framework, Peer):
                if row.framework.has_jit and len(row.rounds) > 1 and not has_settled(row.rates):
                    row.notes.append(RISING)
            elif job in FUNCTIONS:
                bare_us = bare_us or bare_loop_us(job, self._input(job, row.framework).bids)
                times = median(done.cpu_us for done in row.rounds) / bare_us
                row.notes.append(f"{times:.2f} times the bare loop's {bare_us:.2f} µs")

    @contextmanager
    def _noting_failure(self, row: Row) -> Iterator[None]:
        """A row that fails has no figures, and the other rows go on."""
        try:
            yield
        except (ProgramFailedError, WrongAnswersError) as error:
            print(f"  {row.job} failed in {row.framework.name}: {error}", flush=True)
            row.rounds.clear()
            row.notes.append("failed")
            self.failed.append(row)


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure, and print each run and the table. Returns 1 if a run has failed."""
    options = _options(arguments)
    print(report.machine(), flush=True)
    rows: list[Row] = []
    with ExitStack() as stack:
        if options.bootstrap:
            benchmark = Benchmark(options, options.bootstrap, None)
        else:
            server = _server(options)
            server.start()
            stack.callback(server.discard)
            benchmark = Benchmark(options, f"127.0.0.1:{server.port}", server.pid)
        stack.callback(close_peers)
        for job in options.jobs.split(","):
            rows += benchmark.measure(job)
            if options.save:
                options.save.write_text(f"{table(rows)}\n", encoding="utf-8")
    print(f"\n{table(rows)}\n\n{summaries(rows)}")
    return 1 if benchmark.failed else 0


def _server(options: argparse.Namespace) -> KafkaServer | FlowlogServer:
    if options.kafka_script:
        port = options.kafka_port or free_port(KAFKA_PORT)
        return KafkaServer(Path(options.kafka_script), port, properties=_PROPERTIES)
    return FlowlogServer(properties=_PROPERTIES)


def _options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.streams", description=__doc__)
    parser.add_argument("--bootstrap", help="HOST:PORT of a broker that runs already")
    parser.add_argument("--kafka-script", default=os.environ.get("FLOWLOG_KAFKA_SCRIPT"))
    parser.add_argument("--kafka-port", type=int, help="its port; a free one otherwise")
    parser.add_argument("--events", type=int, help="each job has its own default")
    parser.add_argument("--keys", type=int, default=1_000_000, help="of a store to restore")
    parser.add_argument("--rounds", type=int, default=3, help="medians are printed")
    parser.add_argument(
        "--frameworks",
        default="flowlog,flowlog-2,kafka-streams,flink,quix-streams,bytewax,pathway",
        help=", ".join(FRAMEWORKS),
    )
    parser.add_argument(
        "--threads",
        default="2,1",
        help="the thread counts that each peer tries; one with processes takes the first",
    )
    parser.add_argument("--warm-ups", type=int, default=10, help="the most for each JVM and job")
    parser.add_argument(
        "--skip-slower",
        action="store_true",
        help="no more rounds for a peer that is far behind the other, and likewise for flowlog",
    )
    parser.add_argument("--peer-state", choices=("heap", "rocksdb"), help="in place of its default")
    parser.add_argument("--save", type=Path, metavar="FILE", help="gets the table after each job")
    parser.add_argument("--baseline", type=Path, metavar="PYTHON", help="that of another flowlog")
    parser.add_argument("--jobs", default=",".join(QUERIES), help=", ".join([*JOBS, RESTORE]))
    parser.add_argument("--deadline", type=float, default=600.0, help="seconds for one run")
    parser.add_argument("--quick", action="store_true", help="few events, to see that it runs")
    options = parser.parse_args(arguments)
    for names, known in (options.jobs, [*JOBS, RESTORE]), (options.frameworks, [*FRAMEWORKS]):
        if unknown := set(names.split(",")).difference(known):
            parser.error(f"{min(unknown)} is not one of {', '.join(known)}")
    if options.quick:
        options.events = options.keys = _QUICK_EVENTS
        options.rounds, options.warm_ups, options.threads = 1, 0, "2"
    return options


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Remove the data then, too.
    sys.exit(main())
