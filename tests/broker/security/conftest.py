from __future__ import annotations

import pytest

from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.embedded import Broker
from flowlog.broker.server import BrokerServer
from tests.broker.security.secured import Keys


@pytest.fixture(scope="session")
def keys(tmp_path_factory) -> Keys:
    return Keys(tmp_path_factory.mktemp("keys"))


@pytest.fixture(scope="module")
def secured(keys):
    """A broker with SASL_SSL and every mechanism, which the tests of one file share."""
    settings = keys.broker() | {"connection.failed.authentication.delay.ms": "1"}
    with Broker(properties=settings) as broker:
        yield broker


@pytest.fixture
def serve(tmp_path, keys):
    """Makes a broker for `async with`; settings have underscores for dots."""

    def serve(protocol: str = "SASL_SSL", **settings: object) -> BrokerServer:
        more = {name.replace("_", "."): str(value) for name, value in settings.items()}
        own = {"log.dirs": str(tmp_path), "connection.failed.authentication.delay.ms": "0"}
        return BrokerServer(BrokerConfig.from_properties(keys.broker(protocol) | own | more))

    return serve
