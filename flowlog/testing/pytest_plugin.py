"""pytest fixtures that come with flowlog: a broker, a cluster of three, and fresh topics.

`flowlog_broker` is one real broker for the whole test session, in a process of its own on
loopback, with its data in a temporary folder; give `flowlog_broker.bootstrap` to any Kafka
client. `flowlog_topic` is a function that creates a topic with a fresh name and returns the name.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import ModuleType
from typing import Any, Final
from uuid import uuid4

import pytest

from flowlog.testing.broker_process import BrokerProcess
from flowlog.testing.cluster_process import ClusterProcess

BROKER_PROPERTIES: Final = {
    "group.initial.rebalance.delay.ms": "0",
    "offsets.topic.num.partitions": "8",
    "group.consumer.min.heartbeat.interval.ms": "100",
    "group.consumer.heartbeat.interval.ms": "300",
}


class _PlainImports:
    """An import finder that loads flowlog's modules from their usual bytecode.

    pytest rewrites the asserts in every module of a package that has a plugin, and offers no way to
    opt out before it has parsed the module. For flowlog, that takes seconds.
    """

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name.startswith("flowlog.") and not name.startswith("flowlog.testing."):
            return PathFinder.find_spec(name, path, target)
        return None


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Get ahead of pytest's import hook, before a `conftest.py` imports the app."""
    finder = _PlainImports()
    sys.meta_path.insert(0, finder)

    def remove_finder() -> None:
        if finder in sys.meta_path:
            sys.meta_path.remove(finder)

    early_config.add_cleanup(remove_finder)


@pytest.fixture(scope="session")
def flowlog_broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    """One broker for the session; `.bootstrap` is its address."""
    with BrokerProcess(tmp_path_factory.mktemp("broker"), BROKER_PROPERTIES) as broker:
        yield broker


@pytest.fixture
def flowlog_cluster(tmp_path: Path) -> Iterator[ClusterProcess]:
    """Three brokers for this test alone, with replication factor 3."""
    with ClusterProcess(tmp_path / "cluster") as cluster:
        yield cluster


@pytest.fixture
def flowlog_topic(flowlog_broker: Any) -> Callable[..., str]:
    """Create a topic: `flowlog_topic(partitions=3, **{"cleanup.policy": "compact"})`."""
    from flowlog.client.cluster import Cluster
    from flowlog.client.settings import ClientSettings
    from flowlog.client.topics import NewTopic, create_topic

    cluster = Cluster(ClientSettings(bootstrap=flowlog_broker.bootstrap))

    def make(prefix: str = "topic", *, partitions: int = 1, **settings: str) -> str:
        name = f"{prefix}-{uuid4().hex[:12]}"
        create_topic(cluster, NewTopic(name, partitions, -1, settings))
        return name

    return make
