from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from flowlog.broker.embedded import Broker
from tests.backup.site import FEW_SHARDS, Site


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    """A single broker with an eager cleaner, and ten records in the topic `events`."""
    properties = {**FEW_SHARDS, "log.cleaner.backoff.ms": "20"}
    with Broker(data_dir=tmp_path / "broker", properties=properties) as broker:
        site = Site(broker.bootstrap, tmp_path)
        site.run("topics", "create", "events")
        site.send("events", [(f"key{number}", f"value{number}") for number in range(10)])
        yield site
