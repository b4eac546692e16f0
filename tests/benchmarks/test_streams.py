"""The stream benchmark notices wrong answers, and times a peer only when it is warm."""

from __future__ import annotations

import json
import struct
import venv
from pathlib import Path
from unittest.mock import Mock

import pytest

from benchmarks.streams.answers import difference
from benchmarks.streams.drain import Drained
from benchmarks.streams.events import CLOSING_MS, START_MS, auctions_file, bids_file, rows
from benchmarks.streams.frameworks import (
    FRAMEWORKS,
    Flowlog,
    Jvm,
    MissingToolError,
    Peer,
    python_with,
)
from benchmarks.streams.inputs import Input
from benchmarks.streams.jobs import JOBS
from benchmarks.streams.program import ProgramFailedError
from benchmarks.streams.results import Row, summaries
from benchmarks.streams.warm_up import warm_up
from tests.waiting import stretched

pytestmark = pytest.mark.thorough

PEER = Peer("peer", Jvm("flink", "0"))


def run(rate: int, compiler_share: float = 0.0) -> Drained:
    return Drained(rate, seconds=1.0, cpu_s=1.0, peak_mb=1.0, compiler_cpu_s=compiler_share)


@pytest.mark.parametrize(
    ("errors", "updates_windows", "is_right"),
    [
        pytest.param([0], False, True, id="right"),
        pytest.param([], False, False, id="missing"),
        pytest.param([1], False, False, id="wrong"),
        pytest.param([0, 0], False, False, id="repeated"),
        pytest.param([1, 0], True, True, id="the last update is right"),
        pytest.param([0, 1], True, False, id="the last update is wrong"),
    ],
)
def test_only_the_right_answer_passes(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    errors: list[int],
    updates_windows: bool,
    is_right: bool,
) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    source = Mock(bids=bids_file(100), auctions=auctions_file(100))
    source.register = lambda db: Input.register(source, db)
    bids = [json.loads(value) for _, value, at_ms in rows(source.bids) if at_ms < CLOSING_MS]
    highest = max(bid["price"] for bid in bids)
    output = Mock(
        keys=[b"all" + struct.pack(">q", START_MS)] * len(errors),
        values=[b'{"price": %d}' % (highest + error) for error in errors],
    )

    wrong = difference(JOBS["q7"], source, output, updates_windows=updates_windows)

    assert (wrong is None) == is_right


@pytest.mark.parametrize(
    ("rates", "thread_count", "is_settled"),
    [
        pytest.param({2: [10, 20, 21], 1: [15]}, 2, True, id="settles"),
        pytest.param({2: [20, 19], 1: [25]}, 1, True, id="one thread is faster"),
        pytest.param({2: [10, 20, 30, 40], 1: [15]}, 2, False, id="still rising"),
    ],
)
def test_a_warm_up_lasts_until_the_rate_settles_and_picks_the_faster_thread_count(
    rates: dict[int, list[int]], thread_count: int, is_settled: bool
) -> None:
    left = {count: list(own) for count, own in rates.items()}

    peer, has_settled = warm_up(PEER, lambda one: run(left[one.thread_count].pop(0)), [2, 1], 4)

    assert (peer.thread_count, has_settled) == (thread_count, is_settled)
    assert not any(left.values())


def test_a_warm_up_goes_on_while_the_jvm_compiles_for_a_tenth_of_its_time() -> None:
    shares = [0.5, 0.2, 0.1, 0.05, 0.04]

    warm_up(PEER, lambda _: run(100, shares.pop(0)), [2], 6)

    assert shares == [0.04]


@pytest.mark.parametrize(
    ("name", "thread_counts_run", "thread_count"), [("bytewax", [], 2), ("pathway", [2, 1], 1)]
)
def test_a_peer_without_a_jit_runs_only_to_compare_thread_counts(
    name: str, thread_counts_run: list[int], thread_count: int
) -> None:
    run_peer = Mock(side_effect=lambda one: run(100 // one.thread_count))

    peer, has_settled = warm_up(FRAMEWORKS[name], run_peer, [2, 1], 10)

    assert [call.args[0].thread_count for call in run_peer.call_args_list] == thread_counts_run
    assert (peer.thread_count, has_settled) == (thread_count, True)


@pytest.mark.parametrize(
    ("job", "full_count", "count"),
    [("q5", 80_000, 10_000), ("q1", 80_000, 80_000), ("q5", 500, 500)],
)
def test_a_peer_gets_fewer_events_in_its_slow_jobs(job: str, full_count: int, count: int) -> None:
    peer = Peer("peer", PEER.host, event_divisors={"q5": 8})

    assert peer.event_count(job, full_count) == count


def test_the_results_compare_flowlog_with_the_fastest_peer_and_with_each_python_peer() -> None:
    rates = {"flowlog": 600, "flink": 400, "quix-streams": 50, "bytewax": 200}
    rows = [Row("q1", FRAMEWORKS[name], [run(rate)]) for name, rate in rates.items()]
    rows.append(Row("q4", FRAMEWORKS["flowlog"], [run(100)]))

    text = summaries(rows)

    head = "\n\n|  | flowlog |\n|---|---|\n"
    assert "| map (q1) | 1.50 |" in text
    assert text.endswith(
        f"### Over Quix Streams{head}| map (q1) | 12.00 |\n\n"
        f"### Over Bytewax{head}| map (q1) | 3.00 |"
    )


def test_a_python_that_is_only_a_failing_stub_is_reported_as_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    stub = tmp_path / "python3.12"
    stub.write_text("#!/bin/sh\nexit 127\n")
    stub.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))

    with pytest.raises(MissingToolError, match=r"python3\.12 on the PATH, or micromamba"):
        python_with(["bytewax"], "3.12")


@pytest.mark.parametrize(("share", "cells"), [(0.09, ["100", "9.0%"]), (0.1, ["100†", "10.0%"])])
def test_the_results_have_the_share_of_compiling_and_mark_a_tenth(
    share: float, cells: list[str]
) -> None:
    row = Row("q5", PEER, [run(100, share)])

    lines = [line for line in summaries([row]).splitlines() if "(q5)" in line]

    assert [line.split("|")[2].strip() for line in (lines[0], lines[-1])] == cells


def test_a_row_that_pathway_retracts_is_no_answer() -> None:
    source = Mock()
    source.register = lambda db: db.execute(
        "create table payments as select 1 as region, 5 as amount, 'eur' as currency;"
        "create table rates as select 'eur' as currency, 2 as rate"
    )

    def is_right(*diffs: int) -> bool:
        values = [b'{"region":1,"total":10,"diff":%d}' % diff for diff in diffs]
        output = Mock(keys=[b"1"] * len(diffs), values=values)
        return difference(JOBS["rate_sums"], source, output, updates_windows=False) is None

    assert (is_right(1), is_right(1, -1), is_right(1, -1, 1)) == (True, False, True)


def test_a_baseline_runs_the_flowlog_of_its_interpreter(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    venv.create(tmp_path, symlinks=True)
    [packages] = tmp_path.glob("lib/python*/site-packages")
    (packages / "flowlog.py").write_text("raise SystemExit('the other flowlog')")
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[2]))

    with (
        Flowlog("baseline", python=tmp_path / "bin/python").running() as [worker],
        pytest.raises(ProgramFailedError, match="the other flowlog"),
    ):
        worker.wait_until(lambda: False, "end", stretched(30))
