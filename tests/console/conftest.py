"""A console on the file's broker, spoken to by plain HTTP."""

import httpx
import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.console import catalog, sampler
from flowlog.console.mount import serving
from tests.console.api import Api
from tests.waiting import stretched


@pytest.fixture(scope="module")
def cluster(flowlog_broker):
    return Cluster(ClientSettings(flowlog_broker.bootstrap))


@pytest.fixture(scope="module")
def api(cluster):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(catalog, "INTERVAL_MIN_S", 0.1)
        patch.setattr(sampler, "FIRST_RATE_S", 0.1)
        patch.setattr(sampler, "REST", 1)
        with (
            serving(cluster.settings, "127.0.0.1:0", mode="auto") as url,
            httpx.Client(base_url=url, trust_env=False, timeout=stretched(60)) as http,
        ):
            yield Api(http)
