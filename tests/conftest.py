"""What all tests share: how long hypothesis looks, and that a slow machine fails none of them.

`--hypothesis-profile long` looks twenty times as far; `quick` is for a first look. `fixed` looks at
half as many examples, the same each time, so that a commit that was green stays green:
`scripts/test` uses it, and plain `pytest` looks at new ones. `mutants` is for `tests.mutants`,
which wants to know of a failure and not what causes it.
"""

from __future__ import annotations

import gc
import logging
import os
import signal
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest
from hypothesis import HealthCheck, Phase, settings

# Otherwise AWS libraries may ask a cloud's metadata service for credentials or a region.
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"

# A time limit on an example would make every test a timed one.
UNTIMED = {"deadline": None, "suppress_health_check": [HealthCheck.too_slow]}

settings.register_profile("default", **UNTIMED)
settings.register_profile("fixed", max_examples=50, derandomize=True, **UNTIMED)
settings.register_profile("quick", max_examples=20, **UNTIMED)
settings.register_profile("long", max_examples=2_000, **UNTIMED)
settings.register_profile(
    "mutants",
    max_examples=30,
    derandomize=True,
    database=None,
    phases=[Phase.explicit, Phase.generate],
    **UNTIMED,
)
settings.load_profile("default")


def pytest_configure(config: pytest.Config) -> None:
    # After `gc.freeze`, hypothesis cannot see who refers to its own random generator.
    config.addinivalue_line("filterwarnings", "ignore:It looks like `register_random`")
    gc.set_threshold(20_000)  # With the default, collections take up to a fifth of the CPU time.
    # A shell that starts the suite in its background leaves it deaf to Ctrl-C, and what it starts.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_collection_finish() -> None:
    gc.freeze()  # Modules and collected tests stay to the end: do not scan them again.
    # A worker in a thread of the tests would undo that, and each later one would scan them all.
    if process := sys.modules.get("flowlog.streams.runtime.process"):
        process.gc = Mock(wraps=gc, freeze=Mock(), unfreeze=Mock())


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """With several processes the long files go first, so that none is left alone with one of them."""
    if hasattr(config, "workerinput"):
        long_ones = Path(__file__).parent / "e2e"
        items.sort(key=lambda item: long_ones not in item.path.parents)


@pytest.fixture(autouse=True)
def _keep_log_level():
    """A command that runs in this process sets the level, and later tests would see its lines."""
    level = logging.root.level
    yield
    logging.root.setLevel(level)
