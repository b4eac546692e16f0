"""Time and memory of `flowlog export`, against DuckDB's conversion of the same rows from JSON Lines.

    python -m benchmarks.exporting [--rows 1000000] [--rounds 3] [--times 10] [--quick]

The rows and the method are those of `benchmarks.loading`. The topic has four partitions and no declared
types. Each file's row count and sum are checked.
"""

from __future__ import annotations

import tempfile
from pathlib import Path

from benchmarks.loading import ROWS, Usage, duckdb_copy, figures, run_python, sizes
from flowlog.testing.broker_process import BrokerProcess

_CHECK = """
import duckdb, sys
first, second = (duckdb.sql(f"select count(*), sum(id) from '{one}'").fetchall() for one in sys.argv[1:])
assert first == second, (first, second)
"""


def _measure(count: int, rounds: int, suffixes: list[str]) -> dict[str, list[Usage]]:
    """By format: the best round of flowlog, and of DuckDB."""
    with tempfile.TemporaryDirectory() as folder, BrokerProcess(Path(folder, "broker")) as broker:
        flowlog, source = ("-m", "flowlog", "-q", "-b", broker.bootstrap), Path(folder, "in.jsonl")
        duckdb_copy(ROWS.format(count=count), source)
        run_python(*flowlog, "topics", "create", "rows", "-p", 4)
        run_python(*flowlog, "produce", "rows", source)
        found = {}
        for suffix in suffixes:
            target = Path(folder, f"out.{suffix}")
            pairs = [
                (
                    duckdb_copy(f"from '{source}'", target),
                    run_python(*flowlog, "export", "rows", target),
                )
                for _ in range(rounds)
            ]
            run_python("-c", _CHECK, source, target)
            target.unlink()
            found[suffix] = [min(one) for one in zip(*pairs, strict=True)][::-1]
    return found


def main() -> None:
    """Print a line for each format."""
    rows, rounds, times, is_quick = sizes(__doc__)
    suffixes = ["parquet"] if is_quick else ["parquet", "csv", "jsonl"]
    larger = _measure(rows * times, 1, suffixes) if times else {}
    print("file      flowlog s  DuckDB s  ratio  CPU ratio  peak MB  larger MB")
    for suffix, (ours, theirs) in _measure(rows, rounds, suffixes).items():
        print(
            f"{suffix:8}{figures(ours, theirs)}"
            + (f"{larger[suffix][0].peak_mb:11.0f}" if times else "")
        )


if __name__ == "__main__":
    main()
