"""Imports the optional DuckDB and Arrow quickly, in a process that only runs SQL or an export."""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from flowlog.base.extras import require


def load_libraries(
    needed_by: str, names: Sequence[str] = ("duckdb", "pyarrow"), *, extra: str = "duckdb"
) -> None:
    """Import these libraries. Raises MissingExtraError.

    Arrow and DuckDB import pandas and NumPy if they can. That takes longer than most queries, and
    no query needs them. Hypothesis, which kio may import, fails if NumPy alone is blocked.
    """
    if "pyarrow" not in sys.modules:
        for name in "pandas", "numpy", "hypothesis":
            sys.modules.setdefault(name, None)  # type: ignore[arg-type]  # an import of it fails
    for name in names:
        require(name, extra=extra, needed_by=needed_by)


@contextmanager
def lasting_imports() -> Iterator[None]:
    """Keep the cycle collector away from what the block imports, also later and at the exit."""
    if "pyarrow" in sys.modules:  # The process has other work too.
        yield
        return
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()
