"""Read a broker's or a worker's HTTP port."""

import ssl

import httpx
from prometheus_client.parser import text_string_to_metric_families

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from tests.waiting import stretched

_NO_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # The default context takes long to load.


def url_of(broker):
    """Of a `BrokerProcess` that was started with an HTTP port."""
    return [line for line in broker.lines if line.startswith("http: ")][-1].removeprefix("http: ")


def cluster_of(broker, properties=()):
    return Cluster(
        ClientSettings(broker.bootstrap, dict(properties), timeout_s=60), retries_timeouts=True
    )


def get(url, **params):
    return httpx.get(url, params=params, trust_env=False, timeout=stretched(60), verify=_NO_TLS)


def scrape(url):
    """Values by name, or by name and label values in the order of the labels' names."""
    values = {}
    for family in text_string_to_metric_families(get(f"{url}/metrics").raise_for_status().text):
        for name, labels, value, *_ in family.samples:
            key = name, *(labels[label] for label in sorted(labels))
            values[key if labels else name] = value
    return values
