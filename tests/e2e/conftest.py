"""The clients, and the broker they talk to.

`FLOWLOG_TEST_BOOTSTRAP=host:port` runs the same suites against any other broker, an Apache Kafka
for instance: what fails there too is a dishonest test, what fails here alone is flowlog's.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing
from functools import cache
from pathlib import Path
from typing import Any, Protocol

import pytest

from flowlog.records import native
from tests.conformance.running import served_versions
from tests.e2e.clients.aio import AioKafkaClient
from tests.e2e.clients.cache import UnavailableError, skip_unless_ci
from tests.e2e.clients.confluent import ConfluentClient
from tests.e2e.clients.franz import FranzGoClient
from tests.e2e.clients.java import JavaClient
from tests.e2e.clients.kafka_python import KafkaPythonClient
from tests.e2e.clients.kafkajs import KafkaJsClient
from tests.e2e.clients.model import Client, ClientError
from tests.e2e.clients.node import node_environment
from tests.waiting import wait_until

END_TXN = 26
CONSUMER_GROUP_HEARTBEAT = 68
OTHER_LANGUAGES = "java", "franz-go", "kafkajs", "test_console_tools"
"""In the id of a test. Building and starting these clients is too costly for the default run."""

CLIENTS: dict[str, Callable[[str], Client]] = {
    client.name: client
    for client in (
        ConfluentClient,
        AioKafkaClient,
        KafkaPythonClient,
        KafkaJsClient,
        JavaClient,
        FranzGoClient,
    )
}


class AnyBroker(Protocol):
    """Where the suites connect to: the plugin's own process, or somebody else's broker."""

    @property
    def bootstrap(self) -> str: ...


if _EXTERNAL := os.environ.get("FLOWLOG_TEST_BOOTSTRAP"):

    @pytest.fixture
    def flowlog_topic(flowlog_topic: Callable[..., str]) -> Callable[..., str]:
        """As the plugin's, then wait: Apache Kafka answers before the leaders lead.

        A producer that retries over that gap would write duplicates (KafkaJS does).
        """

        def make(*arguments: Any, **settings: Any) -> str:
            topic = flowlog_topic(*arguments, **settings)
            admin = ConfluentClient(_EXTERNAL or "")
            wait_until(lambda: _leads(admin, topic), what=f"leading {topic}")
            return topic

        return make


@pytest.fixture(scope="module")
def client_factory(flowlog_broker: AnyBroker) -> Iterator[Callable[[str, str], Client]]:
    """Make a client by its library's name and a bootstrap list.

    They are closed at the end of the file: an idle KafkaJS wakes up every millisecond.
    """
    with ExitStack() as made:

        def start(library: str, bootstrap: str) -> Client:
            return made.enter_context(closing(_new_client(library, bootstrap)))

        start_once = cache(start)

        def make(library: str, bootstrap: str = flowlog_broker.bootstrap) -> Client:
            # The start of a JVM costs more than most files' tests.
            is_shared = (library, bootstrap) == ("java", flowlog_broker.bootstrap)
            return (start_once if is_shared else start)(library, bootstrap)

        yield make


def _new_client(library: str, bootstrap: str) -> Client:
    try:
        return CLIENTS[library](bootstrap)
    except UnavailableError as reason:
        skip_unless_ci(reason)


@pytest.fixture(scope="module", params=[pytest.param(name, id=name) for name in CLIENTS])
def client(request: pytest.FixtureRequest, client_factory: Callable[[str], Client]) -> Client:
    """Each library in turn: a test that asks for this is run once per library."""
    return client_factory(request.param)


@pytest.fixture(scope="module")
def served_apis(flowlog_broker: AnyBroker) -> frozenset[int]:
    """The keys of the APIs that the broker advertises."""
    return frozenset(served_versions(flowlog_broker.bootstrap))


@pytest.fixture(scope="module")
def transactions_are_served(served_apis: frozenset[int]) -> None:
    if END_TXN not in served_apis:
        pytest.skip("this broker does not serve transactions")


@pytest.fixture(scope="module")
def new_groups_are_served(served_apis: frozenset[int]) -> None:
    if CONSUMER_GROUP_HEARTBEAT not in served_apis:
        pytest.skip("this broker does not serve groups of the new protocol")


@pytest.fixture(autouse=True)
def _skip_what_the_library_lacks(request: pytest.FixtureRequest) -> None:
    marker = request.node.get_closest_marker("needs")
    if marker is None:
        return
    client: Client = request.getfixturevalue("client")
    missing = client.lacks.intersection(marker.args)
    if missing:
        pytest.skip(f"{client.name} has no call for {', '.join(missing)}")


@pytest.fixture(scope="module")
def node() -> Mapping[str, str]:
    """The environment for `node`, with kafkajs installed; skips where that cannot be."""
    try:
        return node_environment()
    except UnavailableError as reason:
        skip_unless_ci(reason)


def _leads(admin: Client, topic: str) -> bool:
    try:
        return bool(admin.end_offsets(topic))
    except ClientError:
        return False


@pytest.fixture
def transport(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """For the workers of this process and its children; see `on_both_transports`."""
    if request.param == "direct" and native.codec is None:
        pytest.skip(native.why_missing)
    monkeypatch.setenv("FLOWLOG_TRANSPORT", request.param)
    return str(request.param)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "needs(thing): skip for libraries without a call for it")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    here = Path(__file__).parent
    for item in items:
        if here in item.path.parents:
            item.add_marker(pytest.mark.e2e)
            if any(name in item.nodeid for name in OTHER_LANGUAGES):
                item.add_marker(pytest.mark.thorough)
            if "kafkajs" in item.nodeid:
                item.add_marker(pytest.mark.node)
