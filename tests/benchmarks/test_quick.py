"""The benchmarks run: at a tiny size, on flowlog alone, and no time can fail."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.waiting import stretched

ROOT = Path(__file__).parent.parent.parent


def _run(module: str, *arguments: str) -> str:
    environment = {k: v for k, v in os.environ.items() if k != "FLOWLOG_KAFKA_SCRIPT"}
    done = subprocess.run(
        [sys.executable, "-m", module, "--quick", *arguments],
        cwd=ROOT,
        env=environment,
        capture_output=True,
        text=True,
        timeout=stretched(300),
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.e2e
@pytest.mark.thorough
def test_the_broker_benchmark_prints_its_table() -> None:
    table = _run("benchmarks.broker")

    for line in (
        "100 B, 6 partitions, acks=all: consume",
        "100 B, 1 partition, lz4, acks=all: consume",
        "100 B, 1 partition, zstd, acks=all: fetch",
        "50 connections, 1 in flight, acks=all: p99",
        "end to end at 1,000 rec/s: p99.9",
        "create 10 topics of 2 partitions",
        "first record: new group, classic protocol",
        "first record: new group, consumer protocol",
        "memory idle",
    ):
        assert f"{line} |" in table


@pytest.mark.e2e
@pytest.mark.slow
def test_the_broker_benchmark_runs_with_tls_a_login_and_acls() -> None:
    table = _run("benchmarks.broker", "--secure", "--only", "1024 B, 1 partition")

    assert "acks=all: consume |" in table
    assert "acks=all: fetch |" in table


@pytest.mark.e2e
@pytest.mark.thorough
def test_the_benchmark_of_worker_metrics_prints_their_cost() -> None:
    assert "metrics cost" in _run("benchmarks.worker_metrics")


@pytest.mark.e2e
@pytest.mark.slow
def test_the_benchmark_of_bursts_gets_each_result_once() -> None:
    assert "1,000 timers fire" in _run("benchmarks.bursts")


@pytest.mark.e2e
@pytest.mark.slow
def test_the_benchmark_of_indexes_prints_its_table() -> None:
    assert "| ranking |" in _run("benchmarks.indexes")


@pytest.mark.e2e
@pytest.mark.slow
def test_the_benchmark_of_queries_by_key_prints_its_table() -> None:
    assert "| SQL by key |" in _run("benchmarks.key_queries")


@pytest.mark.e2e
@pytest.mark.slow
def test_the_benchmark_of_async_steps_prints_its_table() -> None:
    assert "| fast | this |" in _run("benchmarks.async_steps", "--only", "fast")


@pytest.mark.e2e
@pytest.mark.slow
def test_the_benchmark_of_commands_prints_its_table() -> None:
    assert "| execute |" in _run("benchmarks.commands")


@pytest.mark.e2e
@pytest.mark.slow
def test_the_benchmark_of_metrics_prints_its_table() -> None:
    assert "| 20 topics: a scrape |" in _run("benchmarks.metrics")


@pytest.mark.e2e
@pytest.mark.slow
def test_the_benchmark_of_the_console_prints_its_table() -> None:
    assert "| 20 topics: a page of the list |" in _run("benchmarks.console")


@pytest.mark.e2e
@pytest.mark.thorough
def test_the_durability_benchmark_prints_its_ratios() -> None:
    table = _run("benchmarks.durability")

    assert "| default (fsync) | replicated | ratio |" in table
    for line in ("commands, 100 callers", "stream job q1"):
        assert f"| {line} |" in table
    assert "syncs in a row" in table


@pytest.mark.e2e
@pytest.mark.thorough
def test_slow_readers_do_not_have_what_they_fetch_kept_in_memory() -> None:
    """Ten of them fetch 20 MB each."""
    table = _run("benchmarks.slow_readers", "--readers", "10", "--megabytes", "20")

    found = re.search(r"^\| flowlog \| (\S+) MB", table, re.MULTILINE)
    assert found is not None, table
    assert float(found[1]) < 50


@pytest.mark.e2e
@pytest.mark.slow
def test_the_scale_benchmark_prints_its_table() -> None:
    table = _run("benchmarks.scale")

    for line in ("start after a clean stop", "open files idle", "memory idle", "start with 10 GB"):
        assert f"| {line}" in table


@pytest.mark.e2e
@pytest.mark.thorough
def test_the_streams_benchmark_gets_the_right_answers_and_prints_its_table() -> None:
    jobs = "q1,q5,q11,q4,frames,restore"
    table = _run("benchmarks.streams", "--frameworks", "flowlog", "--jobs", jobs)

    for job in ("(q1)", "(q5)", "(q11)", "(q4)", "on frames", "restore of a store, keys"):
        assert re.search(rf"{re.escape(job)} \| flowlog \| \d", table)
    assert "times the bare loop" in table


@pytest.mark.e2e
@pytest.mark.slow
def test_the_other_stream_jobs_get_the_right_answers_in_two_processes() -> None:
    table = _run(
        "benchmarks.streams", "--frameworks", "flowlog-2", "--jobs", "q2,q7,q17,fold,large"
    )

    assert len(re.findall(r"\| flowlog, 2 processes \| \d", table)) == 5


@pytest.mark.e2e
@pytest.mark.servers
@pytest.mark.slow
@pytest.mark.parametrize(("peer", "job_count"), [("quix-streams", 8), ("bytewax", 9)])
def test_a_python_peer_gets_the_right_answers_in_two_processes(peer: str, job_count: int) -> None:
    """The first run installs the peer."""
    table = _run("benchmarks.streams", "--frameworks", peer)

    assert len(re.findall(r"\(processes: 2\) \| \d", table)) == job_count


@pytest.mark.e2e
@pytest.mark.slow
def test_the_view_with_two_joins_gets_the_right_answers() -> None:
    assert "two joins" in _run("benchmarks.streams", "--frameworks", "flowlog", "--jobs", "revenue")


@pytest.mark.e2e
@pytest.mark.slow
def test_the_runs_on_files_get_the_right_answers() -> None:
    assert "| join | " in _run("benchmarks.run_cost", "--rounds", "1")


@pytest.mark.e2e
@pytest.mark.slow
def test_the_sql_benchmark_gets_the_right_answers_and_prints_its_table() -> None:
    assert "| DuckDB, from a file | " in _run("benchmarks.sql")


@pytest.mark.e2e
@pytest.mark.slow
def test_the_benchmark_of_panels_gets_the_right_answers() -> None:
    assert "| flowlog | seen | " in _run("benchmarks.panels")


@pytest.mark.e2e
@pytest.mark.slow
def test_the_benchmark_of_acl_changes_prints_their_time() -> None:
    assert "\n| 10 | " in _run("benchmarks.acl_change")


@pytest.mark.e2e
@pytest.mark.slow
def test_the_benchmark_of_backups_prints_its_table() -> None:
    assert "| backup, peak MB |" in _run("benchmarks.backup")


@pytest.mark.e2e
@pytest.mark.slow
def test_the_benchmarks_of_files_print_their_tables() -> None:
    assert re.search(r"^csv +csv +\d", _run("benchmarks.loading"), re.MULTILINE)
    assert re.search(r"^parquet +\d", _run("benchmarks.exporting"), re.MULTILINE)


@pytest.mark.e2e
@pytest.mark.servers
@pytest.mark.slow
def test_the_benchmark_of_tiered_storage_prints_its_tables() -> None:
    assert _run("benchmarks.tiered").count("|---|---|---|") == 3


@pytest.mark.servers
@pytest.mark.slow
def test_the_benchmark_of_serving_prints_its_tables() -> None:
    assert "| commands, 100 callers |" in _run("benchmarks.serving")
    assert "| a backlog beside 100 callers |" in _run("benchmarks.serving", "--flood")
    beside_itself = _run("benchmarks.serving", "--baseline", sys.executable)
    assert "| 100 callers: CPU ms of worker |" in beside_itself


@pytest.mark.e2e
@pytest.mark.thorough
def test_chats_and_commands_are_answered_beside_a_slow_call() -> None:
    assert "| ms of a command beside a slow payment" in _run("benchmarks.slow_calls")


@pytest.mark.e2e
@pytest.mark.thorough
def test_a_shop_takes_orders_during_an_outage() -> None:
    assert "| 200 |" in _run("benchmarks.outage")
