"""Loads the libraries of the extra, in a process that does nothing but run SQL."""

from __future__ import annotations

import sys

from flowlog.base.extras import require


def load_libraries(needed_by: str) -> None:
    """Raises MissingExtraError.

    Arrow and DuckDB import pandas and NumPy if they can. That takes longer than most queries, and
    no query needs them.
    """
    if "pyarrow" not in sys.modules:
        for name in "pandas", "numpy":
            sys.modules.setdefault(name, None)  # type: ignore[arg-type]  # an import of it fails
    for name in "duckdb", "pyarrow":
        require(name, extra="duckdb", needed_by=needed_by)
