"""Edits to the tutorial's app under a real `flowlog dev`. The decisions are tested in memory."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.cli.dev_edits import EDITS, FOLD, edit, results, without_emptied_columns, write_tutorial
from tests.cli.test_dev_process import WAIT_S, Dev, accepts, wait_until
from tests.cli.test_dev_process import dev as dev
from tests.process import Process

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.skipif(sys.platform == "win32", reason="stops by signals"),
]

CATCH_UP = """
import sys
from flowlog.cli.main import main
from cafe import app

main(["-b", sys.argv[1], "consume", "sales", "--from", "start", "-n", "6", "--quiet"])
with app.connect(sys.argv[1]) as client:
    client.caught_up()
"""
DOUBLED = {FOLD: "    return total + 2 * sale.price\n"}
RECOMPUTED = r": recomputed .* from 6 records in "


class Cafe:
    """`flowlog dev cafe.py --data data`, in a folder with the tutorial's files."""

    def __init__(self, start: Callable[..., Dev], folder: Path) -> None:
        self._start, self.folder = start, folder

    def start(self, *arguments: str, **options: int) -> Dev:
        arguments = "cafe.py", "--data", "data", "--http", "127.0.0.1:0", *arguments
        self.dev = self._start(*arguments, cwd=self.folder, **options)
        self.bootstrap = self.dev.wait_line(r"  kafka +(\S+)")[1]
        self.http = self.dev.wait_line(r"  queries +http://([^/]+)")[1]
        return self.dev

    def caught_up(self) -> dict[str, object]:
        self.dev.wait_line("worker started")
        command = sys.executable, "-B", "-c", CATCH_UP, self.bootstrap
        subprocess.run(command, cwd=self.folder, check=True, timeout=WAIT_S, capture_output=True)
        return self.results()

    def results(self) -> dict[str, object]:
        return results(self.folder, self.http)

    def save(self, replacements: dict[str, str], file: str = "cafe.py") -> None:
        edit(self.folder / file, replacements)
        self.dev.wait_line(f"^{file} changed")

    def totals(self) -> list[str]:
        found = self.results()
        position = [name for name, _, _ in found["columns"]].index("value")
        return [row[position] for row in found["sink"]]

    def of_fresh_run(self) -> dict[str, object]:
        folder = self.folder.with_name("fresh")
        shutil.rmtree(folder, ignore_errors=True)
        shutil.copytree(
            self.folder, folder, ignore=shutil.ignore_patterns("data", "*.db*", "__py*")
        )
        fresh = Cafe(self._start, folder)
        fresh.start("--no-reload")
        found = fresh.caught_up()
        assert fresh.dev.end(signal.SIGINT) == 0
        return found


@pytest.fixture
def cafe(dev: Callable[..., Dev], tmp_path: Path) -> Cafe:
    write_tutorial(tmp_path / "cafe")
    return Cafe(dev, tmp_path / "cafe")


@pytest.mark.slow
def test_after_each_of_twenty_edits_tables_and_sink_equal_those_of_a_fresh_run(cafe: Cafe) -> None:
    cafe.start()
    before = cafe.caught_up()
    assert len(EDITS) == 20
    for name, file, replacements in EDITS:
        line_count = len(cafe.dev.seen)
        cafe.save(replacements, file)
        if name == "a comment":
            after = cafe.caught_up()
            assert not [
                one for one in cafe.dev.seen[line_count:] if re.search("recomput|kept", one)
            ]
        else:
            cafe.dev.wait_line(RECOMPUTED)
            after = cafe.results()
        fresh = cafe.of_fresh_run()
        assert without_emptied_columns(after, fresh["columns"]) == fresh, name
        assert after["sink"], name
        assert (after == before) == (name in ("a comment", "call another module")), name
        before = after
    assert cafe.dev.end(signal.SIGINT) == 0


@pytest.mark.thorough
def test_a_save_recomputes_and_code_that_fails_on_a_record_leaves_the_state(cafe: Cafe) -> None:
    cafe.start()
    first = cafe.caught_up()
    assert cafe.totals() == ["7.70", "6.30"]

    cafe.save({FOLD: "    return total + 1 / (sale.price - Decimal('4.20'))\n"})
    cafe.dev.wait_line(r"^error\[.*DivisionByZero")
    cafe.dev.wait_line("^the earlier code keeps running, and its state is unchanged$")
    assert cafe.results() == first

    cafe.save({"1 / (sale.price - Decimal('4.20'))": "2 * sale.price"})
    cafe.dev.wait_line(
        r"^revenue has changed: recomputed revenue, sold and takings from 6 records in [\d.]+ s,"
        r" and rewrote revenue in sqlite:///cafe.db$"
    )
    assert cafe.totals() == ["15.40", "12.60"]

    cafe.save({'value=Sale, key="shop"': 'value=Sale, key="item"'})
    cafe.dev.wait_line("^source sales has changed" + RECOMPUTED)
    assert [row[0] for row in cafe.results()["sink"]] == ["cake", "coffee", "tea"]
    assert cafe.dev.end(signal.SIGINT) == 0


@pytest.mark.thorough
def test_a_loss_needs_a_yes_at_a_terminal_and_without_one_the_state_is_kept(cafe: Cafe) -> None:
    cafe.start()
    cafe.caught_up()
    (cafe.folder / "incoming/first.csv").unlink()
    cafe.save({'value=Sale, key="shop"': 'value=Sale, key="item"'})
    cafe.dev.wait_line("^kept the state, although source sales has changed: there is no terminal")
    assert "first.csv" in cafe.dev.seen[-1]
    cafe.caught_up()
    assert cafe.totals() == ["7.70", "6.30"]
    assert cafe.dev.end(signal.SIGINT) == 0

    keyboard, terminal = os.openpty()
    cafe.start(stdin=terminal).wait_line(r"^Recompute\? \[y/N]$")
    os.write(keyboard, b"\n")
    cafe.dev.wait_line("^kept the state, although source sales has changed$")
    cafe.caught_up()
    assert cafe.totals() == ["7.70", "6.30"]
    cafe.save(DOUBLED)
    cafe.dev.wait_line(r"^Recompute\? \[y/N]$")
    os.write(keyboard, b"y\n")
    cafe.dev.wait_line(": recomputed .* from 3 records")
    assert cafe.totals() == ["7.00"]
    assert cafe.dev.end(signal.SIGINT) == 0
    os.close(keyboard)
    os.close(terminal)


@pytest.mark.thorough
def test_keep_state_only_restarts_and_a_later_start_and_a_worker_get_the_right_results(
    cafe: Cafe,
) -> None:
    cafe.start("--keep-state")
    first = cafe.caught_up()
    cafe.save(DOUBLED)
    assert cafe.caught_up() == first
    assert cafe.dev.end(signal.SIGINT) == 0

    cafe.start().wait_line("^revenue is stale.*" + RECOMPUTED)
    second = cafe.results()
    assert cafe.totals() == ["15.40", "12.60"]
    assert cafe.dev.end(signal.SIGINT) == 0

    broker = cafe._start("--data", "data", cwd=cafe.folder)
    bootstrap, _data = broker.wait_started()
    command = sys.executable, "-m", "flowlog", "-b", bootstrap
    plan = *command, "app", "plan", "cafe.py", "--strict"
    subprocess.run(plan, cwd=cafe.folder, check=True, timeout=WAIT_S)
    worker = *command, "worker", "cafe.py", "--http", cafe.http
    with Process(worker, cwd=cafe.folder) as process:
        try:
            wait_until(lambda: accepts(cafe.http), "the worker serves")
            catch_up = sys.executable, "-c", CATCH_UP, bootstrap
            subprocess.run(catch_up, cwd=cafe.folder, check=True, timeout=WAIT_S)
            assert cafe.results() == second
        finally:
            process.terminate()
    assert broker.end(signal.SIGINT) == 0


@pytest.mark.thorough
@pytest.mark.parametrize("end", [signal.SIGINT, signal.SIGKILL, None])
def test_a_recompute_that_is_interrupted_by_a_signal_or_a_save_ends_right(
    cafe: Cafe, end: signal.Signals | None
) -> None:
    cafe.start()
    cafe.caught_up()
    cafe.save(DOUBLED)
    cafe.dev.wait_line("worker stopped")  # The state is deleted next.
    if end is None:
        cafe.save({"2 * sale.price": "3 * sale.price"})
    else:
        cafe.dev.end(end)
        cafe.dev.wait_for_children()
        edit(cafe.folder / "cafe.py", {"2 * sale.price": "3 * sale.price"})
        cafe.start()
    cafe.dev.wait_line(RECOMPUTED)
    assert cafe.totals() == ["23.10", "18.90"]
    assert cafe.dev.end(signal.SIGINT) == 0
