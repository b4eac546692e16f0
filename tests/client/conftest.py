from __future__ import annotations

from contextlib import ExitStack, closing

import pytest

from flowlog.client.direct.brokers import Brokers
from tests.client.direct.scripted import ScriptedBroker


@pytest.fixture
def new_server():
    with ExitStack() as opened:
        yield lambda: opened.enter_context(closing(ScriptedBroker()))


@pytest.fixture
def server(new_server):
    return new_server()


@pytest.fixture
def connect():
    """Makes `Brokers` from settings, and closes them."""
    with ExitStack() as opened:
        yield lambda settings: opened.enter_context(closing(Brokers(settings)))
