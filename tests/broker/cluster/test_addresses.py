"""The address that a cluster member advertises, if that is not the one it listens on."""

from __future__ import annotations

from pathlib import Path

import anyio
import pytest

from flowlog.base.ports import free_ports
from flowlog.broker.cluster.joining import ADVERTISED, JOIN, find_cluster
from flowlog.broker.config.broker_config import BrokerConfig, Endpoint
from flowlog.broker.server import BrokerServer
from flowlog.broker.storage.directory_files import VOTERS
from flowlog.errors import ConfigError

pytestmark = pytest.mark.anyio


def listening_everywhere(folder: Path, settings: dict[str, str]) -> BrokerConfig:
    own = {"node.id": "2", "log.dirs": str(folder), "listeners": "PLAINTEXT://0.0.0.0:9092"}
    return BrokerConfig.from_properties(own | settings)


async def test_a_voter_advertises_its_address_in_the_list(tmp_path: Path) -> None:
    config = listening_everywhere(tmp_path, {VOTERS: "1@a:9092,2@b:9092,3@c:9092"})
    assert (await find_cluster(config, None)).client_listeners[0].advertised == Endpoint(
        "PLAINTEXT", "b", 9092
    )


@pytest.mark.parametrize(
    "settings",
    [
        {JOIN: "a:9092"},
        {JOIN: "a:9092", ADVERTISED: "PLAINTEXT://[::]:9092"},
        {VOTERS: "1@a:9092"},
        {VOTERS: "2@0.0.0.0:9092"},
    ],
)
async def test_other_members_have_to_name_one(tmp_path: Path, settings: dict[str, str]) -> None:
    with pytest.raises(ConfigError, match="cannot reach this broker"):
        await find_cluster(listening_everywhere(tmp_path, settings), None)


async def test_a_broker_need_not_reach_its_own_advertised_address(tmp_path: Path) -> None:
    """As in a container whose port is mapped to another."""
    [closed] = free_ports(1)
    settings = {
        "log.dirs": str(tmp_path),
        "listeners": "127.0.0.1:0",
        ADVERTISED: f"127.0.0.1:{closed}",
        VOTERS: f"1@127.0.0.1:{closed}",
    }
    with anyio.fail_after(60):
        async with BrokerServer(BrokerConfig(settings)) as server:
            assert not server._services.metadata.brokers[1].is_fenced
