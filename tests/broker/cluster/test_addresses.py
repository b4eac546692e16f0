"""Which address a cluster member has, if it listens on every address of its machine."""

from __future__ import annotations

from pathlib import Path

import pytest

from flowlog.broker.cluster.joining import ADVERTISED, JOIN, can_be_joined, find_cluster
from flowlog.broker.config.broker_config import BrokerConfig, Endpoint
from flowlog.broker.storage.directory_files import VOTERS
from flowlog.errors import ConfigError

pytestmark = pytest.mark.anyio


def listening_everywhere(folder: Path, settings: dict[str, str]) -> BrokerConfig:
    own = {"node.id": "2", "log.dirs": str(folder), "listeners": "PLAINTEXT://0.0.0.0:9092"}
    return BrokerConfig.from_properties(own | settings)


async def test_a_voter_advertises_its_address_in_the_list(tmp_path: Path) -> None:
    config = listening_everywhere(tmp_path, {VOTERS: "1@a:9092,2@b:9092,3@c:9092"})
    assert (await find_cluster(config, None)).advertised == Endpoint("PLAINTEXT", "b", 9092)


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


def test_a_standalone_broker_needs_one_to_be_joined(tmp_path: Path) -> None:
    assert not can_be_joined(listening_everywhere(tmp_path, {}))
    assert can_be_joined(listening_everywhere(tmp_path, {ADVERTISED: "PLAINTEXT://b:9092"}))
