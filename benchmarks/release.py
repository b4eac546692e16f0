"""Measure the figures of docs/benchmarks.md, and write its tables and the README's chart.

    python -m benchmarks.release --kafka-script PATH

It replaces each table below a comment such as

    <!-- measured: broker --kafka-script PATH; rows: restart|memory idle; columns: flowlog|Kafka -->

with the tables that `python -m benchmarks.broker ...` prints. `rows` and `columns` are optional: patterns
for the start of a row's line, and for whole headings. If a table has a title, its lines count as "Title: line".
Figures are rounded to two digits, because the rounds of a benchmark differ by more than that.
The line below `<!-- measured on -->` names the machine and the commit. Each command runs once for a
commit, so a run goes on where it was stopped.
"""

from __future__ import annotations

import argparse
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from hashlib import sha256
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Final

from benchmarks import report
from benchmarks.chart import rates_chart
from benchmarks.figures import with_two_digits

ROOT: Final = Path(__file__).parents[1]
PAGE_PATH: Final = ROOT / "docs/benchmarks.md"
CHART_PATH: Final = ROOT / "docs/images/speed.svg"
_LABEL_COLUMNS: Final = "", "job", "partitions", "orders that wait"
_MEASURED: Final = re.compile(r"^(<!-- measured: (.+) -->\n\n?)(?:\|.*\n)*", re.MULTILINE)
_MACHINE: Final = re.compile(r"^(<!-- measured on -->\n).*", re.MULTILINE)
_TABLE: Final = re.compile(r"^(?:### (.+)\n\n)?(\|.*)\n\|---.*\n((?:\|.*\n)+)", re.MULTILINE)


def rewritten(page: str, output_of: Callable[[str], str], machine: str) -> str:
    """The page with new tables. Raises ValueError if a comment selects no row."""

    def table(found: re.Match[str]) -> str:
        command, *options = found[2].split("; ")
        patterns = dict(one.split(": ", 1) for one in options)
        chosen = list(_rows(output_of(command), **patterns))
        if not chosen:
            raise ValueError(f"no row of the output fits {found[2]}")
        has_titles, rows = len({title for title, _ in chosen}) > 1, []
        for title, some in groupby(chosen, itemgetter(0)):
            if has_titles:
                rows.append({"": f"**{title}**"})
            rows += (_rounded(row) for _, row in some)
        head = list(dict.fromkeys(name for row in rows for name in row))
        return f"{found[1]}{report.markdown(head, [[x.get(n, '') for n in head] for x in rows])}\n"

    return _MACHINE.sub(lambda found: found[1] + machine, _MEASURED.sub(table, page))


def chart_of(page: str) -> str:
    """The chart of the page's table of stream rates."""
    _, _, from_table = page.partition("; rows: Rates -->\n\n")
    table, _, _ = from_table.partition("\n\n")
    return rates_chart([row for _, row in _rows(table + "\n")])


def _rounded(row: dict[str, str]) -> dict[str, str]:
    return {
        heading: cell if heading in _LABEL_COLUMNS else with_two_digits(cell)
        for heading, cell in row.items()
    }


def _rows(output: str, rows: str = "", columns: str = ".*") -> Iterator[tuple[str, dict[str, str]]]:
    """Each row's title, and its chosen cells by heading. A column without a heading is always chosen."""
    for title, head, body in _TABLE.findall(output):
        for line in body.splitlines():
            if re.match(rows, (title and f"{title}: ") + line.removeprefix("| ")):
                cells = zip(_cells(head), _cells(line), strict=True)
                yield (
                    title,
                    {name: x for name, x in cells if not name or re.fullmatch(columns, name)},
                )


def _cells(line: str) -> list[str]:
    return [cell.strip() for cell in line.split("|")[1:-1]]


def _output_of(command: str, *, folder: Path, kafka_script: str) -> str:
    """Raises CalledProcessError if the benchmark fails, as it does for a wrong answer."""
    path = folder / f"{sha256(command.encode()).hexdigest()[:16]}.md"
    if not path.exists():
        print(f"== {command}", flush=True)
        module, *words = (kafka_script if one == "PATH" else one for one in shlex.split(command))
        # The stream jobs would take this variable as a wish to run on Kafka.
        environment = {k: v for k, v in os.environ.items() if k != "FLOWLOG_KAFKA_SCRIPT"}
        with path.with_suffix(".part").open("w") as output:
            arguments = [sys.executable, "-m", f"benchmarks.{module}", *words]
            subprocess.run(arguments, cwd=ROOT, env=environment, stdout=output, check=True)
        path.with_suffix(".part").rename(path)
    return path.read_text()


def _git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], cwd=ROOT, text=True).strip()


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kafka-script", required=True, help="see docs/benchmarks.md")
    options = parser.parse_args(arguments)
    code = "flowlog", "benchmarks", "pyproject.toml"
    if _git("status", "--porcelain", "--", *code):
        parser.error("commit the code first, because the page names its commit")
    commit = _git("log", "-1", "--format=%h", "--", *code)
    (folder := ROOT / "build" / "measured" / commit).mkdir(parents=True, exist_ok=True)
    output_of = partial(_output_of, folder=folder, kafka_script=options.kafka_script)
    machine = f"Measured with commit {commit} on {report.machine()}."
    page = rewritten(PAGE_PATH.read_text(), output_of, machine)
    PAGE_PATH.write_text(page)
    CHART_PATH.write_text(chart_of(page))
    return 0


if __name__ == "__main__":
    sys.exit(main())
