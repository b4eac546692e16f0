"""Every API answers users with different rights as Apache Kafka 4.3 does."""

from __future__ import annotations

import pytest

from flowlog.base.ports import free_ports
from flowlog.broker.apis import MODULES, NODE_MODULES

from . import comparison
from .users import APIS, Guarded

pytestmark = pytest.mark.anyio


def test_every_api_has_a_rule_except_those_of_the_handshake():
    without = {name for name, rules in {**MODULES, **NODE_MODULES}.items() if not rules}
    assert without == {"api_versions", *comparison.NOT_ASKED}


def test_every_api_is_compared():
    asked = {question.split()[0] for _, question, _ in comparison.recorded()}
    assert asked == APIS.keys() - comparison.NOT_ASKED, "add it to comparison.questions"


@pytest.mark.thorough
@pytest.mark.parametrize(
    "only_newest",
    [pytest.param(True, id="newest"), pytest.param(False, id="all", marks=pytest.mark.thorough)],
)
async def test_each_user_gets_the_answers_of_apache_kafka(tmp_path, only_newest):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    cluster = {"node.id": "1", "listeners": address, "controller.quorum.voters": f"1@{address}"}
    found = {}
    async with Guarded() as world:
        server = await world.start(tmp_path, **cluster, **comparison.SETTINGS)
        ids = await comparison.prepare(await world.connect(server))
        for name in comparison.USERS:
            user = await world.connect(server, name)
            found |= await comparison.answers(
                ids, name, broker=user, controller=user, only_newest=only_newest
            )
    assert found == {
        (user, question, version): answer
        for (user, question, version), answer in comparison.recorded().items()
        if not only_newest or version == APIS[question.split()[0]].max_version
    }
