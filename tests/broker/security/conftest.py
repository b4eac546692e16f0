from __future__ import annotations

import pytest

from flowlog.broker.embedded import Broker
from tests.broker.security.secured import Keys


@pytest.fixture(scope="session")
def keys(tmp_path_factory) -> Keys:
    return Keys(tmp_path_factory.mktemp("keys"))


@pytest.fixture(scope="session")
def secured(keys):
    """A shared broker with SASL_SSL and every mechanism."""
    settings = keys.broker() | {"connection.failed.authentication.delay.ms": "1"}
    with Broker(properties=settings) as broker:
        yield broker
