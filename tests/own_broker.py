"""A broker for one file of tests: import `flowlog_broker` to replace the session's.

Workers and commands list all topics and groups. After other files have left hundreds of them,
that costs several times as much as the start of a new broker.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from flowlog.testing.broker_process import BrokerProcess
from flowlog.testing.pytest_plugin import BROKER_PROPERTIES

EXTERNAL = os.environ.get("FLOWLOG_TEST_BOOTSTRAP")


@dataclass(frozen=True, slots=True)
class ExternalBroker:
    """A broker that somebody else started."""

    bootstrap: str


@pytest.fixture(scope="module")
def flowlog_broker(
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[BrokerProcess | ExternalBroker]:
    """A new broker, unless `FLOWLOG_TEST_BOOTSTRAP` names one."""
    if EXTERNAL:
        yield ExternalBroker(EXTERNAL)
        return
    with BrokerProcess(tmp_path_factory.mktemp("broker"), BROKER_PROPERTIES) as broker:
        yield broker
