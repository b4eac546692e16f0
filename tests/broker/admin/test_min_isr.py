"""A change of `min.insync.replicas` and the replicas that may be elected."""

from __future__ import annotations

from unittest.mock import AsyncMock

import pytest

from flowlog.broker.admin.config_kinds import Alteration, Operation
from flowlog.broker.admin.configs import ConfigAdmin
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.controller.brokers import fence
from flowlog.broker.controller.controller import Controller
from flowlog.broker.controller.image import ResourceType
from flowlog.broker.controller.leadership import headless, leave_all
from tests.broker.controller.test_leadership import apply, cluster

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize(
    ("fenced", "eligible"),
    [pytest.param((3, 2), set(), id="one leads"), pytest.param((3, 2, 1), {1, 2}, id="none leads")],
)
async def test_a_replica_is_not_eligible_once_its_leader_may_commit_without_it(
    fenced: tuple[int, ...], eligible: set[int]
) -> None:
    image = cluster(min_isr=2)
    for node_id in fenced:
        apply(image, fence(image, node_id))
    configs = ConfigAdmin(Controller(AsyncMock(), image), BrokerConfig(), 1)
    lower = Alteration("min.insync.replicas", Operation.SET, "1")
    await configs.alter(ResourceType.TOPIC, "t", [lower])
    assert set(image.topics["t"].partitions[0].elr) == eligible


async def test_setting_the_same_minimum_again_keeps_the_eligible_replicas() -> None:
    image = cluster(min_isr=2)
    for node_id in 3, 2:
        apply(image, fence(image, node_id))
    configs = ConfigAdmin(Controller(AsyncMock(), image), BrokerConfig(), 1)
    same = Alteration("min.insync.replicas", Operation.SET, "2")
    await configs.alter(ResourceType.TOPIC, "t", [same])
    assert image.topics["t"].partitions[0].elr == (2,)


@pytest.mark.parametrize(("minimum", "is_compared"), [("3", True), ("1", False)])
async def test_a_replica_that_lacks_nothing_is_compared_with_a_leader_that_crashed(
    minimum: str, is_compared: bool
) -> None:
    image = cluster(min_isr=2)
    for node_id in 3, 2:
        apply(image, fence(image, node_id))
    configs = ConfigAdmin(Controller(AsyncMock(), image), BrokerConfig(), 1)
    change = Alteration("min.insync.replicas", Operation.SET, minimum)
    await configs.alter(ResourceType.TOPIC, "t", [change])
    apply(image, list(leave_all(image, 1, is_unclean=True)))
    assert bool(headless(image)) == is_compared
