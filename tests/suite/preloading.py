"""A pytest plugin that imports what many test files need, before their processes are forked."""

import gc
import pkgutil
import threading
from contextlib import suppress
from importlib import import_module

import flowlog

LIBRARIES = (
    "hypothesis.internal.conjecture.optimiser",
    "hypothesis.stateful",
    "sqlalchemy.dialects.sqlite",
    "sqlglot.dialects.duckdb",
    "uvicorn",
    "watchfiles",
)
"""flowlog or hypothesis imports them at their first use. Polars stays out: it starts threads."""


def pytest_before_forks():
    for module in pkgutil.walk_packages(flowlog.__path__, "flowlog."):
        if not module.name.endswith("__main__"):
            import_module(module.name)
    for name in LIBRARIES:
        with suppress(ModuleNotFoundError):
            import_module(name)
    assert threading.active_count() == 1, "a fork does not copy threads"
    gc.collect()
    gc.freeze()  # Otherwise each fork copies the pages that its first collection looks at.
