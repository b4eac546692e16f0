"""The PostgreSQL of the database tests, and a broker with a registry."""

import pytest

from tests.cli.conftest import _as_if_alone
from tests.io.databases.conftest import pg, server
from tests.registry.serving import serving

__all__ = ["_as_if_alone", "pg", "server"]


@pytest.fixture(scope="module")
def registry():
    with serving() as served:
        yield served


@pytest.fixture
def broker(flowlog_broker, registry, monkeypatch):
    monkeypatch.setenv("FLOWLOG_REGISTRY", registry.url)
    return flowlog_broker
