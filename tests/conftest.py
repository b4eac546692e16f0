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
import random
import signal
from unittest.mock import Mock

import pyarrow  # noqa: F401 (otherwise `flowlog sql` in this process would block pandas for good)
import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis.internal.conjecture import providers

from flowlog.base import own_process
from flowlog.base.logs import LogHandler
from flowlog.broker.background_tasks import failure_counts
from flowlog.records import native
from flowlog.testing import broker_process
from flowlog.testing.broker_process import BrokerProcess
from flowlog.testing.pytest_plugin import BROKER_PROPERTIES
from tests.e2e.kafka_broker import NEWEST, OLDER, running_kafka
from tests.external_broker import ExternalBroker
from tests.suite.shared_servers import shared_server
from tests.waiting import stretched

pytest_plugins = [
    "tests.suite.cpu_time",  # Before `costly` imports it, so that pytest can rewrite it.
    "tests.suite.costly",
    "tests.suite.failures",
    "tests.suite.forking",
    "tests.suite.isolation",
    "tests.suite.parallel",
    "tests.suite.passed",
    "tests.suite.preloading",
    "tests.suite.turns",
]

# Otherwise AWS libraries may ask a cloud's metadata service for credentials or a region.
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"

# The scripts fix the hash seed of the tests. Programs that they start draw their own, as for a user.
os.environ.pop("PYTHONHASHSEED", None)

EXTERNAL_BOOTSTRAP = os.environ.get("FLOWLOG_TEST_BOOTSTRAP")
SLOW_TIMEOUT_S = 3_600
"""For tests marked `slow`. All others have the timeout in pyproject.toml."""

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


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    if config.option.timeout is None:
        config.option.timeout = stretched(float(config.getini("timeout")))
    broker_process.START_SECONDS = stretched(broker_process.START_SECONDS)
    broker_process.STOP_SECONDS = stretched(broker_process.STOP_SECONDS)
    if os.environ.get("FLOWLOG_CI") and native.codec is None:
        raise pytest.UsageError(f"CI must test the native codec: {native.why_missing}")
    # After `gc.freeze`, hypothesis cannot see who refers to its own random generator.
    config.addinivalue_line("filterwarnings", "ignore:It looks like `register_random`")
    gc.set_threshold(20_000)  # With the default, collections take up to a fifth of the CPU time.
    # A shell that starts the suite in its background leaves it deaf to Ctrl-C, and what it starts.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_sessionstart(session: pytest.Session) -> None:
    # Hypothesis also draws the constants of all imported modules, and has no setting against that.
    # Fixed examples would then change when a file runs alone.
    is_fixed = settings().derandomize or session.config.getoption("hypothesis_seed")
    if is_fixed and hasattr(providers, "_get_local_constants"):
        providers._get_local_constants = providers.Constants


def pytest_runtest_call(item: pytest.Item) -> None:
    """With fixed examples, a test that draws a seed also gets the same one throughout a turn."""
    if settings().derandomize:
        random.seed(f"{item.config.option.turn} {item.nodeid}")


def pytest_collection_finish() -> None:
    gc.freeze()  # Modules and collected tests stay to the end: do not scan them again.
    # A worker in a thread of the tests would undo that, and each later one would scan them all.
    own_process.gc = Mock(wraps=gc, freeze=Mock(), unfreeze=Mock())


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for item in items:
        if item.get_closest_marker("slow"):
            item.add_marker(pytest.mark.timeout(stretched(SLOW_TIMEOUT_S)))


@pytest.fixture(scope="module")
def flowlog_broker(tmp_path_factory):
    """A new broker for each file, unless `FLOWLOG_TEST_BOOTSTRAP` names one."""
    if EXTERNAL_BOOTSTRAP:
        yield ExternalBroker(EXTERNAL_BOOTSTRAP)
        return
    with BrokerProcess(tmp_path_factory.mktemp("broker"), BROKER_PROPERTIES) as broker:
        yield broker


@pytest.fixture(scope="session")
def kafka(pytestconfig):
    """One node of Apache Kafka 4, for tests marked `kafka`. Earlier files have left topics there."""
    with shared_server(pytestconfig, running_kafka, NEWEST) as node:
        yield node


@pytest.fixture(scope="session")
def older_kafka(pytestconfig):
    """As `kafka`, in version 3: it has only classic groups and the first transaction protocol."""
    with shared_server(pytestconfig, running_kafka, OLDER) as node:
        yield node


@pytest.fixture(
    params=[
        "flowlog_broker",
        pytest.param("kafka", marks=pytest.mark.kafka),
        pytest.param("older_kafka", marks=[pytest.mark.kafka, pytest.mark.slow]),
    ]
)
def each_broker(request):
    """Runs a test on flowlog's broker and on both versions of Apache Kafka."""
    return request.getfixturevalue(request.param)


@pytest.fixture(autouse=True)
def _keep_logging():
    """A command that runs in this process sets the level, and logs to this test's captured stream."""
    level = logging.root.level
    yield
    if logging.root.level != level:  # Setting it visits hundreds of loggers.
        logging.root.setLevel(level)
    for handler in [one for one in logging.root.handlers if isinstance(one, LogHandler)]:
        logging.root.removeHandler(handler)


@pytest.fixture(autouse=True)
def task_failures():
    """A broker goes on after a bug in a background task. A test that plants one clears these."""
    failure_counts.clear()
    yield failure_counts
    assert not failure_counts, "a background task has failed: see task.failed in the log"
