"""Starts that a member of a cluster refuses."""

from __future__ import annotations

import pytest

from flowlog.base.clock import SystemClock
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.node import Node
from flowlog.errors import ConfigError
from tests.fakes.files import MemoryFiles


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("setting", "error"),
    [
        ({"controller.quorum.bootstrap.servers": "b:2"}, "is from a single broker"),
        ({"log.stray.restore": "true"}, "only on a single broker"),
    ],
)
async def test_a_single_brokers_backup_is_not_restored_into_a_cluster(
    setting: dict[str, str], error: str
) -> None:
    files, alone = MemoryFiles(), {"log.dirs": "/data"}
    node = await Node.open(BrokerConfig.from_properties(alone), SystemClock(), files=files)
    node.close(-1)
    joining = {**alone, **setting, "controller.quorum.voters": "1@a:1,2@b:2,3@c:3"}
    with pytest.raises(ConfigError, match=error):
        await Node.open(BrokerConfig.from_properties(joining), SystemClock(), files=files)
