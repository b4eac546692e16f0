"""Do the tests notice a bug? `python -m tests.mutants PATH...` plants small ones, one at a time.

    PATH...            files or folders of flowlog; the report has a row for each
    --tests PATH...    the tests to try; without it those of the same folders under `tests`
    --sample COUNT     only so many changes for each PATH, drawn at random (0: all)
    --seed TEXT        draw others
    --only TEXT        only changes whose description has this in it
    --limit SECONDS    of processor time for one change; what is not noticed by then is unnoticed
    --again            try once more what was not noticed, and nothing new
    --fresh            forget earlier runs: what was noticed, and which functions each test runs
    --processes COUNT  that many at a time
    --out FOLDER       what is known so far, and `report.md`

A change is planted in memory, in a fork of a process that has imported everything; no file is
touched. Only tests that run the changed function are tried, the fastest first, until one fails.
`equivalent.txt` lists changes that cannot be noticed. Not planted: what a module does when it is
imported (constants, defaults, functions that run only then), and what runs in other processes.
"""

from __future__ import annotations

import argparse
import gc
import hashlib
import importlib
import json
import os
import sys
import tempfile
from collections import Counter
from collections.abc import Sequence
from itertools import chain, groupby, zip_longest
from pathlib import Path
from typing import Any, Final

import pytest

from tests.mutants.planting import Change, Module
from tests.mutants.running import ROOT, Row, functions_called, live_functions, run_forked

EQUIVALENT: Final = Path(__file__).with_name("equivalent.txt")
NOTICED: Final = "noticed"
UNNOTICED: Final = "unnoticed"
NOT_PLANTED: Final = "not planted"
NOTHING: Final = {"verdict": NOT_PLANTED}
"""Of a change that was not tried yet."""
TRIED: Final = "not slow and not kafka and not servers and not browser"
RECORDED_TEST_S: Final = 30.0
"""A test that takes longer is not tried."""


def main() -> int:
    """Collect the tests, then let `Mutants` have them; pytest's exit code."""
    options = _parser().parse_args()
    tests = options.tests or sorted({str(path) for path in map(_tests_of, options.paths)})
    with tempfile.TemporaryDirectory() as folder:
        os.environ["TMPDIR"] = tempfile.tempdir = folder  # Killed tests do not clean up.
        return int(
            pytest.main(
                [
                    *("-q", "-p", "no:cacheprovider", "--hypothesis-profile=mutants"),
                    *("-m", TRIED, f"--basetemp={folder}/tests", *tests),
                ],
                plugins=[Mutants(options)],
            )
        )


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("paths", nargs="+", type=Path)
    parser.add_argument("--tests", nargs="+")
    parser.add_argument("--sample", type=int, default=50)
    parser.add_argument("--seed", default="")
    parser.add_argument("--only", default="")
    parser.add_argument("--limit", type=float, default=4.0)
    parser.add_argument("--again", action="store_true")
    parser.add_argument("--fresh", action="store_true")
    parser.add_argument("--processes", type=int, default=1)
    parser.add_argument("--out", type=Path, default=Path(".mutants"))
    return parser


def _tests_of(path: Path) -> Path:
    """The tests of a folder, or of the nearest one above that has any."""
    mirrored = Path("tests", *path.resolve().relative_to(ROOT / "flowlog").parts)
    while not mirrored.is_dir():
        mirrored = mirrored.parent
    return mirrored


class Mutants:
    """Takes the place of pytest's own loop over the tests."""

    def __init__(self, options: argparse.Namespace) -> None:
        self._options = options
        self._record_path = options.out / "record.json"
        self._results_path = options.out / "results.jsonl"
        self._tests: dict[str, Row] = {}
        self._items: dict[str, pytest.Item] = {}
        self._imported = functions_called()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        """Runs within pytest's session: fixtures and settings are as in any run."""
        sys.setprofile(None)
        session.config._tmp_path_factory.getbasetemp()  # type: ignore[attr-defined]
        self._options.out.mkdir(parents=True, exist_ok=True)
        if self._options.fresh:
            self._record_path.unlink(missing_ok=True)
            self._results_path.unlink(missing_ok=True)
        self._items = {item.nodeid: item for item in session.items}
        self._record()
        equivalent = _equivalent()
        chosen = {path: self._choose(path) for path in self._options.paths}
        known = self._results()
        # In turn: whenever the run is stopped, what was tried of each path is a fair sample of it.
        turns = chain.from_iterable(zip_longest(*chosen.values()))
        wanted = {change.key: change for change in turns if change is not None}
        for key in equivalent:
            wanted.pop(key, None)
        if self._options.again:
            self._try_all([c for k, c in wanted.items() if k in known and not _is_good(known[k])])
        else:
            self._try_all([change for key, change in wanted.items() if key not in known])
        _report(chosen, self._results(), equivalent, self._options)
        return True

    def _record(self) -> None:
        """See which functions each test runs, where that is not known."""
        if self._record_path.exists():
            self._tests = json.loads(self._record_path.read_text())
        unknown = [item for name, item in self._items.items() if name not in self._tests]
        for file, group in groupby(unknown, key=lambda item: item.path):
            items = list(group)
            _say(f"recording {file.relative_to(ROOT)}")
            while items:
                rows = list(
                    run_forked(
                        items,
                        records_functions=True,
                        stops_at_failure=False,
                        test_limit_s=lambda _: RECORDED_TEST_S,
                        limit_s=1e9,
                    )
                )
                self._tests |= {row["test"]: row for row in rows}
                items = items[len(rows) :]
            self._record_path.write_text(json.dumps(self._tests))

    def _choose(self, path: Path) -> list[Change]:
        """The sample does not depend on the names of files, nor on other changes."""
        files = [path] if path.is_file() else sorted(path.rglob("*.py"))
        changes = {
            change.key: change
            for file in files
            for change in Module(file.resolve()).changes
            if self._options.only in change.key
        }
        seed = self._options.seed
        ordered = sorted(changes, key=lambda key: hashlib.sha256(f"{seed}{key}".encode()).digest())
        return [changes[key] for key in ordered[: self._options.sample or None]]

    def _results(self) -> dict[str, Row]:
        if not self._results_path.exists():
            return {}
        rows = map(json.loads, self._results_path.read_text().splitlines())
        return {row["key"]: row for row in rows}

    def _try_all(self, changes: Sequence[Change]) -> None:
        for change in changes:
            importlib.import_module(".".join(change.path.relative_to(ROOT).with_suffix("").parts))
        functions = live_functions()
        gc.freeze()  # else each fork copies what its first collection looks at
        count = self._options.processes
        children = []
        for n in range(1, count):
            if (pid := os.fork()) == 0:
                try:
                    self._try_each(changes[n::count], functions)
                finally:
                    os._exit(0)
            children.append(pid)
        self._try_each(changes[::count], functions)
        for pid in children:
            os.waitpid(pid, 0)

    def _try_each(self, changes: Sequence[Change], functions: dict[Any, Any]) -> None:
        for i, change in enumerate(changes, 1):
            row = {"key": change.key, **self._try(change, functions)}
            with self._results_path.open("a") as results:
                results.write(json.dumps(row) + "\n")
            _say(f"{i}/{len(changes)} {row['verdict']} ({row['by']}): {change.key}")

    def _try(self, change: Change, functions: dict[Any, Any]) -> Row:
        """Whether a test notices, and which, or why none did."""
        live = functions.get((str(change.path), change.function, change.function_line), ())
        rows = [self._tests[name] for name in self._items if name in self._tests]
        rows = [
            row
            for row in rows
            if row.get("is_run") and row["is_good"] and change.function in row["functions"]
        ]
        items = [self._items[row["test"]] for row in _likely_first(rows)]
        if not items and (str(change.path), change.function) in self._imported:
            return {"verdict": NOT_PLANTED, "by": "it runs when its module is imported"}
        if not items or not live:
            return {"verdict": UNNOTICED, "by": "no test is known to run it"}
        code = change.code()

        def plant() -> None:
            for function in live:
                function.__code__ = code

        for row in run_forked(
            items,
            prepare=plant,
            test_limit_s=lambda item: 15 + 20 * self._tests[item.nodeid]["seconds"],
            limit_s=self._options.limit,
        ):
            if row.get("end") == "out of time":
                return {"verdict": UNNOTICED, "by": "out of time"}
            if "end" in row or not row["is_good"]:
                return {"verdict": NOTICED, "by": f"{row['test']} {row.get('end', 'failed')}"}
        return {"verdict": UNNOTICED, "by": f"{len(items)} tests"}


def _likely_first(rows: Sequence[Row]) -> list[Row]:
    """The fastest first. Each further case of one test waits longer, since it adds less."""
    counts, costs = Counter[str](), dict[str, float]()
    for row in sorted(rows, key=lambda row: row["seconds"]):
        counts[name := row["test"].partition("[")[0]] += 1
        costs[row["test"]] = row["seconds"] * counts[name]
    return sorted(rows, key=lambda row: costs[row["test"]])


def _equivalent() -> set[str]:
    """Changes that somebody has looked at: they change nothing that a test could promise."""
    lines = EQUIVALENT.read_text().splitlines()
    return {line.strip() for line in lines if line and not line.startswith("#")}


def _is_good(row: Row) -> bool:
    return bool(row["verdict"] == NOTICED)


def _report(
    chosen: dict[Path, list[Change]],
    results: dict[str, Row],
    equivalent: set[str],
    options: argparse.Namespace,
) -> None:
    lines = ["| area | tried | equivalent | noticed | share |", "|---|---|---|---|---|"]
    left: list[str] = []
    for path, changes in chosen.items():
        real = [
            c
            for c in changes
            if c.key not in equivalent and results.get(c.key, NOTHING)["verdict"] != NOT_PLANTED
        ]
        counts = Counter(results[change.key]["verdict"] for change in real)
        share = f"{counts[NOTICED] / len(real):.0%}" if real else "-"
        alike = sum(change.key in equivalent for change in changes)
        lines.append(f"| {path} | {len(real) + alike} | {alike} | {counts[NOTICED]} | {share} |")
        left += [
            f"- `{c.key}` ({results[c.key]['by']})" for c in real if not _is_good(results[c.key])
        ]
    text = "\n".join([*lines, "", "Not noticed:", "", *sorted(left), ""])
    (options.out / "report.md").write_text(text)
    _say(text)


def _say(text: str) -> None:
    sys.__stdout__.write(f"{text}\n")  # type: ignore[union-attr]
    sys.__stdout__.flush()  # type: ignore[union-attr]


if __name__ == "__main__":
    sys.exit(main())
