from uuid import uuid4

import pytest

import flowlog as fl


@pytest.fixture
def app():
    return fl.App(f"app-{uuid4().hex[:8]}", partitions=2)


@pytest.fixture(params=["test", "broker"])
def connect(request, app):
    """Opens the app's connection: without a broker, or to one that no worker uses."""
    if request.param == "test":
        return lambda: app.test(partitions=2)
    bootstrap = request.getfixturevalue("flowlog_broker").bootstrap
    return lambda: app.connect(bootstrap)
