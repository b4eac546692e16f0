"""Does a file ten times as large take more memory? Peak memory and speed of `fl.io.files`.

    python -m benchmarks.connectors.file_memory [--rows 200000] [--quick]

Each file is read in a process of its own. The records are dropped, so no broker is measured.
"""

from __future__ import annotations

import argparse
import gzip
import resource
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from datetime import date
from multiprocessing import get_context
from pathlib import Path
from typing import Any, Final

import flowlog as fl

SUFFIXES: Final = ("csv", "jsonl.gz", "parquet")
_ROW_GROUP_ROWS: Final = 2**20  # pyarrow's default


@dataclass
class Sale:
    id: int
    shop: str
    price: float
    day: date


def _sales(count: int) -> Iterator[tuple[int, str, float, str]]:
    for at in range(count):
        yield at, f"shop-{at % 1000}", at % 9973 / 4, f"2026-03-{at % 28 + 1:02}"


def write(path: Path, count: int) -> None:
    """A file of so many rows, in the format of its name."""
    if path.suffix == ".parquet":
        from flowlog.base.extras import require

        arrow = require("pyarrow", extra="parquet", needed_by="this benchmark")
        parquet = require("pyarrow.parquet", extra="parquet", needed_by="this benchmark")
        columns = list(map(list, zip(*_sales(count), strict=True)))
        table = arrow.table(columns, names=["id", "shop", "price", "day"])
        parquet.write_table(table, path, row_group_size=_ROW_GROUP_ROWS)
    elif path.suffix == ".csv":
        with path.open("w") as file:
            file.write("id,shop,price,day\n")
            file.writelines("{},{},{},{}\n".format(*sale) for sale in _sales(count))
    else:
        line = '{{"id":{},"shop":"{}","price":{},"day":"{}"}}\n'
        with gzip.open(path, "wt", compresslevel=1) as packed:
            packed.writelines(line.format(*sale) for sale in _sales(count))


def read(path: Path, count: int) -> tuple[float, float]:
    """The process's peak memory in MB, and rows per second of CPU time."""
    run = fl.io.SourceRun(app="benchmark", name="sales", positions={}, wait=time.sleep)
    source, left = fl.io.files(path, value=Sale, settle="0s"), count
    started_s = time.process_time()
    for chunk in source.read(run):
        assert not chunk.bad_rows, chunk.bad_rows[0]
        if (left := left - len(chunk.records)) == 0:
            break
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return peak / (1e6 if sys.platform == "darwin" else 1e3), count / (
        time.process_time() - started_s
    )


def _in_own_process(function: Callable[[Path, int], Any], path: Path, count: int) -> Any:
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        return pool.submit(function, path, count).result()


def main() -> None:
    """Print a line for each format and size."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=200_000, help="of the smaller file")
    parser.add_argument("--quick", action="store_true", help="only to see that it runs")
    arguments = parser.parse_args()
    rows = 2_000 if arguments.quick else arguments.rows
    print(f"{'format':10}{'rows':>12}{'file MB':>10}{'peak MB':>10}{'rows/s':>12}")
    with tempfile.TemporaryDirectory() as folder:
        for suffix in SUFFIXES:
            for count in rows, rows * 10:
                path = Path(folder, f"sales.{suffix}")
                _in_own_process(write, path, count)
                peak_mb, rate = _in_own_process(read, path, count)
                size_mb = path.stat().st_size / 1e6
                print(f"{suffix:10}{count:12,}{size_mb:10.1f}{peak_mb:10.1f}{rate:12,.0f}")


if __name__ == "__main__":
    main()
